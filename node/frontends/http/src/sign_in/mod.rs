//! Single sign-on for the web UI: the [`code_flow`] that starts on its login page, and the [`landing`] of users who
//! arrive with a token. Both end in a login token that holds the provider's access token.

pub mod code_flow;
pub mod landing;

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use warren_auth::{SignIn, SignInResource};
use warren_broker::access::Principal;

use crate::api::Api;
use crate::{ApiError, Peer, Result, Role, auth};

const NOT_ACCEPTED: &str = "the node does not accept the identity provider's access token, and its log says why";

/// The reply to `GET /api/auth`. Anyone can read it, so it has neither secrets nor parameters, which may hold some.
pub fn describe(sign_in: Option<&SignIn>) -> Value {
    let Some(sign_in) = sign_in else { return json!({"oauth_enabled": false}) };
    let resources = sign_in.resources.iter().zip(1..).map(|(resource, index)| (&*resource.id, view(resource, index)));
    json!({
        "oauth_enabled": true,
        "oauth_disable_basic_auth": sign_in.disable_basic_auth,
        "oauth_resource_servers": resources.collect::<Value>(),
    })
}

fn view(resource: &SignInResource, index: usize) -> Value {
    let mut view = json!({
        "id": resource.id,
        "index": index,
        "oauth_provider_url": resource.provider_url.as_str(),
        "oauth_initiated_logon_type": if resource.relying_party.is_some() { "sp_initiated" } else { "idp_initiated" },
    });
    if let Some(label) = &resource.label {
        view["label"] = json!(label);
    }
    if let Some(party) = &resource.relying_party {
        view["oauth_client_id"] = json!(party.client_id);
        view["oauth_scopes"] = json!(party.scopes);
    }
    view
}

/// Verifies an access token, and returns its user and a login token. That ends with the access token at the latest.
async fn admit(api: &Api, peer: Peer, access_token: &str, lifetime: Duration) -> Result<(Arc<Principal>, String)> {
    let user = auth::login(api, peer, "", access_token).await.map_err(|_| auth::unauthenticated(NOT_ACCEPTED))?;
    let token = login_token(api, &user, access_token, lifetime)?;
    Ok((user, token))
}

fn login_token(api: &Api, user: &Principal, access_token: &str, lifetime: Duration) -> Result<String> {
    if !Role::Management.admits(user) {
        return Err(ApiError::refused(format!("the token of '{}' has no tag that opens the web UI", &*user.name)));
    }
    let token = api.tokens.issue("", access_token, lifetime)?;
    Ok(token)
}
