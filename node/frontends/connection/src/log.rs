//! Log lines that say which client they are about.

/// What a handshake has learnt of its client so far, for the log line of a refusal.
///
/// The virtual host is left to the refusal's reason. The log limits lines for each virtual host, and a refused client
/// could make up any number of them.
#[derive(Debug, Default)]
pub struct ClientNames {
    /// The user, once the client has logged in.
    pub user: Option<String>,
    /// The name that the client gave its connection.
    pub name: Option<String>,
}

/// Logs at the level of the named `tracing` macro, with the address, user, virtual host and name in a `ConnectionInfo`.
///
/// It is a macro so that the line keeps the caller's module, which selects its log category.
#[macro_export]
macro_rules! log_client {
    ($level:ident, $info:expr, $($line:tt)+) => {{
        let info = &$info;
        tracing::$level!(peer = %info.peer, user = info.user, vhost = info.vhost, name = info.given_name(), $($line)+)
    }};
}
