//! The UI's first page, for users whom a portal or a proxy sends with a token, or with a choice of how to sign in.

use std::collections::HashMap;

use axum::extract::Request;
use axum::http::Method;
use url::form_urlencoded;
use warren_auth::SignIn;

use crate::api::{Api, MAX_ANONYMOUS_BODY};
use crate::{ApiError, Peer, Result, body, ui};

/// Each is `basic` or `oauth2:ID`, in a parameter or after `x-` in a header.
const CHOICES: [&str; 2] = ["strict_auth_mechanism", "preferred_auth_mechanism"];

/// Whether the request is for this page. `path` is what follows the prefix.
pub fn serves(path: &str, method: &Method) -> bool {
    matches!((path, method.as_str()), ("/" | "/login", "GET") | ("/login", "POST"))
}

pub async fn page(api: &Api, sign_in: &SignIn, peer: Peer, request: Request) -> Result {
    let (head, body) = request.into_parts();
    let account = api.broker.sessions().budget().intake.account("");
    let (bytes, _inflow) = body::read(body, head.version, MAX_ANONYMOUS_BODY, &account).await?;
    let [form, query] = [&bytes[..], head.uri.query().unwrap_or_default().as_bytes()]
        .map(|text| form_urlencoded::parse(text).into_owned().collect::<HashMap<String, String>>());
    let header = |name: &str| head.headers.get(name)?.to_str().ok();
    let mut handover = Vec::new();
    for name in CHOICES {
        let choice = form.get(name).or(query.get(name)).map(String::as_str).or(header(&format!("x-{name}")));
        handover.extend(choice.map(|choice| (name, choice.to_owned())));
    }
    // Accept tokens only if a resource is configured for IdP-initiated logon, because any site could post its own token
    // here and so sign a visitor in.
    let takes_tokens = sign_in.resources.iter().any(|resource| resource.relying_party.is_none());
    let from_proxy = header("authorization").and_then(|value| value.strip_prefix("Bearer ")).filter(|_| takes_tokens);
    // Never take the token from the query string, which ends up in logs and browser histories.
    if let Some(token) = form.get("access_token").map(String::as_str).or(from_proxy) {
        let admitted = if takes_tokens {
            super::admit(api, peer, token, api.settings.login_session_timeout).await
        } else {
            Err(ApiError::refused("management.oauth_initiated_logon_type is not idp_initiated"))
        };
        handover.push(admitted.map_or_else(|error| ("error", error.reason), |(_, token)| ("token", token)));
    }
    Ok(ui::index_with(&handover))
}
