//! An identity provider: its settings, and the check of its signatures.

#![allow(clippy::disallowed_methods, reason = "the configuration names these files")]

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use jsonwebtoken::Algorithm;
use serde_json::Value;
use warren_net::{Applied, TlsOptions};

use super::MALFORMED;
use super::discovery_checks::DiscoveryChecks;
use super::jwk::SigningKey;
use super::keys::{KeySet, Location, UNKNOWN_KEY};
use super::sign_in::EndpointSettings;
use crate::fetch::Fetcher;
use crate::{AuthError, SettingError, tls, value};

#[derive(Clone, Default)]
pub struct ProviderSettings {
    /// As it was written, which is how tokens name it.
    pub(super) issuer: Option<String>,
    /// Unless it is set, tokens are checked whenever there is an `issuer`.
    verify_issuer: Option<bool>,
    pub(super) discovery: DiscoveryChecks,
    discovery_params: BTreeMap<String, String>,
    jwks_uri: Option<url::Url>,
    keys: BTreeMap<String, Arc<SigningKey>>,
    default_key: Option<String>,
    algorithms: BTreeMap<String, Algorithm>,
    pub(super) tls: TlsOptions,
    pub(super) proxy: Option<ureq::Proxy>,
    pub(super) endpoints: EndpointSettings,
}

impl ProviderSettings {
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        match *key {
            ["issuer"] => self.issuer = Some(value::secure_url(text).map(|_| text.to_owned())?),
            ["verify_issuer"] => self.verify_issuer = Some(value::boolean(text)?),
            ["discovery_endpoint_path"] => self.discovery.path = Some(text.to_owned()),
            ["discovery", "verify_issuer"] => self.discovery.issuer = value::boolean(text)?,
            ["discovery", "verify_https_endpoints"] => self.discovery.https_endpoints = value::boolean(text)?,
            ["discovery_endpoint_params", name] => {
                self.discovery_params.insert(name.to_owned(), text.to_owned());
            }
            ["jwks_uri" | "jwks_url"] => self.jwks_uri = Some(value::secure_url(text)?),
            ["signing_keys", id] => {
                let is_inline = text.starts_with('{') || text.starts_with("-----BEGIN");
                let content = if is_inline { text.as_bytes().to_vec() } else { std::fs::read(text)? };
                let key = SigningKey::from_file(&content);
                let key = key.ok_or(SettingError::Expected("a file with a PEM public key or a JWK"))?;
                self.keys.insert(id.to_owned(), Arc::new(key));
            }
            ["default_key"] => self.default_key = Some(text.to_owned()),
            ["algorithms", index] => {
                let algorithm = text.parse().map_err(|_| SettingError::Expected("an algorithm such as RS256"))?;
                self.algorithms.insert(index.to_owned(), algorithm);
            }
            ["proxy"] => {
                let proxy = warren_net::forward_proxy(text);
                self.proxy = Some(proxy.ok_or(SettingError::Expected("http://[USER:PASSWORD@]HOST:PORT"))?);
            }
            ["https", ..] => return tls::set_option(&mut self.tls, &key[1..], text),
            [name @ ("token_endpoint" | "authorization_endpoint" | "end_session_endpoint")] => {
                self.endpoints.insert(name.to_owned(), text.to_owned());
            }
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(Applied::Yes)
    }

    /// Whether it says where its signing keys are.
    pub fn has_keys(&self) -> bool {
        self.issuer.is_some() || self.jwks_uri.is_some() || !self.keys.is_empty()
    }

    /// The issuer that tokens must name, if any.
    fn required_issuer(&self) -> Option<&str> {
        self.issuer.as_deref().filter(|_| self.verify_issuer != Some(false))
    }

    /// Why the check of tokens makes no use of one of its keys, given the others.
    pub fn ignores(&self, option: &str) -> Option<&'static str> {
        let discovers = self.jwks_uri.is_none() && self.issuer.is_some();
        let downloads = self.jwks_uri.is_some();
        match option {
            "issuer" if downloads && self.required_issuer().is_none() => {
                Some("jwks_uri names the keys, and verify_issuer is false")
            }
            "discovery" | "discovery_endpoint_path" | "discovery_endpoint_params" if !discovers => {
                Some("discovery needs issuer, and jwks_uri replaces it")
            }
            "https" | "proxy" if !discovers && !downloads => Some("no keys are downloaded without issuer or jwks_uri"),
            _ if self.endpoints.contains_key(option) => Some("the web UI does not sign in at this provider"),
            _ => None,
        }
    }

    /// `prefix` is that of this provider's keys.
    pub fn build(&self, prefix: &str) -> Result<Provider, SettingError> {
        if self.verify_issuer == Some(true) && self.issuer.is_none() {
            return Err(SettingError::Missing(format!("for verify_issuer, {prefix}.issuer")));
        }
        let location = match (&self.jwks_uri, &self.issuer) {
            (Some(url), _) => Location::Jwks(url.clone()),
            (None, Some(issuer)) => Location::Discovery(self.discovery_url(issuer)?, self.discovery.clone()),
            (None, None) if self.keys.is_empty() => {
                return Err(SettingError::Missing(format!("{prefix}.issuer, jwks_uri or signing_keys")));
            }
            (None, None) => return Ok(Provider::new(self, prefix, None)),
        };
        let (Location::Jwks(url) | Location::Discovery(url, _)) = &location;
        let is_secure = url.scheme() == "https";
        if self.proxy.is_some() && !is_secure {
            return Err(SettingError::Unsupported("a proxy for a provider without https"));
        }
        let fetcher = Fetcher::through(self.proxy.as_ref(), is_secure.then_some(&self.tls))?;
        Ok(Provider::new(self, prefix, Some(KeySet::new(location, fetcher))))
    }

    pub(super) fn discovery_url(&self, issuer: &str) -> Result<url::Url, SettingError> {
        let path = self.discovery.path.as_deref().unwrap_or(".well-known/openid-configuration");
        let mut url = value::url(&format!("{}/{}", issuer.trim_end_matches('/'), path.trim_start_matches('/')))?;
        for (name, value) in &self.discovery_params {
            url.query_pairs_mut().append_pair(name, value);
        }
        Ok(url)
    }
}

