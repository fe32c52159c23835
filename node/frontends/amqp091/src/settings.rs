//! What the configuration file says about AMQP 0-9-1, read once at boot.

use std::time::Duration;

use warren_net::LoginFrom;
use warren_proto::amqp091::{FieldTable, Tuning};

pub use crate::connection::login::Mechanism;

/// Settings of every AMQP 0-9-1 connection of the node.
#[derive(Debug, Clone)]
pub struct Settings {
    /// What `connection.tune` offers (`channel_max`, `frame_max`, `heartbeat`).
    pub tuning: Tuning,
    /// The largest frame until tuning is over (`initial_frame_max`).
    pub initial_frame_max: u32,
    /// Time from accepting a socket to `connection.open-ok` (`handshake_timeout`).
    pub handshake_timeout: Duration,
    /// The largest body that is taken (`max_message_size`).
    pub max_message_size: u64,
    /// Bytes of publishes that one channel's transaction may buffer (`max_transaction_size`).
    pub max_transaction_size: usize,
    /// Publishes that one transaction may buffer.
    pub max_transaction_messages: usize,
    /// Consumers on one channel (`consumer_max_per_channel`); `None` is no limit.
    pub consumer_max_per_channel: Option<u32>,
    /// Connections of this node (`max_connections`); `None` is no limit.
    pub max_connections: Option<usize>,
    /// Wait before a failed login ends (`auth_failure_delay`), so that guessing is slow.
    pub auth_failure_delay: Duration,
    /// Channels of all connections of this node (`channel_max_per_node`); `None` is no limit.
    pub channel_max_per_node: Option<usize>,
    /// The ways to log in that are offered, the preferred one first (`auth_mechanisms`).
    pub mechanisms: Vec<Mechanism>,
    /// Where EXTERNAL finds the user name in a certificate (`ssl_cert_login_from`).
    pub login_from: LoginFrom,
    /// Whom an ANONYMOUS login becomes (`anonymous_login_user`, `anonymous_login_pass`); `None`: nobody.
    pub anonymous: Option<AnonymousLogin>,
    /// Entries that are added to the server properties or replace them (`server_properties.KEY`).
    pub server_properties: FieldTable,
    /// The name of the cluster, as clients are told it.
    pub cluster_name: String,
    /// The rules that apply where RabbitMQ's releases differ (`rabbitmq_compatibility`).
    pub compatibility: Compatibility,
    /// How a client is told of a consumer timeout (`consumer_timeout_response`).
    pub timeout_response: TimeoutResponse,
}

/// How a client is told that its consumer has timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutResponse {
    /// With `basic.cancel`, if the client has announced that it takes that method.
    NotifyConsumer,
    /// By closing the channel with 406. Workers that ignore `basic.cancel` would sit idle, while they reconnect after a
    /// channel error.
    CloseChannel,
}

/// Selects behaviour that older programs expect, and that Warren's own rules exclude.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Compatibility {
    /// Warren's own rules.
    #[default]
    None,
    /// As in RabbitMQ up to 4.2: `basic.nack` and `basic.recover` fail a delivery, and a `basic.qos`
    /// without `global` ends the channel's shared limit.
    RabbitMq42,
}

impl Compatibility {
    /// The response to a consumer timeout unless one is configured.
    pub fn timeout_response(self) -> TimeoutResponse {
        match self {
            Compatibility::None => TimeoutResponse::NotifyConsumer,
            Compatibility::RabbitMq42 => TimeoutResponse::CloseChannel,
        }
    }

    /// Whether `basic.nack` and `basic.recover` count towards a delivery limit, as `basic.reject` always does.
    pub(crate) fn counts_every_return(self) -> bool {
        self == Compatibility::RabbitMq42
    }
}

/// The user that stands for anonymous clients.
#[derive(Clone)]
pub struct AnonymousLogin {
    /// Its name.
    pub user: String,
    /// Its password.
    pub password: String,
}

impl std::fmt::Debug for AnonymousLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AnonymousLogin").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            tuning: Tuning::DEFAULT,
            initial_frame_max: warren_proto::amqp091::FRAME_MIN_SIZE,
            handshake_timeout: Duration::from_secs(10),
            max_message_size: 16 << 20,
            max_transaction_messages: usize::MAX,
            max_transaction_size: 128 << 20,
            consumer_max_per_channel: None,
            max_connections: None,
            auth_failure_delay: Duration::from_secs(3),
            channel_max_per_node: None,
            mechanisms: vec![Mechanism::Plain, Mechanism::AmqPlain, Mechanism::Anonymous],
            login_from: LoginFrom::default(),
            anonymous: None,
            server_properties: FieldTable::new(),
            cluster_name: String::new(),
            compatibility: Compatibility::None,
            timeout_response: TimeoutResponse::NotifyConsumer,
        }
    }
}
