//! `management.oauth_*`: values for all resource servers, and those of single ones.
//!
//! As in RabbitMQ, a resource server with incomplete settings is not offered, and the node starts all the same.

use url::Url;
use warren_net::Applied;

use super::discovery::Discovery;
use super::relying_party::{Parameters, step_turns};
use super::{RelyingParty, SignIn, SignInResource};
use crate::chain::Backend;
use crate::fetch::Fetcher;
use crate::oauth2::provider::Provider;
use crate::{Chain, SettingError, value};

/// What RabbitMQ's UI sends, although its schema also names `profile`.
const DEFAULT_SCOPES: &str = "openid";
/// Parameters that the flow depends on.
const OWN_AUTHORIZATION_PARAMS: &str =
    "client_id code_challenge code_challenge_method nonce redirect_uri response_mode response_type scope state";
const OWN_TOKEN_PARAMS: &str = "client_id client_secret code code_verifier grant_type redirect_uri refresh_token";

/// Why the login page does not offer what the configuration asks for.
#[derive(Debug, thiserror::Error)]
pub enum SignInWarning {
    /// Nothing would accept the tokens.
    #[error("the backends of the HTTP API do not include oauth2")]
    NoBackend,
    /// The backend does not have this resource server.
    #[error("auth_oauth2 has no resource server '{id}'")]
    UnknownResource {
        /// Its id under `management.oauth_resource_servers`.
        id: String,
    },
    /// A key is missing or cannot be used.
    #[error("the resource server '{id}' is not offered: {key}: {cause}")]
    Unusable {
        /// Its id.
        id: String,
        /// The key's last part.
        key: String,
        /// What is wrong with it.
        cause: SettingError,
    },
    /// A portal needs no client, and an issuer goes before `oauth_provider_url`.
    #[error("{key} has no effect for the resource server '{id}'")]
    NoEffect {
        /// Its id.
        id: String,
        /// The key's last part.
        key: &'static str,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Initiator {
    Node,
    Provider,
}

/// The keys that exist both at the root and for one resource server.
#[derive(Clone, Default)]
struct ClientSettings {
    client_id: Option<String>,
    secret: Option<String>,
    scopes: Option<String>,
    provider_url: Option<String>,
    metadata_url: Option<String>,
    initiator: Option<Initiator>,
    authorization_params: Option<Parameters>,
    token_params: Option<Parameters>,
}

impl ClientSettings {
    fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        let given = (!text.is_empty()).then(|| text.to_owned());
        let parameter = |all: &mut Option<Parameters>, own: &str, name: &str| {
            if own.split(' ').any(|own| own == name) {
                return Ok(Applied::NoEffect("the node chooses this parameter"));
            }
            all.get_or_insert_default().insert(name.to_owned(), text.to_owned());
            Ok(Applied::Yes)
        };
        match (key, text) {
            (["oauth_client_id"], _) => self.client_id = given,
            // Keep an empty secret too: it stops a public client from inheriting the top-level secret.
            (["oauth_client_secret"], _) => self.secret = Some(text.to_owned()),
            (["oauth_scopes"], _) => self.scopes = given,
            (["oauth_provider_url"], _) => self.provider_url = given,
            (["oauth_metadata_url"], _) => self.metadata_url = given,
            (["oauth_response_type"], "code") => {}
            (["oauth_response_type"], _) => return Ok(Applied::NoEffect("the response type is always code")),
            (["oauth_initiated_logon_type"], "sp_initiated") => self.initiator = Some(Initiator::Node),
            (["oauth_initiated_logon_type"], "idp_initiated") => self.initiator = Some(Initiator::Provider),
            (["oauth_initiated_logon_type"], _) => return Err(SettingError::Expected("sp_initiated or idp_initiated")),
            (["oauth_authorization_endpoint_params", name], _) => {
                return parameter(&mut self.authorization_params, OWN_AUTHORIZATION_PARAMS, name);
            }
            (["oauth_token_endpoint_params", name], _) => {
                return parameter(&mut self.token_params, OWN_TOKEN_PARAMS, name);
            }
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(Applied::Yes)
    }

