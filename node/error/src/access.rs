//! Why a client may not do something.

#![allow(missing_docs, reason = "each variant's text says what it and its fields are")]

use thiserror::Error;

/// Why a login is accepted only on loopback. It is safe to send this reason to the client: it depends only on the name
/// and password that the client sent, and so reveals neither whether the user exists nor whether the password is right.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LoopbackRule {
    #[error("user '{user}' can only connect via localhost, without a proxy, unless {}", exemption(user))]
    User { user: String },
    #[error(
        "user '{user}' can only connect via localhost with the default password. Change it, or set {}. A container \
         with a new volume takes RABBITMQ_DEFAULT_PASS",
        exemption(user)
    )]
    DefaultPassword { user: String },
}

/// The configuration line that lets a user log in from anywhere.
fn exemption(user: &str) -> String {
    format!("loopback_users.{} = false", user.replace('.', "\\."))
}

/// Why a login or an access is refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Refusal {
    #[error("the certificate lacks the name for ssl_cert_login_from")]
    NoNameInCertificate,
    #[error("user '{user}' - {}", reasons.join("; "))]
    Login { user: String, reasons: Vec<String> },
    #[error("user '{user}' does not exist: {}", reasons.join("; "))]
    UnknownUser { user: String, reasons: Vec<String> },
    /// `reasons` are those of the backends, if they refused the login too.
    #[error("{rule}{}", reasons.iter().flat_map(|reason| ["; ", reason.as_str()]).collect::<String>())]
    LoopbackOnly { rule: LoopbackRule, reasons: Vec<String> },
    #[error("{permission} access to {kind} '{name}' in vhost '{vhost}' refused for user '{user}'")]
    Resource { permission: &'static str, kind: &'static str, name: String, vhost: String, user: String },
    #[error(
        "{permission} access to topic '{topic}' in exchange '{exchange}' in vhost '{vhost}' refused for user \
         '{user}'"
    )]
    Topic { permission: &'static str, topic: String, exchange: String, vhost: String, user: String },
    #[error("{refusal} by backend rabbit_auth_backend_http: {reason}")]
    WithReason { refusal: Box<Refusal>, reason: String },
    #[error(
        "read access to queue '{queue}' in vhost '{vhost}' refused for user '{user}': it is only for its subscriber \
         and for users with the tag administrator"
    )]
    SubscriberQueue { queue: String, vhost: String, user: String },
    #[error(
        "write access to all topics in exchange '{exchange}' in vhost '{vhost}' refused for user '{user}': forwarded \
         messages can have any key. Grant the topics '.*'. Dead letters need only their own routing key, if \
         they are given one"
    )]
    AllTopics { exchange: String, vhost: String, user: String },
    #[error(
        "{permission} access to every {kind} that '{pattern}' can match in vhost '{vhost}' refused for user '{user}': \
         begin the pattern with '^' and a literal prefix that the permission covers, as in '^team-(a|b)$'"
    )]
    AllNames { permission: &'static str, kind: &'static str, pattern: String, vhost: String, user: String },
    #[error(
        "read access to the traces of vhost '{vhost}' refused for user '{user}', who may read only some topics: set a \
         topic permission on amq.rabbitmq.trace to allow it"
    )]
    Traces { vhost: String, user: String },
    #[error("operation not permitted on the default exchange")]
    DefaultExchange,
    #[error("a direct reply-to name cannot be bound")]
    BindingReplyAddress,
    #[error(
        "queue '{queue}' belongs to exchange '{exchange}': it gets messages only from that exchange, and is deleted with it"
    )]
    HoldingQueue { queue: String, exchange: String },
    #[error("{kind} name '{name}' contains reserved prefix 'amq.*'")]
    ReservedPrefix { kind: &'static str, name: String },
    #[error("deletion of system exchange '{exchange}' in vhost '{vhost}' not allowed")]
    SystemExchange { exchange: String, vhost: String },
    #[error("cannot publish to internal exchange '{exchange}' in vhost '{vhost}'")]
    InternalExchange { exchange: String, vhost: String },
    #[error("user '{user}' needs the tag {tag} to restore or transfer messages")]
    PutWithoutTag { user: String, tag: &'static str },
    #[error("queue '{queue}' in vhost '{vhost}' in exclusive use")]
    ExclusiveUse { queue: String, vhost: String },
    #[error("{reason}")]
    Sasl { reason: &'static str },
    #[error("user '{user}' does not exist")]
    NoSuchUser { user: String },
}

/// The limit or rule that ends a connection.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Restriction {
    #[error("New secret was refused by one of the backends")]
    SecretRefused,
    #[error("vhost {vhost} not found")]
    NoVhost { vhost: String },
    #[error("access to vhost '{vhost}' refused for user '{user}'")]
    VhostRefused { vhost: String, user: String },
    #[error("access to vhost '{vhost}' refused for user '{user}' by backend rabbit_auth_backend_http: {reason}")]
    VhostRefusedWithReason { vhost: String, user: String, reason: String },
    #[error("vhost '{vhost}' is a warm standby: use the primary, or promote this cluster")]
    Standby { vhost: String },
    #[error("{operation} '{object}' is refused on a warm standby: use the primary, or promote this cluster")]
    StandbyWrite { operation: &'static str, object: String },
    #[error("access to vhost '{vhost}' refused for user '{user}': connection limit ({limit}) is reached")]
    VhostConnectionLimit { vhost: String, user: String, limit: u64 },
    #[error("connection refused for user '{user}': user connection limit ({limit}) is reached")]
    UserConnectionLimit { user: String, limit: u64 },
    #[error("connection refused: the node's memory is nearly exhausted")]
    MemoryExhausted,
    #[error("number of channels opened for user '{user}' has reached the maximum allowed user limit of ({limit})")]
    UserChannelLimit { user: String, limit: u64 },
}

/// What keeps a client from a queue.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Lock {
    #[error(
        "cannot obtain exclusive access to locked queue '{queue}' in vhost '{vhost}'. It could be originally \
         declared on another connection or the exclusive property value does not match that of the original \
         declaration."
    )]
    Exclusive { queue: String, vhost: String },
    #[error(
        "cannot obtain access to locked queue '{queue}' in vhost '{vhost}'. basic.get operations are not supported \
         by quorum queues with single active consumer"
    )]
    SingleActiveConsumer { queue: String, vhost: String },
}
