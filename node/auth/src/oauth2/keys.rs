//! A provider's published signing keys (RFC 7517), downloaded on demand.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jsonwebtoken::{Algorithm, AlgorithmFamily};
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use url::Url;
use warren_env::time::Instant;

use super::discovery_checks::DiscoveryChecks;
use super::jwk::{SigningKey, Unusable};
use crate::fetch::{Fetcher, unavailable};
use crate::{AuthError, value};

/// Age at which the set is downloaded again, so that a withdrawn key stops working.
const REFRESH_AFTER: Duration = Duration::from_secs(300);
/// Age up to which the set bridges an outage of the provider.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
/// Pause between downloads. Anyone can ask for one by naming an unknown key.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Skipped keys of one set that are logged, and the characters of each one's id.
const MAX_LOGGED_KEYS: usize = 16;
const MAX_LOGGED_ID: usize = 128;
pub const UNKNOWN_KEY: AuthError = AuthError::Token("its signing key is unknown");

pub enum Location {
    Jwks(Url),
    /// An OpenID Connect discovery document.
    Discovery(Url, DiscoveryChecks),
}

pub struct KeySet {
    location: Location,
    fetcher: Fetcher,
    keys: RwLock<(Instant, Vec<Arc<SigningKey>>)>,
    /// The issuer that the latest discovery document named.
    issuer: RwLock<Option<String>>,
    /// Locked during a download.
    last_download: Mutex<Option<(Instant, Result<(), AuthError>)>>,
    /// Whether the last download failed.
    failing: AtomicBool,
    /// The ids of the keys that the last download skipped, so that each is logged once.
    skipped: Mutex<Vec<String>>,
}

impl KeySet {
    pub fn new(location: Location, fetcher: Fetcher) -> Self {
        KeySet {
            location,
            fetcher,
            keys: RwLock::new((Instant::now(), Vec::new())),
            issuer: RwLock::new(None),
            last_download: Mutex::new(None),
            failing: false.into(),
            skipped: Mutex::default(),
        }
    }

    /// Of several keys with this id, the one for `algorithm` is preferred (RFC 7517, 4.5). May block the thread.
    pub fn key(&self, id: Option<&str>, algorithm: Algorithm) -> Result<Arc<SigningKey>, AuthError> {
        // While another login is downloading the keys, accept an older cached key instead of waiting.
        let max_age = if self.last_download.is_locked() { MAX_AGE } else { REFRESH_AFTER };
        if let Some(key) = self.cached(id, algorithm, max_age) {
            return Ok(key);
        }
        let refreshed = self.refresh();
        self.cached(id, algorithm, MAX_AGE).ok_or(refreshed.err().unwrap_or(UNKNOWN_KEY))
    }

    /// Whether the discovery document names this issuer. May block the thread.
    pub fn has_issuer(&self, issuer: &str) -> bool {
        // Nothing has been downloaded yet if the token's key is a configured one. `refresh` logs its own failure.
        let is_unknown = self.issuer.read().is_none();
        if is_unknown && matches!(self.location, Location::Discovery(..)) {
            let _ = self.refresh();
        }
        self.issuer.read().as_deref() == Some(issuer)
    }

    fn cached(&self, id: Option<&str>, algorithm: Algorithm, max_age: Duration) -> Option<Arc<SigningKey>> {
        let (downloaded, keys) = &*self.keys.read();
        let named = keys.iter().filter(|key| key.id.as_deref() == id || id.is_none() && keys.len() == 1);
        let key = named.min_by_key(|key| !key.is_for(algorithm));
        key.filter(|_| downloaded.elapsed() < max_age).cloned()
    }

    fn refresh(&self) -> Result<(), AuthError> {
        let mut last = match self.last_download.try_lock() {
            Some(last) => last,
            // Do not wait for another download while the provider is failing. The waiting logins would fill the pool,
            // and hold up tokens whose key is known.
            None if self.failing.load(Ordering::Relaxed) => return Err(UNKNOWN_KEY),
            None => self.last_download.lock(),
        };
        if let Some((_, outcome)) = last.as_ref().filter(|(at, _)| at.elapsed() < MIN_INTERVAL) {
            return outcome.clone();
        }
        let outcome = self.download().map(|keys| *self.keys.write() = (Instant::now(), keys));
        self.failing.store(outcome.is_err(), Ordering::Relaxed);
        *last = Some((Instant::now(), outcome.clone()));
        outcome.inspect_err(|error| tracing::warn!(%error, "failed to download signing keys"))
    }

