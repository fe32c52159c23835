//! The authorization code flow (RFC 6749) with PKCE (RFC 7636), refresh, revocation (RFC 7009) and logout.

use std::collections::BTreeMap;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use serde_json::Value;
use sha2::{Digest, Sha256};
use url::{Url, form_urlencoded};

use super::SignInError;
use super::discovery::{Discovery, Metadata};
use crate::AuthError;
use crate::fetch::{Fetcher, TIMEOUT, unavailable};
use crate::turns::Turns;

/// RabbitMQ's redirect, which providers have registered already.
const CALLBACK: &str = "js/oidc-oauth/login-callback.html";
/// The limit on concurrent sign-in steps of each kind, for one provider. A client can start some steps without logging
/// in, so the limit has to leave threads for the authentication backends.
const CONCURRENT_STEPS: usize = 32;
/// Characters of a provider's error that are shown and logged.
const MAX_ERROR: usize = 500;

pub(super) type Parameters = BTreeMap<String, String>;

/// One sign-in, from the redirect to the provider until the browser is back. Its caller keeps it meanwhile.
pub struct Attempt {
    /// The UI's address as the browser sees it, with a trailing slash.
    pub home: Url,
    /// Random and secret. The state, the nonce and the code verifier derive from it.
    pub seed: [u8; 32],
}

impl Attempt {
    fn derive(&self, name: &str) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(Sha256::new_with_prefix(name).chain_update(self.seed).finalize())
    }

    fn redirect_uri(&self) -> String {
        format!("{}{CALLBACK}", self.home)
    }
}

/// The tokens that a provider has issued.
pub struct Grant {
    /// Not yet verified.
    pub access_token: String,
    /// After a refresh, `None` means that the previous one stays valid.
    pub refresh_token: Option<String>,
    /// Names the session to end at the provider.
    pub id_token: Option<String>,
    /// What was granted. `None` means all that was asked for.
    pub scopes: Option<String>,
}

/// A client of one provider.
pub struct RelyingParty {
    /// The name under which it is registered.
    pub client_id: String,
    /// What it asks for, separated by spaces.
    pub scopes: String,
    pub(super) secret: Option<String>,
    /// The configured one.
    pub(super) issuer: Option<String>,
    pub(super) authorization_params: Parameters,
    pub(super) token_params: Parameters,
    pub(super) discovery: Discovery,
    pub(super) fetcher: Fetcher,
    pub(super) steps: Turns,
    /// For steps that hold a session, so that anonymous ones cannot starve them.
    pub(super) session_steps: Turns,
}

pub(super) fn step_turns() -> Turns {
    // A step may have to download the discovery document before its own request, which gets twice the time.
    Turns::new(CONCURRENT_STEPS, 3 * TIMEOUT)
}

impl fmt::Debug for RelyingParty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RelyingParty").field("client_id", &self.client_id).finish_non_exhaustive()
    }
}

