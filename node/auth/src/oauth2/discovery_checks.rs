//! `discovery.*`: checks of a provider's discovery document (OpenID Connect Discovery 1.0, section 4.3).

use serde_json::Value;
use url::{Position, Url};

use crate::AuthError;
use crate::fetch::unavailable;

const WELL_KNOWN: &str = "/.well-known/openid-configuration";
const ENDPOINTS: [&str; 4] = ["jwks_uri", "token_endpoint", "authorization_endpoint", "end_session_endpoint"];

/// What an operator requires of the document. By default, nothing is checked.
#[derive(Clone, Debug, Default)]
pub struct DiscoveryChecks {
    /// Its issuer must use HTTPS, and be the one that was asked.
    pub issuer: bool,
    /// Its endpoints must use HTTPS.
    pub https_endpoints: bool,
    /// What follows the issuer in the document's address, if that is not the standard's path.
    pub path: Option<String>,
}

impl DiscoveryChecks {
    /// Checks the document that came from `url`.
    pub fn check(&self, url: &Url, document: &Value) -> Result<(), AuthError> {
        let https = |value: &Value| Url::parse(value.as_str()?).ok().filter(|url| url.scheme() == "https");
        if self.issuer && !https(&document["issuer"]).is_some_and(|issuer| self.is_address_of(&issuer, url)) {
            return Err(unavailable(
                url,
                "its issuer is not this https address, which discovery.verify_issuer requires",
            ));
        }

        let is_plain = |name: &&str| !document[*name].is_null() && https(&document[*name]).is_none();
        match ENDPOINTS.into_iter().find(is_plain) {
            Some(name) if self.https_endpoints => Err(unavailable(
                url,
                format!("its {name} is not https, which discovery.verify_https_endpoints requires"),
            )),
            _ => Ok(()),
        }
    }

    fn is_address_of(&self, issuer: &Url, url: &Url) -> bool {
        let rest = url.path().strip_prefix(issuer.path().trim_end_matches('/'));
        let is_own_path = |rest: &str| {
            self.path.as_deref().is_some_and(|path| rest.strip_prefix('/') == Some(path.trim_start_matches('/')))
        };
        issuer.origin() == url.origin()
            && issuer[Position::AfterPath..].is_empty()
            && rest.is_some_and(|rest| rest == WELL_KNOWN || is_own_path(rest))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_check_refuses_only_its_own_fault() {
        let url = Url::parse("https://login.invalid/ours/.well-known/openid-configuration?app=1").unwrap();
        let of_issuer = DiscoveryChecks { issuer: true, ..DiscoveryChecks::default() };
        let of_endpoints = DiscoveryChecks { https_endpoints: true, ..DiscoveryChecks::default() };
        for (document, expected) in [
            (json!({"issuer": "https://login.invalid/ours/", "jwks_uri": "https://keys.invalid"}), [true, true]),
            (json!({"issuer": "https://login.invalid/ours", "token_endpoint": "http://login.invalid"}), [true, false]),
            (json!({"issuer": "https://login.invalid"}), [false, true]),
            (json!({"issuer": "https://other.invalid/ours"}), [false, true]),
            (json!({"issuer": "http://login.invalid/ours"}), [false, true]),
            (json!({}), [false, true]),
        ] {
            let passes = [&of_issuer, &of_endpoints].map(|checks| checks.check(&url, &document).is_ok());
            assert_eq!(passes, expected, "{document}");
            assert!(DiscoveryChecks::default().check(&url, &document).is_ok());
        }
    }
}
