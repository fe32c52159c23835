//! The settings of the frontend. `docs/reference/configuration.md` describes their keys.

use std::time::Duration;

use warren_connection::websocket::WebSocketSettings;
use warren_metastore::records::QueueKind;
use warren_net::LoginFrom;
use warren_proto::mqtt::Qos;
use warren_proto::mqtt::topic::Translation;

/// What applies to all MQTT connections of a node.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The virtual host of clients that name none.
    pub vhost: String,
    /// The topic exchange of all MQTT traffic.
    pub exchange: String,
    /// User and password for clients without credentials.
    pub anonymous: Option<(String, String)>,
    /// Where a client certificate has the user name, if certificates may log in.
    pub certificate_login: Option<LoginFrom>,
    /// Where a client certificate has the client identifier that its holder must use.
    pub certificate_client_id: Option<LoginFrom>,
    /// Whether `vhost:user` is an ordinary user name.
    pub ignore_colons_in_username: bool,
    /// Whether a CONNECT of MQTT 3.1.1 may set a will's QoS or retain flag without a will.
    pub lenient_will_flags: bool,
    /// Delay before a failed login is reported.
    pub auth_failure_delay: Duration,
    /// Time from accepting a connection to its complete CONNECT.
    pub login_timeout: Duration,
    /// A client that accepts no output for this long is disconnected.
    pub send_timeout: Duration,
    /// Whether a refused publish or subscription ends the connection.
    pub disconnect_on_unauthorized: bool,
    /// Connections of all transports together.
    pub max_connections: usize,
    /// Unfinished deliveries with QoS 1 or 2 per connection.
    pub prefetch: u16,
    /// Unfinished publishes with QoS 1 or 2 per MQTT 5 connection.
    pub receive_maximum: u16,
    /// In seconds, if the operator has set it; `u32::MAX` is no limit.
    pub max_session_expiry: Option<u32>,
    /// Seconds for which an absent session is safe from eviction, if the operator has set that; `u32::MAX` is for ever.
    pub min_session_retention: Option<u32>,
    /// In seconds, for MQTT 5; 0 is no limit.
    pub max_keep_alive: u16,
    /// The highest QoS that is granted.
    pub max_qos: Qos,
    /// Bytes of a CONNECT.
    pub max_connect_size: usize,
    /// Bytes of any other packet.
    pub max_packet_size: usize,
    /// Topic filters and user properties of a packet.
    pub packet_limits: crate::PacketLimits,
    /// Topic aliases in each direction.
    pub topic_alias_maximum: u16,
    /// Level separators in a topic or filter.
    pub max_topic_slashes: usize,
    /// The type of the QoS 1 and 2 queue of a persistent session, and of a shared subscription's queue.
    pub durable_queue_type: QueueKind,
    /// QoS 0 messages that are kept for a subscriber whose socket is full; 0 leaves only the byte limit.
    pub mailbox_soft_limit: usize,
    /// How topics become routing keys.
    pub translation: Translation,
    /// Whether a level `*` in a filter matches like `+`.
    pub star_is_wildcard: bool,
    /// Whether `$share` filters are accepted.
    pub shared_subscriptions: bool,
    /// Whether messages are retained.
    pub retain: bool,
    /// Retained messages per virtual host.
    pub max_retained_messages: usize,
    /// Their bytes.
    pub max_retained_bytes: usize,
    /// Whether messages get the annotation `x-opt-mqtt-client-id`.
    pub annotate_client_id: bool,
    /// What applies to WebSocket connections only.
    pub websocket: WebSocketSettings,
}

impl Settings {
    /// The session expiry interval that a client gets if it asks for `wanted` seconds.
    pub(crate) fn granted_expiry(&self, wanted: u32) -> u32 {
        self.max_session_expiry.map_or(wanted, |max| wanted.min(max))
    }

    /// Seconds for which an absent session is safe from eviction; `None` is for ever. An operator who has set only the
    /// maximum expiry has said how long sessions last, so none is evicted then.
    pub(crate) fn session_retention(&self) -> Option<u32> {
        const DAY: u32 = 86_400;
        let default = self.max_session_expiry.is_none().then_some(DAY);
        self.min_session_retention.or(default).filter(|seconds| *seconds != u32::MAX)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            vhost: "/".into(),
            exchange: "amq.topic".into(),
            anonymous: None,
            certificate_login: None,
            certificate_client_id: None,
            ignore_colons_in_username: false,
            lenient_will_flags: false,
            auth_failure_delay: Duration::from_secs(3),
            login_timeout: Duration::from_secs(10),
            send_timeout: Duration::from_secs(15),
            disconnect_on_unauthorized: true,
            max_connections: usize::MAX,
            prefetch: 10,
            receive_maximum: u16::MAX,
            max_session_expiry: None,
            min_session_retention: None,
            max_keep_alive: 0,
            max_qos: Qos::Two,
            max_connect_size: 65_536,
            max_packet_size: 16 << 20,
            packet_limits: Default::default(),
            topic_alias_maximum: 16,
            max_topic_slashes: 200,
            durable_queue_type: QueueKind::Classic,
            mailbox_soft_limit: 200,
            translation: Translation::Plain,
            star_is_wildcard: false,
            shared_subscriptions: true,
            retain: true,
            max_retained_messages: 100_000,
            max_retained_bytes: 64 << 20,
            annotate_client_id: false,
            websocket: WebSocketSettings::default(),
        }
    }
}
