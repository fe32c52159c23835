//! Finds a provider's endpoints (OpenID Connect Discovery 1.0).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use url::Url;
use warren_env::time::Instant;

use crate::fetch::{Fetcher, unavailable};
use crate::oauth2::discovery_checks::DiscoveryChecks;
use crate::{AuthError, value};

/// Age at which the document is downloaded again.
const MAX_AGE: Duration = Duration::from_secs(300);
/// Pause after a failed download. Anyone can ask for one by starting a sign-in.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Endpoints that replace the discovered ones, by their names in the document.
pub type EndpointSettings = std::collections::BTreeMap<String, String>;
type Download = Result<Arc<Metadata>, AuthError>;

pub struct Metadata {
    pub issuer: Option<String>,
    /// Whether each authorization response names its issuer (RFC 9207).
    pub sends_issuer: bool,
    /// Whether the client secret belongs in the form, and not in a header.
    pub takes_secret_in_form: bool,
    pub authorization: Url,
    pub token: Url,
    pub revocation: Option<Url>,
    pub end_session: Option<Url>,
}

pub struct Discovery {
    url: Url,
    configured: EndpointSettings,
    checks: DiscoveryChecks,
    /// Locked during a download, so that those who wait share its outcome.
    last: Mutex<Option<(Instant, Download)>>,
    /// Serves while a download is under way, and after one has failed.
    last_good: Mutex<Option<Arc<Metadata>>>,
}

impl Discovery {
    pub fn new(url: Url, configured: EndpointSettings, checks: DiscoveryChecks) -> Self {
        Discovery { url, configured, checks, last: Mutex::new(None), last_good: Mutex::new(None) }
    }

    /// The last good document, however old.
    pub fn cached(&self) -> Option<Arc<Metadata>> {
        self.last_good.lock().clone()
    }

    /// Blocks the thread.
    pub fn metadata(&self, fetcher: &Fetcher) -> Download {
        let mut last = match (self.last.try_lock(), self.cached()) {
            (Some(last), _) => last,
            (None, Some(known)) => return Ok(known),
            (None, None) => self.last.lock(),
        };
        if let Some((at, outcome)) = &*last
            && at.elapsed() < if outcome.is_ok() { MAX_AGE } else { RETRY_AFTER }
        {
            return self.cached().map_or_else(|| outcome.clone(), Ok);
        }
        let outcome = fetcher.fetch(&self.url, None).and_then(|text| self.parse(&text)).map(Arc::new);
        *last = Some((Instant::now(), outcome.clone()));
        if let Ok(fresh) = &outcome {
            *self.last_good.lock() = Some(Arc::clone(fresh));
        }
        self.cached().map_or(outcome, Ok)
    }

    pub fn parse(&self, text: &str) -> Result<Metadata, AuthError> {
        let document: Value = serde_json::from_str(text).map_err(|_| unavailable(&self.url, "the body is not JSON"))?;
        self.checks.check(&self.url, &document)?;
        let endpoint = |name: &str| match self.configured.get(name) {
            Some(url) => value::secure_url(url).ok(),
            // Require the same scheme as the discovery URL, so that a remote document cannot direct the node to an
            // unencrypted port on the node's loopback.
            None => value::secure_url(document[name].as_str()?).ok().filter(|url| url.scheme() == self.url.scheme()),
        };
        let required = |name: &str| {
            endpoint(name).ok_or_else(|| unavailable(&self.url, format!("{name} is missing, or has another scheme")))
        };
        let methods = document["token_endpoint_auth_methods_supported"].as_array();
        Ok(Metadata {
            issuer: document["issuer"].as_str().map(str::to_owned),
            sends_issuer: document["authorization_response_iss_parameter_supported"] == true,
            // Prefer sending the client secret in the form body. RabbitMQ's UI does so, and existing clients are
            // registered for that method.
            takes_secret_in_form: methods.is_none_or(|all| all.iter().any(|method| method == "client_secret_post")),
            authorization: required("authorization_endpoint")?,
            token: required("token_endpoint")?,
            revocation: endpoint("revocation_endpoint"),
            end_session: endpoint("end_session_endpoint"),
        })
    }
}