    fn download(&self) -> Result<Vec<Arc<SigningKey>>, AuthError> {
        let url = match &self.location {
            Location::Jwks(url) => url.clone(),
            Location::Discovery(url, checks) => {
                let document = self.json(url)?;
                checks.check(url, &document)?;
                *self.issuer.write() = document["issuer"].as_str().map(str::to_owned);
                value::secure_url(document["jwks_uri"].as_str().unwrap_or_default())
                    .ok()
                    .filter(|jwks| jwks.scheme() == url.scheme())
                    .ok_or_else(|| unavailable(url, "jwks_uri is missing, or its scheme is not the issuer's"))?
            }
        };
        let set = self.json(&url)?;
        let keys = set["keys"].as_array().ok_or_else(|| unavailable(&url, "the body is not a key set"))?;
        Ok(self.usable(keys))
    }

    fn usable(&self, published: &[Value]) -> Vec<Arc<SigningKey>> {
        let mut keys = Vec::new();
        let mut skipped = self.skipped.lock();
        let logged = std::mem::take(&mut *skipped);
        for jwk in published {
            let reason = match SigningKey::from_jwk(jwk) {
                Ok(key) if key.key.family() == AlgorithmFamily::Hmac => Unusable::PublishedSecret,
                Ok(key) => {
                    keys.push(Arc::new(key));
                    continue;
                }
                Err(reason) => reason,
            };
            if skipped.len() == MAX_LOGGED_KEYS {
                continue;
            }
            let kid: String = jwk["kid"].as_str().unwrap_or_default().chars().take(MAX_LOGGED_ID).collect();
            match reason {
                _ if logged.contains(&kid) => {}
                // This is no cause for a warning: many providers publish an encryption key beside their signing keys.
                Unusable::Encryption => tracing::info!(kid, %reason, "published key skipped"),
                _ => tracing::warn!(kid, %reason, "published key skipped"),
            }
            skipped.push(kid);
        }
        keys
    }

    fn json(&self, url: &Url) -> Result<Value, AuthError> {
        serde_json::from_str(&self.fetcher.fetch(url, None)?).map_err(|error| unavailable(url, error))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use super::*;

    #[test]
    fn nobody_queues_behind_a_download_from_a_failing_provider() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = value::url(&format!("http://{}", silent.local_addr().unwrap())).unwrap();
        let timeout = Duration::from_millis(20);
        let keys = KeySet::new(Location::Jwks(url), Fetcher::new(None, timeout, timeout).unwrap());
        assert!(matches!(keys.key(Some("k"), Algorithm::RS256), Err(AuthError::Unavailable { .. })));
        let _downloading = keys.last_download.lock();
        assert_eq!(keys.key(Some("k"), Algorithm::RS256).err(), Some(UNKNOWN_KEY));
    }

    #[test]
    fn keys_are_requested_through_the_proxy_and_only_over_https() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = warren_net::forward_proxy(&format!("http://user:zz@{}", listener.local_addr().unwrap()));
        let seen = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let request = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            socket.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").unwrap();
            request
        });

        let failure = |url: &str| {
            let fetcher = Fetcher::through(proxy.as_ref(), None).unwrap();
            let keys = KeySet::new(Location::Jwks(value::url(url).unwrap()), fetcher);
            keys.key(Some("k"), Algorithm::RS256).err().unwrap().to_string()
        };
        assert!(failure("http://localhost/keys").contains("only https"));
        let text = failure("https://login.invalid/keys");
        assert!(text.contains("through the proxy") && text.contains("403") && !text.contains("zz"), "{text}");

        let request = seen.join().unwrap();
        assert_eq!(request[0], "CONNECT login.invalid:443 HTTP/1.1");
        assert!(request.contains(&"Proxy-Authorization: Basic dXNlcjp6eg==".to_owned()), "{request:?}");
    }

    #[test]
    fn the_issuer_of_the_discovery_document_is_accepted() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = value::url(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            BufReader::new(&socket).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).for_each(drop);
            let body = r#"{"issuer": "https://login.invalid/ours"}"#;
            write!(socket, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        });

        let timeout = Duration::from_secs(60);
        let location = Location::Discovery(url, DiscoveryChecks::default());
        let keys = KeySet::new(location, Fetcher::new(None, timeout, timeout).unwrap());
        assert!(keys.has_issuer("https://login.invalid/ours"));
        assert!(!keys.has_issuer("https://login.invalid/theirs"));
    }

    #[test]
    fn one_id_may_name_a_key_for_each_algorithm() {
        let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = value::url(&format!("http://{}", unused.local_addr().unwrap())).unwrap();
        let keys = KeySet::new(Location::Jwks(url), Fetcher::new(None, MIN_INTERVAL, MIN_INTERVAL).unwrap());
        let jwk = |alg| serde_json::json!({"kty": "RSA", "kid": "k", "alg": alg, "n": "AQAB", "e": "AQAB"});
        keys.keys.write().1 = keys.usable(&["PS256", "RS256"].map(jwk));
        for (algorithm, fits) in [(Algorithm::PS256, true), (Algorithm::RS256, true), (Algorithm::RS512, false)] {
            assert_eq!(keys.key(Some("k"), algorithm).unwrap().is_for(algorithm), fits);
        }
    }
}
