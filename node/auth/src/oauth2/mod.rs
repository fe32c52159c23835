//! The `oauth2` backend: the password is a signed JWT (RFC 7519), and its scopes are the permissions.

mod claims;
mod discovery_checks;
mod expression;
mod jwk;
mod keys;
mod provider;
pub(crate) mod scope;
mod settings;
pub mod sign_in;
mod signature;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::Value;

use crate::turns::Turns;
use crate::{AuthError, Client, Question};
use claims::ClaimRules;
use provider::Provider;
use scope::Scope;
pub use settings::OAuth2Settings;

const MAX_TOKEN_BYTES: usize = 64 << 10;
/// Seconds that the issuer's clock may be ahead. Expiry has no such allowance.
const CLOCK_SKEW: f64 = 60.0;
/// A later expiry is taken as this one, in the year 2286, so that arithmetic on times cannot overflow.
const LATEST_EXPIRY: f64 = 1e10;
const MALFORMED: AuthError = AuthError::Token("it is not a signed JWT");

/// An audience that this node stands for.
#[derive(Debug)]
struct ResourceServer {
    rules: ClaimRules,
    provider: Provider,
}

pub struct OAuth2 {
    servers: Vec<ResourceServer>,
    /// The server for tokens that name none, if audiences are not verified.
    fallback: Option<usize>,
    require_exp: bool,
    logins: Arc<Turns>,
}

impl fmt::Debug for OAuth2 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OAuth2")
            .field("servers", &self.servers)
            .field("fallback", &self.fallback)
            .field("require_exp", &self.require_exp)
            .finish_non_exhaustive()
    }
}

impl OAuth2 {
    pub async fn login(self: &Arc<Self>, token: &[u8], client: &Client) -> Result<Token, AuthError> {
        self.verify_in_turn(token, client.login_line()).await
    }

    async fn verify_in_turn(self: &Arc<Self>, token: &[u8], vhost: &str) -> Result<Token, AuthError> {
        // Ordinary passwords go on to the next backend without waiting for a turn.
        jsonwebtoken::decode_header(token).map_err(|_| MALFORMED)?;
        let backend = Arc::clone(self);
        let token = token.to_vec();
        self.logins.run(vhost, move || backend.verify(&token)).await
    }

    /// Blocks the thread if keys must be downloaded.
    fn verify(self: &Arc<Self>, token: &[u8]) -> Result<Token, AuthError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(AuthError::Token("it is larger than 64 KiB"));
        }
        let server = self.server_for(token)?;
        let claims = server.provider.verify(token)?;
        let expires = self.check_lifetime(&claims)?;
        let scopes = server.rules.scopes(&claims);
        let syntax = server.rules.syntax.unwrap_or_default();
        Ok(Token {
            backend: Arc::clone(self),
            user: server.rules.user(&claims).to_owned(),
            tags: scopes.iter().filter_map(|scope| scope.strip_prefix("tag:")).map(str::to_owned).collect(),
            scopes: scopes.iter().filter_map(|scope| Scope::parse(scope, &claims, syntax)).collect(),
            expires,
        })
    }

    /// Returns whether a resource server uses the root provider, which alone takes keys.
    pub fn add_signing_key(&self, id: &str, key: &[u8]) -> Result<bool, crate::SettingError> {
        self.servers.iter().try_fold(false, |added, server| Ok(server.provider.add_key(id, key)? || added))
    }

    /// The audience selects the keys, so it is read before the signature is verified.
    fn server_for(&self, token: &[u8]) -> Result<&ResourceServer, AuthError> {
        let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(token).map_err(|_| MALFORMED)?;
        let audiences = claims::words(&claims["aud"]);
        let mut named = self.servers.iter().filter(|server| audiences.contains(&server.rules.id.as_str()));
        match (named.next(), named.next(), self.fallback) {
            (Some(server), None, _) => Ok(server),
            (Some(_), Some(_), _) => Err(AuthError::Token("its audience names several resource servers")),
            (None, _, Some(fallback)) => Ok(&self.servers[fallback]),
            (None, _, None) => Err(AuthError::Token("its audience is not the resource_server_id")),
        }
    }

    fn check_lifetime(&self, claims: &Value) -> Result<Option<SystemTime>, AuthError> {
        let now = warren_env::time::since_epoch().as_secs_f64();
        let seconds = |time: &Value| time.as_f64().ok_or(AuthError::Token("exp or nbf is not a number"));
        if claims.get("nbf").map(seconds).transpose()?.is_some_and(|start| start > now + CLOCK_SKEW) {
            return Err(AuthError::Token("it is not valid yet"));
        }
        match claims.get("exp").map(seconds).transpose()? {
            Some(end) if end <= now => Err(AuthError::Token("it has expired")),
            Some(end) => Ok(Some(SystemTime::UNIX_EPOCH + Duration::from_secs_f64(end.min(LATEST_EXPIRY)))),
            None if self.require_exp => Err(AuthError::Token("it has no expiry")),
            None => Ok(None),
        }
    }
}

/// What a verified token grants. The token's text is not kept.
pub struct Token {
    backend: Arc<OAuth2>,
    user: String,
    tags: Vec<String>,
    scopes: Vec<Scope>,
    expires: Option<SystemTime>,
}

impl Token {
    /// The user's name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The user's tags.
    pub fn tags(&self) -> &[String] {
        &self.tags
    }

    /// Time until it expires; zero once it has.
    pub fn time_left(&self) -> Option<Duration> {
        self.expires.map(|at| at.duration_since(warren_env::time::wall()).unwrap_or_default())
    }

    /// Whether a scope allows it, regardless of expiry.
    pub fn allows(&self, vhost: &str, question: Question<'_>) -> bool {
        self.scopes.iter().any(|scope| scope.allows(vhost, question))
    }

    /// Verifies the same user's next token, for a connection to `vhost`. It waits like a login.
    pub async fn refresh(&self, token: &[u8], vhost: &str) -> Result<Token, AuthError> {
        let next = self.backend.verify_in_turn(token, vhost).await?;
        if next.user == self.user { Ok(next) } else { Err(AuthError::Token("it is for another user")) }
    }
}
