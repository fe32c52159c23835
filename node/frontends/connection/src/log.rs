//! Log lines that say which client they are about.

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
