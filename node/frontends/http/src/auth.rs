//! Who is calling: Basic credentials, a login token in a header or cookie, or an OAuth 2 token.

use std::sync::Arc;
use std::time::Duration;

use aes_gcm::aead::{Aead, Payload};
use aes_gcm::{Aes256Gcm, KeyInit};
use axum::http::StatusCode;
use axum::http::request::Parts;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use warren_broker::access::{Client, Principal};
use warren_broker::stats::Protocol;
use warren_management::Error;
use warren_metastore::records::User;

use crate::api::Api;
use crate::{ApiError, Peer, Result, Role, browser, cookie};

/// The `error` of a request without valid credentials.
pub const NOT_AUTHENTICATED: &str = "not_authorized";
/// Tells login tokens from OAuth 2 tokens.
pub const TOKEN_PREFIX: &str = "warren.";
const NONCE_BYTES: usize = 12;

/// Login tokens: credentials and an expiry, encrypted with a key from the cluster secret. Any node accepts one and
/// checks the credentials again, so it works with every backend and ends with a change of password.
pub struct Tokens(Aes256Gcm);

impl Tokens {
    pub fn new(secret: &[u8]) -> Self {
        Tokens(Aes256Gcm::new(&Sha256::new_with_prefix("warren login token\0").chain_update(secret).finalize()))
    }

    pub fn issue(&self, name: &str, password: &str, lifetime: Duration) -> Result<String> {
        self.seal(Purpose::Login, &(now_s().saturating_add(lifetime.as_secs()), name, password))
    }

    fn open(&self, token: &str) -> Option<(String, String)> {
        let (expiry, name, password): (u64, String, String) = self.unseal(Purpose::Login, token)?;
        (now_s() < expiry).then_some((name, password))
    }

    /// Makes a text that only the nodes of this cluster can read, and that nobody can change.
    pub fn seal(&self, purpose: Purpose, claims: &impl Serialize) -> Result<String> {
        let mut nonce = [0; NONCE_BYTES];
        warren_env::random::fill(&mut nonce).map_err(Error::internal)?;
        let claims = serde_json::to_vec(claims).map_err(Error::internal)?;
        let sealed = self.0.encrypt(&nonce.into(), purpose.payload(&claims)).map_err(Error::internal)?;
        Ok(format!("{TOKEN_PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode([&nonce[..], &sealed].concat())))
    }

    pub fn unseal<T: DeserializeOwned>(&self, purpose: Purpose, token: &str) -> Option<T> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(token.strip_prefix(TOKEN_PREFIX)?).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_BYTES>()?;
        serde_json::from_slice(&self.0.decrypt(&(*nonce).into(), purpose.payload(sealed)).ok()?).ok()
    }
}

/// What a sealed text is for. It opens for nothing else.
#[derive(Clone, Copy)]
pub enum Purpose {
    Login,
    /// A single sign-on that has begun.
    Attempt,
    /// The refresh and the logout of a single sign-on.
    Session,
}

impl Purpose {
    fn payload(self, msg: &[u8]) -> Payload<'_, 'static> {
        let aad: &[u8] = match self {
            // Login tokens have no associated data. All nodes must agree on that to accept each other's tokens.
            Purpose::Login => b"",
            Purpose::Attempt => b"attempt",
            Purpose::Session => b"session",
        };
        Payload { msg, aad }
    }
}

pub fn now_s() -> u64 {
    warren_env::time::since_epoch().as_secs()
}

/// The user of routes that need no credentials. No real user has an empty name.
pub fn nobody() -> Arc<Principal> {
    Principal::internal(&User::default())
}

pub async fn authenticate(api: &Api, peer: Peer, request: &Parts) -> Result<Arc<Principal>> {
    let (scheme, value) = match (request.headers.get("authorization"), cookie::token(&request.headers)) {
        (Some(header), _) => header.to_str().ok().and_then(|header| header.split_once(' ')).unwrap_or_default(),
        (None, Some(token)) => browser::require_preflight(request).map(|()| ("bearer", token))?,
        (None, None) => return Err(unauthenticated("")),
    };
    let credentials = match (scheme.to_ascii_lowercase().as_str(), value.trim()) {
        ("basic", encoded) => basic(encoded),
        ("bearer", token) if token.starts_with(TOKEN_PREFIX) => api.tokens.open(token),
        ("bearer", token) => Some((String::new(), token.to_owned())),
        _ => None,
    };
    let Some((name, password)) = credentials else {
        api.broker.stats().login(Protocol::Http, peer.address.ip(), "", false);
        return Err(unauthenticated("Login failed"));
    };
    login(api, peer, &name, &password).await
}

fn basic(encoded: &str) -> Option<(String, String)> {
    let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
    pair.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}

/// Checks a password, or with an empty name an OAuth 2 token.
pub async fn login(api: &Api, peer: Peer, name: &str, password: &str) -> Result<Arc<Principal>> {
    if api.settings.disable_basic_auth && !name.is_empty() {
        api.broker.stats().login(Protocol::Http, peer.address.ip(), name, false);
        return Err(ApiError::refused("HTTP access denied: basic auth disabled"));
    }
    let result = api
        .broker
        .access()
        .authenticate_http(name, password.as_bytes(), Client::new(peer.address.ip(), peer.loopback))
        .await;
    result.map_err(|error| {
        let refusal = error.loopback_rule().map(|rule| ApiError::refused(rule.to_string()));
        let error = ApiError::from(error);
        tracing::warn!(peer = %peer.address, error = error.reason, "HTTP login refused");
        refusal.unwrap_or_else(|| unauthenticated("Login failed"))
    })
}

pub fn require(user: &Principal, role: Role) -> Result<()> {
    match role {
        _ if role.admits(user) => Ok(()),
        _ if !Role::Management.admits(user) => Err(ApiError::refused("Not management user")),
        Role::Monitoring => Err(ApiError::refused("Not monitor user")),
        _ => Err(ApiError::refused(format!("Not {} user", role.name()))),
    }
}

pub fn unauthenticated(reason: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, NOT_AUTHENTICATED, reason)
}
