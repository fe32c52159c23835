//! The settings of the API (`management.*`).

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use warren_auth::SignIn;

const CONTENT_SECURITY_POLICY: &str =
    "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'; base-uri 'none'; form-action 'self'";

/// The settings of the API and the web UI.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Empty, or a path with a leading slash and no trailing one.
    pub path_prefix: String,
    /// Bytes of a request's body.
    pub max_body_size: usize,
    /// Bytes of a published message's body.
    pub max_message_size: usize,
    /// The largest `count` of a request that fetches messages.
    pub max_get_messages: Option<u64>,
    /// Such a request takes no further message once its payloads have this many bytes.
    pub max_get_bytes: usize,
    /// Send `Allow` only with status 405, which requires it.
    pub hide_allow_header: bool,
    /// Lifetime of a login token.
    pub login_session_timeout: Duration,
    /// Accept no passwords, only OAuth 2 tokens.
    pub disable_basic_auth: bool,
    /// The web UI's single sign-on.
    pub sign_in: Option<Arc<SignIn>>,
    /// Origins whose pages may call the API; `*` is any.
    pub cors_origins: Vec<String>,
    /// How long a browser may cache a preflight.
    pub cors_max_age: Duration,
    /// Added to every response.
    pub headers: HeaderMap,
    /// Uploaded definitions must be named `*.json`.
    pub require_json_extension: bool,
    /// Refuse changes to operator policies.
    pub restrict_operator_policies: bool,
    /// Refuse changes to the members of quorum queues.
    pub restrict_replica_operations: bool,
    /// List objects without their statistics.
    pub disable_stats: bool,
    /// Queues have their depths even then.
    pub enable_queue_totals: bool,
}

impl Default for Settings {
    fn default() -> Self {
        let headers = [
            ("content-security-policy", CONTENT_SECURITY_POLICY),
            ("x-frame-options", "DENY"),
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "same-origin"),
            ("cache-control", "no-cache"),
            ("vary", "accept, accept-encoding, origin"),
        ];
        let headers = headers.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        Settings {
            path_prefix: String::new(),
            max_body_size: 20_000_000,
            max_message_size: 16 << 20,
            max_get_messages: None,
            max_get_bytes: usize::MAX,
            hide_allow_header: false,
            login_session_timeout: Duration::from_secs(8 * 3600),
            disable_basic_auth: false,
            sign_in: None,
            cors_origins: Vec::new(),
            cors_max_age: Duration::from_secs(1800),
            headers: headers.into_iter().collect(),
            require_json_extension: false,
            restrict_operator_policies: false,
            restrict_replica_operations: false,
            disable_stats: false,
            enable_queue_totals: false,
        }
    }
}

impl Settings {
    /// Sets a response header, given its lowercase name. Fails if the value has control characters.
    pub fn set_header(&mut self, name: &'static str, value: &str) -> Result<(), axum::http::Error> {
        self.headers.insert(name, HeaderValue::from_str(value)?);
        Ok(())
    }
}