    /// The configured keys that a resource server with this initiator and issuer does not read.
    fn unread_keys(&self, initiator: Option<Initiator>, issuer: Option<&str>) -> Vec<&'static str> {
        if initiator != Some(Initiator::Provider) {
            let differs = |(url, issuer): (&str, &str)| url.trim_end_matches('/') != issuer.trim_end_matches('/');
            return Vec::from_iter(
                self.provider_url.as_deref().zip(issuer).is_some_and(differs).then_some("oauth_provider_url"),
            );
        }
        let keys = [
            ("oauth_client_id", self.client_id.is_some()),
            ("oauth_client_secret", self.secret.is_some()),
            ("oauth_scopes", self.scopes.is_some()),
            ("oauth_metadata_url", self.metadata_url.is_some()),
            ("oauth_authorization_endpoint_params", self.authorization_params.is_some()),
            ("oauth_token_endpoint_params", self.token_params.is_some()),
        ];
        keys.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect()
    }

    fn or(self, root: Self) -> Self {
        ClientSettings {
            client_id: self.client_id.or(root.client_id),
            secret: self.secret.or(root.secret),
            scopes: self.scopes.or(root.scopes),
            provider_url: self.provider_url.or(root.provider_url),
            metadata_url: self.metadata_url.or(root.metadata_url),
            initiator: self.initiator.or(root.initiator),
            authorization_params: self.authorization_params.or(root.authorization_params),
            token_params: self.token_params.or(root.token_params),
        }
    }
}

#[derive(Clone, Default)]
struct ResourceSettings {
    /// The part of its keys that names it.
    name: String,
    id: String,
    label: Option<String>,
    disabled: bool,
    client: ClientSettings,
}

impl ResourceSettings {
    fn new(name: &str) -> Self {
        ResourceSettings { name: name.to_owned(), id: name.to_owned(), ..Self::default() }
    }

    fn build(&self, provider: &Provider) -> Result<SignInResource, SignInWarning> {
        let address = self.client.provider_url.as_ref().or(provider.settings.issuer.as_ref());
        let address = address.ok_or_else(|| self.missing("oauth_provider_url", "it, or the provider's issuer,"))?;
        let mut provider_url = value::url(address).map_err(|cause| self.unusable("oauth_provider_url", cause))?;
        // Strip credentials from the URL. That fails only for a URL without a host.
        let _ = (provider_url.set_username(""), provider_url.set_password(None));
        let relying_party = match self.client.initiator {
            Some(Initiator::Provider) => None,
            Some(Initiator::Node) | None => Some(self.relying_party(provider, address)?),
        };
        Ok(SignInResource { id: self.id.clone(), label: self.label.clone(), provider_url, relying_party })
    }

    fn relying_party(&self, provider: &Provider, address: &str) -> Result<RelyingParty, SignInWarning> {
        let client = self.client.clone();
        let backend = &provider.settings;
        let discovery_url = self.discovery_url(provider, address)?;
        let mut needs_tls = discovery_url.scheme() == "https";
        for (key, url) in &backend.endpoints {
            needs_tls |= value::secure_url(url).map_err(|cause| self.unusable(key, cause))?.scheme() == "https";
        }
        Ok(RelyingParty {
            client_id: client.client_id.ok_or_else(|| self.missing("oauth_client_id", "it"))?,
            scopes: client.scopes.unwrap_or_else(|| DEFAULT_SCOPES.to_owned()),
            secret: client.secret.filter(|secret| !secret.is_empty()),
            issuer: backend.issuer.clone(),
            authorization_params: client.authorization_params.unwrap_or_default(),
            token_params: client.token_params.unwrap_or_default(),
            discovery: Discovery::new(discovery_url, backend.endpoints.clone(), backend.discovery.clone()),
            fetcher: Fetcher::unpooled(backend.proxy.as_ref(), needs_tls.then_some(&backend.tls))
                .map_err(|cause| self.unusable("https", cause))?,
            steps: step_turns(),
            session_steps: step_turns(),
        })
    }

    /// The issuer goes before `oauth_provider_url`, as in RabbitMQ.
    fn discovery_url(&self, provider: &Provider, address: &str) -> Result<Url, SignInWarning> {
        if let Some(url) = &self.client.metadata_url {
            return value::secure_url(url).map_err(|cause| self.unusable("oauth_metadata_url", cause));
        }
        let base = provider.settings.issuer.as_deref().unwrap_or(address);
        let url = value::secure_url(base).and_then(|_| provider.settings.discovery_url(base));
        url.map_err(|cause| self.unusable("oauth_provider_url", cause))
    }