impl RelyingParty {
    /// Where the browser signs in. A `prompt` is added to the configured ones.
    pub async fn authorization_url(&self, attempt: &Attempt, prompt: Option<&str>) -> Result<Url, SignInError> {
        let mut url = self.step(&self.steps, |provider| Ok(provider.authorization.clone())).await?;
        let mut more = self.authorization_params.clone();
        if let Some(prompt) = prompt {
            let all = more.entry("prompt".to_owned()).or_default();
            if !all.contains(prompt) {
                *all = format!("{prompt} {all}").trim_end().to_owned();
            }
        }
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.client_id)
            .append_pair("redirect_uri", &attempt.redirect_uri())
            .append_pair("scope", &self.scopes)
            .append_pair("state", &attempt.derive("state"))
            .append_pair("code_challenge", &BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(attempt.derive("verifier"))))
            .append_pair("code_challenge_method", "S256")
            .extend_pairs(self.nonce(attempt).map(|nonce| ("nonce", nonce)))
            .extend_pairs(more);
        Ok(url)
    }

    /// Redeems the code in `query`, with which the provider has sent the browser back.
    pub async fn redeem(&self, attempt: &Attempt, query: &str) -> Result<Grant, SignInError> {
        let reply: Parameters = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        // Check `state` first, so that a forged link cannot even put its error text on the login page.
        ensure("state", reply.get("state") == Some(&attempt.derive("state")))?;
        if let Some(code) = reply.get("error") {
            return Err(self.refusal(code, reply.get("error_description").map_or("", String::as_str), &[]));
        }
        let code = reply.get("code").ok_or(SignInError::Mismatch { parameter: "code" })?;
        let grant = self
            .step(&self.steps, |provider| {
                // Check the issuer. All providers share one redirect URI, and a code from one provider must not be sent to
                // another.
                let is_own = |issuer: &String| self.is_issuer(issuer, provider.issuer.as_deref());
                ensure("iss", reply.get("iss").map_or(!provider.sends_issuer, is_own))?;
                let redirect_uri = attempt.redirect_uri();
                let verifier = attempt.derive("verifier");
                let form = [
                    ("grant_type", "authorization_code"),
                    ("code", code),
                    ("redirect_uri", &redirect_uri),
                    ("code_verifier", &verifier),
                ];
                self.request_tokens(provider, &attempt.home, &form)
            })
            .await?;
        // Check the nonce, which detects a stolen code even if the provider ignores PKCE. The ID token's signature
        // needs no check, because the token came straight from the provider and grants no access.
        if let (Some(token), Some(nonce)) = (&grant.id_token, self.nonce(attempt)) {
            let claims: Value = jsonwebtoken::dangerous::insecure_decode_claims(token.as_bytes()).unwrap_or_default();
            ensure("nonce", claims["nonce"] == nonce)?;
        }
        Ok(grant)
    }

    /// Obtains the next access token, for the scopes that were `granted`. Entra ID needs them, and others refuse more.
    pub async fn refresh(&self, home: &Url, refresh_token: &str, granted: Option<&str>) -> Result<Grant, SignInError> {
        let form = [
            ("grant_type", "refresh_token"),
            ("refresh_token", refresh_token),
            ("scope", granted.unwrap_or(&self.scopes)),
        ];
        let request = |fields: usize| {
            let form = &form[..fields];
            self.step(&self.session_steps, move |provider| self.request_tokens(provider, home, form))
        };
        // Leave `scope` out of the form if the configured parameters already have it.
        if self.token_params.contains_key("scope") {
            return request(2).await;
        }
        match request(3).await {
            // The provider granted fewer scopes than it reported. Retry without `scope`, which renews the scopes that
            // it did grant.
            Err(SignInError::Refused { code, .. }) if code == "invalid_scope" => request(2).await,
            outcome => outcome,
        }
    }

    /// Revokes a refresh token, if the provider has an endpoint for that.
    pub async fn revoke(&self, home: &Url, refresh_token: &str) -> Result<(), SignInError> {
        self.step(&self.session_steps, |provider| {
            let Some(url) = &provider.revocation else { return Ok(()) };
            self.post(provider, url, home, vec![("token", refresh_token), ("token_type_hint", "refresh_token")])
                .map(drop)
        })
        .await
    }

    /// Where the browser ends its session with the provider, if there is such a page.
    pub async fn logout_url(&self, home: &Url, id_token: Option<&str>) -> Result<Option<Url>, SignInError> {
        let page = match self.discovery.cached() {
            Some(provider) => provider.end_session.clone(),
            None => self.step(&self.session_steps, |provider| Ok(provider.end_session.clone())).await?,
        };
        let Some(mut url) = page else { return Ok(None) };
        // Add `client_id` only if it is missing. For providers with a non-standard logout, operators write the whole
        // query into `end_session_endpoint`.
        let has_client_id = url.query_pairs().any(|(name, _)| name == "client_id");
        url.query_pairs_mut()
            .extend_pairs((!has_client_id).then_some(("client_id", &self.client_id)))
            .extend_pairs(id_token.map(|token| ("id_token_hint", token)))
            .append_pair("post_logout_redirect_uri", home.as_str());
        Ok(Some(url))
    }

    /// A document can claim another provider's issuer, so it counts only if none is configured.
    pub(super) fn is_issuer(&self, name: &str, discovered: Option<&str>) -> bool {
        let Some(own) = &self.issuer else { return discovered == Some(name) };
        let (Ok(own), Ok(named)) = (Url::parse(own), Url::parse(name)) else { return own == name };
        own.origin() == named.origin() && own.path().trim_end_matches('/') == named.path().trim_end_matches('/')
    }

    fn nonce(&self, attempt: &Attempt) -> Option<String> {
        self.scopes.split_whitespace().any(|scope| scope == "openid").then(|| attempt.derive("nonce"))
    }

    async fn step<T>(
        &self,
        turns: &Turns,
        work: impl FnOnce(&Metadata) -> Result<T, SignInError>,
    ) -> Result<T, SignInError> {
        let _turn = turns.take("").await.map_err(AuthError::from)?;
        let outcome = warren_env::blocking::in_place(|| work(&*self.discovery.metadata(&self.fetcher)?));
        if !matches!(outcome, Err(SignInError::Unavailable(_))) {
            turns.note_answer();
        }
        outcome
    }

    fn request_tokens(&self, provider: &Metadata, home: &Url, form: &[(&str, &str)]) -> Result<Grant, SignInError> {
        let more = self.token_params.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let reply = self.post(provider, &provider.token, home, form.iter().copied().chain(more).collect())?;
        let token = |name: &str| reply[name].as_str().filter(|token| !token.is_empty()).map(str::to_owned);
        Ok(Grant {
            access_token: token("access_token").ok_or_else(|| unavailable(&provider.token, "no access_token"))?,
            refresh_token: token("refresh_token"),
            id_token: token("id_token"),
            scopes: token("scope"),
        })
    }

    /// Sends a form in the client's name.
    fn post<'a>(
        &'a self,
        provider: &Metadata,
        url: &Url,
        home: &Url,
        mut form: Vec<(&'a str, &'a str)>,
    ) -> Result<Value, SignInError> {
        form.push(("client_id", &self.client_id));
        let mut headers = vec![("accept", "application/json".to_owned())];
        match &self.secret {
            Some(secret) if provider.takes_secret_in_form => form.push(("client_secret", secret)),
            Some(secret) => {
                let pair = format!("{}:{}", encode(&self.client_id), encode(secret));
                headers.push(("authorization", format!("Basic {}", BASE64_STANDARD.encode(pair))));
            }
            // Send `Origin` if there is no client secret. RabbitMQ's UI is registered as a single-page application,
            // whose codes Entra ID redeems only with that header.
            None => headers.push(("origin", home.origin().ascii_serialization())),
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(&form).finish();
        let (status, text) = self.fetcher.post_once(url, &headers, &body)?;
        let reply: Value = serde_json::from_str(&text).unwrap_or_default();
        match (status.as_u16(), reply["error"].as_str()) {
            (200..300, None) => Ok(reply),
            (200 | 400 | 401 | 403, Some(code)) if !matches!(code, "temporarily_unavailable" | "server_error") => {
                Err(self.refusal(code, reply["error_description"].as_str().unwrap_or_default(), &form))
            }
            _ => Err(unavailable(url, status).into()),
        }
    }

    /// Some providers quote what they refuse, and the text goes to the browser and the log.
    pub(super) fn refusal(&self, code: &str, description: &str, sent: &[(&str, &str)]) -> SignInError {
        let tokens = sent.iter().filter(|(name, _)| matches!(*name, "code_verifier" | "refresh_token" | "token"));
        // Mask the client secret only in the provider's replies. If it were masked in text from the browser, an
        // attacker could test guesses by seeing which are masked.
        let secret = self.secret.as_deref().filter(|_| !sent.is_empty());
        let secrets: Vec<&str> = tokens.map(|(_, value)| *value).chain(secret).collect();
        let clean = |text: &str| {
            let hide = |text: String, secret: &&str| text.replace(secret, "***").replace(&encode(secret), "***");
            secrets.iter().fold(text.to_owned(), hide).replace(char::is_control, " ").chars().take(MAX_ERROR).collect()
        };
        SignInError::Refused { code: clean(code), description: clean(description) }
    }
}

fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

fn ensure(parameter: &'static str, matches: bool) -> Result<(), SignInError> {
    if matches { Ok(()) } else { Err(SignInError::Mismatch { parameter }) }
}
