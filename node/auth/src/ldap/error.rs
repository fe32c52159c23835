//! Why the directory gave no decision.

/// A failure of the LDAP backend. It denies, and is never cached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum LdapError {
    #[error("no server answers; {server}: {reason}")]
    Unreachable { server: String, reason: String },
    #[error("no connection became free: {0}")]
    PoolExhausted(#[from] crate::Silent),
    #[error("the bind as {dn:?} failed: {}", result.escape_debug())]
    Bind { dn: String, code: u32, result: String },
    #[error("the search under {base:?} failed: {}", result.escape_debug())]
    Search { base: String, code: u32, result: String },
    #[error("the results under {base:?} are too large")]
    TooLarge { base: String },
    #[error("the server sent only some of the values of {attribute} in {dn:?}")]
    Incomplete { dn: String, attribute: String },
    #[error("{entries} entries under auth_ldap.dn_lookup_base have the name {name:?}, and a login needs exactly one")]
    NoSingleEntry { name: String, entries: usize },
    #[error("a login without a password needs auth_ldap.other_bind")]
    NoPassword,
    #[error("the regular expression {pattern:?} is invalid or too costly")]
    Pattern { pattern: String },
    #[error("the request was aborted")]
    Aborted,
}

/// Result codes of the protocol.
pub mod code {
    pub const SUCCESS: u32 = 0;
    pub const REFERRAL: u32 = 10;
    pub const NO_SUCH_OBJECT: u32 = 32;
    pub const INVALID_DN_SYNTAX: u32 = 34;
    pub const INAPPROPRIATE_AUTHENTICATION: u32 = 48;
    pub const INVALID_CREDENTIALS: u32 = 49;
    pub const INSUFFICIENT_ACCESS: u32 = 50;
    pub const BUSY: u32 = 51;
    pub const UNAVAILABLE: u32 = 52;
}
