//! `auth_oauth2.*`: one resource server and one provider at the root, and further ones by name.

use std::collections::BTreeMap;

use warren_net::Applied;

use super::claims::ClaimRules;
use super::provider::ProviderSettings;
use super::{OAuth2, ResourceServer};
use crate::blocking::LoginPool;
use crate::{SettingError, value};

#[derive(Default)]
struct ServerSettings {
    rules: ClaimRules,
    provider: Option<String>,
}

#[derive(Default)]
pub struct OAuth2Settings {
    root: ServerSettings,
    root_provider: ProviderSettings,
    servers: BTreeMap<String, ServerSettings>,
    providers: BTreeMap<String, ProviderSettings>,
    verify_aud: Option<bool>,
    require_exp: Option<bool>,
}

impl OAuth2Settings {
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        match *key {
            ["resource_server_id"] => self.root.rules.id = text.to_owned(),
            ["default_oauth_provider"] => self.root.provider = Some(text.to_owned()),
            ["verify_aud"] => self.verify_aud = Some(value::boolean(text)?),
            ["require_exp"] => self.require_exp = Some(value::boolean(text)?),
            ["resource_servers", name, "id"] => self.server(name).rules.id = text.to_owned(),
            ["resource_servers", name, "oauth_provider_id"] => self.server(name).provider = Some(text.to_owned()),
            ["resource_servers", name, ..] => return self.server(name).rules.set(&key[2..], text),
            ["oauth_providers", name, ..] => {
                return self.providers.entry(name.into()).or_default().set(&key[2..], text);
            }
            _ => match self.root.rules.set(key, text) {
                Err(SettingError::UnknownKey) => return self.root_provider.set(key, text),
                applied => return applied,
            },
        }
        Ok(Applied::Yes)
    }

    fn server(&mut self, name: &str) -> &mut ServerSettings {
        let server = self.servers.entry(name.to_owned()).or_default();
        if server.rules.id.is_empty() {
            server.rules.id = name.to_owned();
        }
        server
    }

    pub fn build(&self) -> Result<OAuth2, SettingError> {
        let root = Some(&self.root).filter(|root| !root.rules.id.is_empty());
        let fallback = (self.verify_aud == Some(false)).then_some(0);
        if root.is_none() && (self.servers.is_empty() || fallback.is_some()) {
            return Err(SettingError::Missing("auth_oauth2.resource_server_id".to_owned()));
        }
        let servers = root.into_iter().chain(self.servers.values()).map(|server| self.build_server(server));
        Ok(OAuth2 {
            servers: servers.collect::<Result<_, _>>()?,
            fallback,
            require_exp: self.require_exp.unwrap_or(true),
            logins: LoginPool::default(),
        })
    }

    fn build_server(&self, server: &ServerSettings) -> Result<ResourceServer, SettingError> {
        let provider = match server.provider.as_ref().or(self.root.provider.as_ref()) {
            Some(name) => {
                let settings = self.providers.get(name).cloned().unwrap_or_default();
                settings.build(&format!("auth_oauth2.oauth_providers.{name}"))?
            }
            None => self.root_provider.build("auth_oauth2")?,
        };
        Ok(ResourceServer { rules: server.rules.inherit(&self.root.rules)?, provider })
    }
}
