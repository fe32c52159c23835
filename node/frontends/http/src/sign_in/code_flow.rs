//! The routes of the authorization code flow.
//!
//! Nodes keep nothing between its steps, so each step can reach another node. The browser carries the state, sealed
//! with the cluster's key, and can read neither the code verifier nor the provider's tokens.

use std::time::Duration;

use axum::http::StatusCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use url::{Position, Url};
use warren_auth::{Attempt, Grant, RelyingParty, SignInError};
use warren_management::Error;

use crate::Role::Anyone;
use crate::auth::{Purpose, login, now_s, unauthenticated};
use crate::{ApiError, Call, Result, Route, ok};

/// Seconds that a user may spend on the provider's pages.
const ATTEMPT_LIFETIME_S: u64 = 30 * 60;
/// An access token is replaced this long before it expires, but not in the first half of its life.
const REFRESH_MARGIN: Duration = Duration::from_secs(60);

/// What the browser carries from one step to the next.
#[derive(Serialize, Deserialize)]
struct Ticket<T> {
    resource: String,
    home: String,
    /// Seconds since the epoch. A refresh does not move it.
    expiry: u64,
    secrets: T,
}

#[derive(Default, Serialize, Deserialize)]
struct SessionTokens {
    refresh: Option<String>,
    id: Option<String>,
    scopes: Option<String>,
}

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("POST /oauth/authorize", Anyone, "Start the web UI's single sign-on", authorize).body(&[
            "resource:string",
            "home:string",
            "another_account:boolean?",
        ]),
        Route::new("POST /oauth/callback", Anyone, "Exchange the identity provider's reply for a session", callback)
            .body(&["attempt:string", "query:string"]),
        Route::new("POST /oauth/refresh", Anyone, "Renew the bearer token of a session", refresh)
            .body(&["session:string"]),
        Route::new("POST /oauth/logout", Anyone, "End a session at the identity provider", logout)
            .body(&["session:string"]),
    ]
}

async fn authorize(call: Call) -> Result {
    let body = call.json()?;
    let resource = body.text("resource")?.to_owned();
    let mut attempt = Attempt { home: home(body.text("home")?)?, seed: [0; 32] };
    warren_env::random::fill(&mut attempt.seed).map_err(Error::internal)?;
    let prompt = body.flag("another_account", false)?.then_some("login");
    let url = relying_party(&call, &resource)?
        .authorization_url(&attempt, prompt)
        .await
        .map_err(|error| failure(&call, error))?;
    let ticket =
        Ticket { resource, home: attempt.home.into(), expiry: now_s() + ATTEMPT_LIFETIME_S, secrets: attempt.seed };
    ok(json!({"url": url.as_str(), "attempt": call.api.tokens.seal(Purpose::Attempt, &ticket)?}))
}

async fn callback(call: Call) -> Result {
    let ticket = open(&call, Purpose::Attempt, "attempt")?;
    let attempt = Attempt { home: home(&ticket.home)?, seed: ticket.secrets };
    let grant = relying_party(&call, &ticket.resource)?.redeem(&attempt, call.json()?.text("query")?).await;
    let grant = grant.map_err(|error| failure(&call, error))?;
    let expiry = now_s().saturating_add(call.api.settings.login_session_timeout.as_secs());
    let session = Ticket { resource: ticket.resource, home: ticket.home, expiry, secrets: SessionTokens::default() };
    respond(&call, session, grant).await
}

async fn refresh(call: Call) -> Result {
    let session: Ticket<SessionTokens> = open(&call, Purpose::Session, "session")?;
    let token = session.secrets.refresh.as_ref().ok_or_else(|| unauthenticated("the session has no refresh token"))?;
    let grant = relying_party(&call, &session.resource)?
        .refresh(&home(&session.home)?, token, session.secrets.scopes.as_deref())
        .await;
    let grant = grant.map_err(|error| failure(&call, error))?;
    respond(&call, session, grant).await
}

async fn logout(call: Call) -> Result {
    let session: Ticket<SessionTokens> = open(&call, Purpose::Session, "session")?;
    let party = relying_party(&call, &session.resource)?;
    let home = home(&session.home)?;
    // Continue the logout if the revocation fails: the browser may reach the provider although this node cannot.
    if let Some(token) = &session.secrets.refresh
        && let Err(error) = party.revoke(&home, token).await
    {
        tracing::warn!(resource = session.resource, %error, "failed to revoke a refresh token");
    }
    let url = party.logout_url(&home, session.secrets.id.as_deref()).await.map_err(|error| failure(&call, error))?;
    ok(json!({"url": url.map(String::from)}))
}

/// Sets no cookie: one that holds an access token overflows the header buffers of common proxies.
async fn respond(call: &Call, mut session: Ticket<SessionTokens>, grant: Grant) -> Result {
    let lifetime = Duration::from_secs(session.expiry.saturating_sub(now_s()));
    let is_refresh = session.secrets.refresh.is_some();
    let SessionTokens { refresh, id, scopes } = session.secrets;
    session.secrets = SessionTokens {
        refresh: grant.refresh_token.or(refresh),
        id: grant.id_token.or(id),
        scopes: grant.scopes.or(scopes),
    };
    let sealed = call.api.tokens.seal(Purpose::Session, &session)?;
    let Ok(user) = login(&call.api, call.peer, "", &grant.access_token).await else {
        if !is_refresh {
            return Err(unauthenticated(super::NOT_ACCEPTED));
        }
        // Return the session although the login failed. The failure may be temporary, and the session has the only copy
        // of a rotated refresh token.
        return ok(json!({"session": sealed, "reason": super::NOT_ACCEPTED}));
    };
    let token = super::login_token(&call.api, &user, &grant.access_token, lifetime)?;
    let time_left = user.time_left().filter(|_| session.secrets.refresh.is_some());
    ok(json!({
        "token": token,
        "session": sealed,
        // Relative, because the browser's clock may be wrong.
        "refresh_in": time_left.map(|left| (left - REFRESH_MARGIN.min(left / 2)).as_secs_f64()),
    }))
}

fn open<T: DeserializeOwned>(call: &Call, purpose: Purpose, field: &str) -> Result<Ticket<T>> {
    let ticket: Option<Ticket<T>> = call.api.tokens.unseal(purpose, call.json()?.text(field)?);
    let ticket = ticket.filter(|ticket| now_s() < ticket.expiry);
    ticket.ok_or_else(|| unauthenticated(&format!("the {field} has expired, or is not from this cluster")))
}

fn relying_party<'c>(call: &'c Call, id: &str) -> Result<&'c RelyingParty> {
    let mut resources = call.api.settings.sign_in.iter().flat_map(|sign_in| &sign_in.resources);
    let party = resources.find(|resource| resource.id == id).and_then(|resource| resource.relying_party.as_ref());
    party.ok_or_else(|| ApiError::bad_request("this node offers no single sign-on for that resource"))
}

/// Only the browser knows the UI's address in front of the proxies. The provider checks that it is registered.
fn home(text: &str) -> Result<Url> {
    let url = Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https") && url.path().ends_with('/') && url[Position::AfterPath..].is_empty()
    });
    url.ok_or_else(|| ApiError::bad_request("home must be an http or https URL that ends with a slash"))
}

/// The UI keeps its session through a 503, which is logged like every server error.
fn failure(call: &Call, error: SignInError) -> ApiError {
    if let SignInError::Unavailable(error) = error {
        return ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", error);
    }
    tracing::warn!(peer = %call.peer.address, error = error.to_string(), "single sign-on refused");
    unauthenticated(&error.to_string())
}
