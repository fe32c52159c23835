//! The configuration of stream connections, read once at boot.

use std::time::Duration;

use warren_broker::operations::stream::MAX_PARTITIONS;
use warren_net::LoginFrom;

/// What the frontend needs of the node's configuration.
#[derive(Clone)]
pub struct Settings {
    /// Time from accepting a socket to `Open`.
    pub handshake_timeout: Duration,
    /// Bytes of a frame until then. It bounds a password or token.
    pub initial_frame_max: u32,
    /// Pause before a failed login is reported.
    pub auth_failure_delay: Duration,
    /// Bytes of a frame where neither side sets a limit, and of a message.
    pub max_message_size: usize,
    /// In order of preference.
    pub mechanisms: Vec<Mechanism>,
    /// Adds to or overrides the properties that clients are told.
    pub server_properties: Vec<(String, String)>,
    /// The `stream.*` keys.
    pub tuning: Tuning,
}

/// The limits of the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tuning {
    /// Proposed frame size in bytes; 0 is no limit.
    pub frame_max: u32,
    /// Proposed heartbeat in seconds; 0 is none.
    pub heartbeat: u16,
    /// Unconfirmed messages at which a connection is no longer read.
    pub initial_credits: u64,
    /// Confirms after which it is read again.
    pub credits_required_for_unblocking: u64,
    /// Stream connections of the node.
    pub max_connections: Option<u64>,
    /// Partitions of a super stream.
    pub max_super_stream_partitions: Option<u64>,
    /// Bytes that a sub-batch may declare.
    pub max_uncompressed_sub_entry_batch_size: u64,
}

impl Default for Tuning {
    fn default() -> Self {
        Tuning {
            frame_max: 1 << 20,
            heartbeat: 60,
            initial_credits: 50_000,
            credits_required_for_unblocking: 12_500,
            max_connections: None,
            max_super_stream_partitions: Some(MAX_PARTITIONS as u64),
            max_uncompressed_sub_entry_batch_size: 64 << 20,
        }
    }
}

/// A SASL mechanism.
#[derive(Clone)]
pub enum Mechanism {
    /// User name and password.
    Plain,
    /// No credentials: the client logs in with these.
    Anonymous {
        /// `anonymous_login_user`
        user: String,
        /// `anonymous_login_pass`
        password: String,
    },
    /// The user that the client's certificate names.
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
