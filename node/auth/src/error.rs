//! Why a client or a setting is refused. No message contains a password or a token.

/// A backend did not admit a client.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The user is unknown or the password is wrong.
    #[error("invalid credentials")]
    Credentials,
    /// The HTTP server said no, perhaps with a reason.
    #[error("the HTTP backend answered '{}'", .0.escape_debug())]
    Denied(String),
    /// The token is not acceptable.
    #[error("invalid token: {0}")]
    Token(&'static str),
    /// The token has a valid signature, but names another issuer than the provider's.
    #[error(
        "invalid token: it is from another issuer: its iss is {found}, and {prefix}.issuer is {expected:?}; \
         {prefix}.verify_issuer = false accepts any issuer"
    )]
    Issuer {
        /// The token's `iss` claim as JSON; `null` if it has none.
        found: String,
        /// The configured issuer.
        expected: String,
        /// The prefix of the provider's configuration keys.
        prefix: String,
    },
    /// A server gave no usable reply.
    #[error("no usable answer from {url}: {reason}")]
    Unavailable {
        /// Without credentials and query.
        url: String,
        /// What went wrong.
        reason: String,
    },
    /// The directory gave no decision.
    #[error("LDAP: {0}")]
    Ldap(#[from] crate::LdapError),
    /// The request was never sent, because the server leaves earlier ones unanswered.
    #[error(transparent)]
    Silent(#[from] crate::Silent),
}

/// A setting of a backend cannot take effect.
#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    /// The backend has no such key.
    #[error("unknown key")]
    UnknownKey,
    /// The value has the wrong form.
    #[error("expected {0}")]
    Expected(&'static str),
    /// A required key is not set.
    #[error("{0} must be set")]
    Missing(String),
    /// LDAP authorises users, and nothing says which accounts of the directory may connect.
    #[error(
        "auth_ldap.queries.vhost_access must be set, since LDAP decides permissions; \
         `auth_ldap.queries.vhost_access = {{constant, true}}` admits every account of the directory"
    )]
    NoVhostQuery,
    /// A feature or a combination is not available.
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// An LDAP query cannot be read.
    #[error(transparent)]
    Query(#[from] crate::QueryError),
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] std::io::Error),
    /// The TLS options cannot be used.
    #[error(transparent)]
    Tls(#[from] warren_net::TlsError),
}