    /// The beginnings of its provider's keys that it uses.
    fn provider_keys(&self) -> Vec<&'static str> {
        let mut keys = Vec::from_iter(self.client.provider_url.is_none().then_some("issuer"));
        if self.client.initiator != Some(Initiator::Provider) {
            keys.extend(["authorization_endpoint", "token_endpoint", "end_session_endpoint", "proxy", "discovery."]);
            keys.extend(["https.cacertfile", "https.certfile", "https.keyfile", "https.depth", "https.crl"]);
            if self.client.metadata_url.is_none() {
                keys.extend(["issuer", "discovery_endpoint_"]);
            }
        }
        keys
    }

    fn unusable(&self, key: &str, cause: SettingError) -> SignInWarning {
        SignInWarning::Unusable { id: self.id.clone(), key: key.to_owned(), cause }
    }

    fn missing(&self, key: &str, what: &str) -> SignInWarning {
        self.unusable(key, SettingError::Missing(what.to_owned()))
    }
}

/// The keys that have been read.
#[derive(Default)]
pub struct SignInSettings {
    enabled: bool,
    allow_basic_auth: bool,
    root: ClientSettings,
    /// In the order of their first lines.
    resources: Vec<ResourceSettings>,
}

impl SignInSettings {
    /// Sets a key, given as its parts after `management`.
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        match *key {
            ["oauth_enabled"] => self.enabled = value::boolean(text)?,
            ["oauth_disable_basic_auth"] => self.allow_basic_auth = !value::boolean(text)?,
            ["oauth_resource_servers", name, "id"] => self.resource(name).id = text.to_owned(),
            ["oauth_resource_servers", name, "label"] => self.resource(name).label = Some(text.to_owned()),
            ["oauth_resource_servers", name, "disabled"] => self.resource(name).disabled = value::boolean(text)?,
            ["oauth_resource_servers", name, ..] => return self.resource(name).client.set(&key[2..], text),
            _ => return self.root.set(key, text),
        }
        Ok(Applied::Yes)
    }

    fn resource(&mut self, name: &str) -> &mut ResourceSettings {
        let at = self.resources.iter().position(|resource| resource.name == name).unwrap_or_else(|| {
            self.resources.push(ResourceSettings::new(name));
            self.resources.len() - 1
        });
        &mut self.resources[at]
    }

    /// The value of `oauth_enabled`.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Offers the resource servers of the HTTP API's `chain`; `None` if that leaves none. Contacts no server.
    pub fn build(&self, chain: &Chain, warnings: &mut Vec<SignInWarning>) -> Option<SignIn> {
        if !self.enabled {
            return None;
        }
        let Some(servers) = chain.0.iter().find_map(|entry| match &entry.authn {
            Backend::OAuth2(backend) => Some(&backend.servers),
            _ => None,
        }) else {
            warnings.push(SignInWarning::NoBackend);
            return None;
        };
        let unlisted = servers.iter().filter(|server| self.resources.iter().all(|own| own.id != server.rules.id));
        let all = self.resources.iter().cloned().chain(unlisted.map(|server| ResourceSettings::new(&server.rules.id)));
        let mut resources = Vec::new();
        let mut backend_keys = Vec::new();
        for mut settings in all.filter(|settings| !settings.disabled) {
            let Some(server) = servers.iter().find(|server| server.rules.id == settings.id) else {
                warnings.push(SignInWarning::UnknownResource { id: settings.id });
                continue;
            };
            let merged = settings.client.clone().or(self.root.clone());
            // Warn about unused top-level keys only if there is one resource server. With several, those keys may be
            // meant for another server.
            let own = if servers.len() == 1 { &merged } else { &settings.client };
            let unread = own.unread_keys(merged.initiator, server.provider.settings.issuer.as_deref());
            warnings.extend(unread.into_iter().map(|key| SignInWarning::NoEffect { id: settings.id.clone(), key }));
            settings.client = merged;
            match settings.build(&server.provider) {
                Ok(resource) => {
                    resources.push(resource);
                    let prefix = &server.provider.prefix;
                    backend_keys.extend(settings.provider_keys().iter().map(|key| format!("{prefix}.{key}")));
                }
                Err(warning) => warnings.push(warning),
            }
        }
        (!resources.is_empty()).then_some(SignIn {
            resources,
            disable_basic_auth: !self.allow_basic_auth,
            backend_keys,
        })
    }
}
