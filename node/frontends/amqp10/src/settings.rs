//! The configuration of AMQP 1.0 connections, read once at boot.

use std::time::Duration;

use warren_net::LoginFrom;
use warren_proto::table::FieldTable;

/// Settings of every AMQP 1.0 connection of the node.
#[derive(Clone)]
pub struct Settings {
    /// The largest frame that is accepted, in bytes (`frame_max`).
    pub max_frame_size: u32,
    /// The same up to `open`. It bounds a password or token.
    pub initial_frame_max: u32,
    /// Seconds of silence after which a client is disconnected; 0 is never (`heartbeat`).
    pub heartbeat: u16,
    /// Time from accepting a socket to `open`.
    pub handshake_timeout: Duration,
    /// The largest encoded message that is accepted, in bytes.
    pub max_message_size: usize,
    /// Connections of the node, of all protocols.
    pub max_connections: Option<usize>,
    /// Sessions and channels of the node together.
    pub channel_max_per_node: Option<usize>,
    /// Delay before a failed login is reported, to slow down guessing.
    pub auth_failure_delay: Duration,
    /// SASL mechanisms, the preferred one first.
    pub mechanisms: Vec<Mechanism>,
    /// Added to the properties in `open`, or replacing them.
    pub server_properties: FieldTable,
    /// The container id.
    pub cluster_name: String,
    /// The virtual host of a client that names none.
    pub default_vhost: String,
    /// What only this protocol has.
    pub tuning: Tuning,
}

/// The keys under `amqp10`, and the limits on sessions and links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tuning {
    /// `session_max_per_connection`, at least 1.
    pub max_sessions: u16,
    /// `link_max_per_session`, at least 1.
    pub max_links: u32,
    /// The credit that a busy publisher's link can grow to.
    pub max_link_credit: u32,
    /// The share of a consumer's credit that its queue gets at a time.
    pub max_queue_credit: u32,
    /// The frames that a session's incoming window can grow to.
    pub max_incoming_window: u32,
    /// The error condition when an operator or a shutdown closes a connection.
    pub forced_close_condition: String,
    /// What a missing permission ends.
    pub unauthorized_scope: ErrorScope,
    /// Time after which a management request gets status 503.
    pub management_request_timeout: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Tuning {
            max_sessions: 64,
            max_links: 256,
            max_link_credit: 4096,
            max_queue_credit: 2000,
            max_incoming_window: 8192,
            forced_close_condition: warren_proto::amqp10::condition::FORCED.to_owned(),
            unauthorized_scope: ErrorScope::Session,
            management_request_timeout: Duration::from_secs(8),
        }
    }
}

/// What an error on a link ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorScope {
    /// That link.
    Link,
    /// Its session.
    Session,
}

/// A SASL mechanism.
#[derive(Clone)]
pub enum Mechanism {
    /// User name and password.
    Plain,
    /// Logs in with configured credentials.
    Anonymous {
        /// `anonymous_login_user`
        user: String,
        /// `anonymous_login_pass`
        password: String,
    },
    /// Takes the user name from the client's certificate. Offered only over TLS.
    External(LoginFrom),
}

impl Mechanism {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Mechanism::Plain => "PLAIN",
            Mechanism::Anonymous { .. } => "ANONYMOUS",
            Mechanism::External(_) => "EXTERNAL",
        }
    }
}