/// The prefix of the root provider's keys.
const ROOT: &str = "auth_oauth2";
/// Keys that operators may add to a running node.
const MAX_ADDED_KEYS: usize = 256;

pub struct Provider {
    /// Keys that an operator has added. As in RabbitMQ, only the root provider takes any.
    added: Option<parking_lot::RwLock<BTreeMap<String, Arc<SigningKey>>>>,
    /// The prefix of this provider's configuration keys.
    pub(super) prefix: String,
    pub(super) settings: ProviderSettings,
    published: Option<KeySet>,
}

/// Shows no URL, since one may hold credentials.
impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ProviderSettings { discovery, algorithms, keys, default_key, .. } = &self.settings;
        f.debug_struct("Provider")
            .field("verify_issuer", &self.settings.required_issuer().is_some())
            .field("discovery", discovery)
            .field("algorithms", &algorithms.values())
            .field("signing_keys", &keys.keys())
            .field("default_key", default_key)
            .finish_non_exhaustive()
    }
}

impl Provider {
    /// Returns the claims of a token that this provider signed. The caller checks audience and lifetime.
    pub fn verify(&self, token: &[u8]) -> Result<Value, AuthError> {
        let ProviderSettings { algorithms, default_key, .. } = &self.settings;
        let header = jsonwebtoken::decode_header(token).map_err(|_| MALFORMED)?;
        if !algorithms.is_empty() && !algorithms.values().any(|algorithm| *algorithm == header.alg) {
            return Err(AuthError::Token("its algorithm is not permitted"));
        }
        let key = self.key(header.kid.as_deref().or(default_key.as_deref()), header.alg)?;
        if !key.is_for(header.alg) {
            return Err(AuthError::Token("its algorithm is not that of its key"));
        }
        let claims = super::signature::verified_claims(token, &key.key, header.alg)
            .ok_or(AuthError::Token("its signature does not verify"))?;
        self.check_issuer(&claims["iss"])?;
        Ok(claims)
    }

    /// A provider's tenants may share their signing keys, so only `iss` tells their tokens apart. The discovery
    /// document may spell the issuer differently from the address at which it is found.
    fn check_issuer(&self, claim: &Value) -> Result<(), AuthError> {
        let Some(expected) = self.settings.required_issuer() else { return Ok(()) };
        let is_discovered = |named: &str| self.published.as_ref().is_some_and(|keys| keys.has_issuer(named));
        if claim.as_str().is_some_and(|named| named == expected || is_discovered(named)) {
            return Ok(());
        }
        Err(AuthError::Issuer { found: claim.to_string(), expected: expected.to_owned(), prefix: self.prefix.clone() })
    }

    fn new(settings: &ProviderSettings, prefix: &str, published: Option<KeySet>) -> Self {
        Provider {
            added: (prefix == ROOT).then(Default::default),
            prefix: prefix.to_owned(),
            settings: settings.clone(),
            published,
        }
    }

    /// Returns whether this provider takes keys.
    pub fn add_key(&self, id: &str, content: &[u8]) -> Result<bool, SettingError> {
        let Some(added) = &self.added else { return Ok(false) };
        let key = SigningKey::from_file(content).ok_or(SettingError::Expected("a PEM public key or a JWK"))?;
        let mut added = added.write();
        if added.len() >= MAX_ADDED_KEYS && !added.contains_key(id) {
            return Err(SettingError::Unsupported("adding more than 256 keys"));
        }
        added.insert(id.to_owned(), Arc::new(key));
        Ok(true)
    }

    fn key(&self, id: Option<&str>, algorithm: Algorithm) -> Result<Arc<SigningKey>, AuthError> {
        if let Some(key) = self.added.as_ref().and_then(|added| added.read().get(id.unwrap_or("default")).cloned()) {
            return Ok(key);
        }
        match self.settings.keys.get(id.unwrap_or("default")) {
            Some(key) => Ok(Arc::clone(key)),
            None => self.published.as_ref().ok_or(UNKNOWN_KEY)?.key(id, algorithm),
        }
    }
}
