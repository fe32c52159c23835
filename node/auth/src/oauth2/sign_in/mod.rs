//! Sign-in to the web UI with OpenID Connect, in which the node is the provider's client.
//!
//! [`SignInSettings`] builds a [`SignIn`], with a [`RelyingParty`] for each resource server. A relying party only
//! obtains access tokens. The `oauth2` backend verifies them like any other, and alone decides who the user is.

mod discovery;
mod relying_party;
mod settings;
#[cfg(test)]
mod tests;

use url::Url;

use crate::AuthError;
pub use discovery::EndpointSettings;
pub use relying_party::{Attempt, Grant, RelyingParty};
pub use settings::{SignInSettings, SignInWarning};

/// What the login page offers.
#[derive(Debug)]
pub struct SignIn {
    /// The resource servers that users can sign in to, in the order in which they are shown. Never empty.
    pub resources: Vec<SignInResource>,
    /// Whether the page has no form for passwords.
    pub disable_basic_auth: bool,
    backend_keys: Vec<String>,
}

impl SignIn {
    /// Whether it uses this key under `auth_oauth2`, which the backend itself may have no use for.
    pub fn uses_key(&self, name: &str) -> bool {
        self.backend_keys.iter().any(|start| name.starts_with(start))
    }
}

/// A resource server that users can sign in to.
#[derive(Debug)]
pub struct SignInResource {
    /// Its `resource_server_id`.
    pub id: String,
    /// Its name on the login page.
    pub label: Option<String>,
    /// The provider's address, without credentials.
    pub provider_url: Url,
    /// `None` if users start at `provider_url`, and arrive with a token.
    pub relying_party: Option<RelyingParty>,
}

/// A step of a sign-in failed. No message contains a secret or a token.
#[derive(Debug, thiserror::Error)]
pub enum SignInError {
    /// The reply belongs to another attempt, or comes from another provider.
    #[error("the identity provider's reply has a wrong or missing {parameter}")]
    Mismatch {
        /// The parameter or claim.
        parameter: &'static str,
    },
    /// The provider said no.
    #[error("the identity provider answered {code}{}{description}", if .description.is_empty() { "" } else { ": " })]
    Refused {
        /// Such as `invalid_grant`.
        code: String,
        /// The provider's own words, if any.
        description: String,
    },
    /// The provider did not decide, so the step can be repeated.
    #[error(transparent)]
    Unavailable(#[from] AuthError),
}
