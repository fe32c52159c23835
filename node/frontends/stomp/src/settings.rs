//! What the configuration says about STOMP, read once at boot.

use std::time::Duration;

use warren_connection::websocket::{MessageKind, WebSocketSettings};
use warren_net::LoginFrom;

/// The settings of a node's STOMP connections.
#[derive(Debug, Clone)]
pub struct Settings {
    /// For a CONNECT without `host`.
    pub default_vhost: String,
    /// For a CONNECT without `login`.
    pub default_user: String,
    /// That user's password.
    pub default_pass: String,
    /// Whether a client may leave out CONNECT.
    pub implicit_connect: bool,
    /// Where a client certificate names the user, if that replaces `login`.
    pub certificate_login: Option<LoginFrom>,
    /// Whether the `Authorization` header of a WebSocket's request replaces `login` and `passcode`.
    pub use_http_auth: bool,
    /// From accepting a socket to CONNECT.
    pub login_timeout: Duration,
    /// How long a failed login keeps the client waiting.
    pub auth_failure_delay: Duration,
    /// Whether CONNECTED leaves out `server`.
    pub hide_server_info: bool,
    /// What `/topic` stands for.
    pub topic_exchange: String,
    /// What a NACK without `requeue` does.
    pub nack_requeues: bool,
    /// Whether a line feed follows each frame.
    pub trailing_lf: bool,
    /// Bytes of a client's frame.
    pub max_frame_size: usize,
    /// Bytes of a CONNECT, if they are fewer.
    pub max_connect_size: usize,
    /// Bytes of a body.
    pub max_message_size: usize,
    /// Bytes of all open transactions of a connection.
    pub max_transaction_size: usize,
    /// Messages of one transaction.
    pub max_transaction_messages: usize,
    /// Subscriptions of a connection.
    pub max_subscriptions: usize,
    /// Connections of the node, of all protocols.
    pub max_connections: Option<usize>,
    /// STOMP connections of the node, without those over WebSocket.
    pub max_native_connections: usize,
    /// How long a client may read nothing of its pending output.
    pub send_timeout: Option<Duration>,
    /// The WebSocket listeners.
    pub websocket: WebSocketSettings,
    /// How frames that are UTF-8 travel there. Others are always binary.
    pub websocket_messages: MessageKind,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            default_vhost: "/".into(),
            default_user: "guest".into(),
            default_pass: "guest".into(),
            implicit_connect: false,
            certificate_login: None,
            use_http_auth: false,
            login_timeout: Duration::from_secs(10),
            auth_failure_delay: Duration::from_secs(3),
            hide_server_info: false,
            topic_exchange: "amq.topic".into(),
            nack_requeues: true,
            trailing_lf: true,
            max_frame_size: 4 << 20,
            max_connect_size: 64 << 10,
            max_message_size: 16 << 20,
            max_transaction_size: 128 << 20,
            max_transaction_messages: usize::MAX,
            max_subscriptions: usize::MAX,
            max_connections: None,
            max_native_connections: usize::MAX,
            send_timeout: None,
            websocket: WebSocketSettings::default(),
            websocket_messages: MessageKind::Text,
        }
    }
}
