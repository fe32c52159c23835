//! Builds the chain from the keys under `auth_backends`, `auth_cache`, `auth_http`, `auth_ldap` and `auth_oauth2`.

use std::sync::Arc;

use warren_net::Applied;

use crate::cache::Caching;
use crate::chain::{Backend, Entry};
use crate::http::HttpSettings;
use crate::ldap::LdapSettings;
use crate::oauth2::OAuth2Settings;
use crate::value::{self, List};
use crate::{Chain, SettingError};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Internal,
    OAuth2,
    Http,
    Ldap,
    Cache,
}

#[derive(Clone, Copy, Default)]
struct Roles {
    authn: Kind,
    authz: Option<Kind>,
}

impl Roles {
    fn set(&mut self, role: &[&str], text: &str) -> Result<(), SettingError> {
        let kind = match text.strip_prefix("rabbit_auth_backend_").unwrap_or(text) {
            "internal" => Kind::Internal,
            "oauth2" | "oauth" => Kind::OAuth2,
            "http" => Kind::Http,
            "ldap" => Kind::Ldap,
            "cache" => Kind::Cache,
            _ => return Err(SettingError::Expected("one of internal, oauth2, http, ldap, cache")),
        };
        match role {
            [] | ["authn"] => self.authn = kind,
            ["authz"] => self.authz = Some(kind),
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(())
    }

    fn authz(self) -> Kind {
        self.authz.unwrap_or(self.authn)
    }

    fn has(self, kind: Kind) -> bool {
        self.authn == kind || self.authz() == kind
    }
}

/// The keys that have been read.
#[derive(Default)]
pub struct ChainSettings {
    entries: List<Roles>,
    /// Replaces `entries` on the HTTP ports.
    dispatch_entries: List<Roles>,
    cached: Roles,
    caching: Caching,
    http: HttpSettings,
    ldap: LdapSettings,
    oauth2: OAuth2Settings,
}

impl ChainSettings {
    /// The prefixes of the keys, in the order in which they must be set: each decides whether later ones are used.
    pub const SECTIONS: [&str; 6] =
        ["auth_backends", "http_dispatch.auth_backends", "auth_cache", "auth_http", "auth_ldap", "auth_oauth2"];

    /// Sets a key, given as its parts. Keys of a backend that is not in the chain are not checked.
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        match key {
            ["auth_backends", index, role @ ..] => {
                self.entries.entry(value::position(index)).or_default().set(role, text).map(|()| Applied::Yes)
            }
            ["http_dispatch", "auth_backends", index, role @ ..] => {
                self.dispatch_entries.entry(value::position(index)).or_default().set(role, text).map(|()| Applied::Yes)
            }
            ["auth_cache", key @ ..] if self.uses(Kind::Cache) => self.set_cache(key, text),
            ["auth_http", key @ ..] if self.uses(Kind::Http) => self.http.set(key, text),
            ["auth_ldap", key @ ..] if self.uses(Kind::Ldap) => self.ldap.set(key, text),
            ["auth_oauth2", key @ ..] if self.uses(Kind::OAuth2) => self.oauth2.set(key, text),
            _ => Ok(Applied::NoEffect("auth_backends does not name this backend")),
        }
    }

    /// Why a key that was set has no effect beside the others. All keys must have been set.
    pub fn ignores(&self, key: &[&str]) -> Option<&'static str> {
        match key {
            ["auth_ldap", key @ ..] => self.ldap.ignores(key),
            ["auth_oauth2", key @ ..] => self.oauth2.ignores(key),
            _ => None,
        }
    }

    fn set_cache(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        match key {
            ["cached_backend", role @ ..] => self.cached.set(role, text)?,
            ["cache_ttl"] => self.caching.ttl = value::milliseconds(text)?,
            ["cache_refusals"] => self.caching.refusals = value::boolean(text)?,
            ["cache_module"] => return Ok(Applied::NoEffect("there is one cache implementation")),
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(Applied::Yes)
    }

    fn uses(&self, kind: Kind) -> bool {
        let mut entries = self.entries.values().chain(self.dispatch_entries.values());
        entries.any(|roles| roles.has(kind) || roles.has(Kind::Cache) && self.cached.has(kind))
    }

    /// Checks that the keys are complete, and loads certificates. Contacts no server.
    pub fn build(&self) -> Result<Chain, SettingError> {
        if self.entries.is_empty() {
            return Ok(Chain::default());
        }
        self.chain(&self.entries)
    }

    /// As [`build`](Self::build), for the HTTP ports if they have a chain of their own.
    pub fn build_http_dispatch(&self) -> Result<Option<Chain>, SettingError> {
        (!self.dispatch_entries.is_empty()).then(|| self.chain(&self.dispatch_entries)).transpose()
    }

    fn chain(&self, entries: &List<Roles>) -> Result<Chain, SettingError> {
        entries.values().map(|roles| self.entry(*roles)).collect::<Result<_, _>>().map(Chain)
    }

    fn entry(&self, roles: Roles) -> Result<Entry, SettingError> {
        let behind_cache = |kind, cached| if kind == Kind::Cache { (cached, true) } else { (kind, false) };
        let authn = behind_cache(roles.authn, self.cached.authn);
        let authz = behind_cache(roles.authz(), self.cached.authz());
        if authz.0 == Kind::OAuth2 && authn != authz {
            return Err(SettingError::Unsupported("oauth2 as authz of another backend"));
        }
        if authz.0 == Kind::Http {
            self.http.require("vhost_path")?;
            self.http.require("resource_path")?;
        }
        let entry =
            Entry { authn: self.backend(authn)?, authz: (authn != authz).then(|| self.backend(authz)).transpose()? };
        if authz.0 == Kind::Ldap && !self.ldap.has_vhost_query {
            return Err(SettingError::NoVhostQuery);
        }
        Ok(entry)
    }

    /// Only the HTTP and LDAP backends gain from a cache: the others decide from memory.
    fn backend(&self, (kind, cached): (Kind, bool)) -> Result<Backend, SettingError> {
        match kind {
            Kind::Internal => Ok(Backend::Internal),
            Kind::OAuth2 => Ok(Backend::OAuth2(Arc::new(self.oauth2.build()?))),
            Kind::Http => Ok(Backend::Http(Arc::new(self.http.build(cached.then_some(self.caching))?))),
            Kind::Ldap => Ok(Backend::Ldap(Arc::new(self.ldap.build(cached.then_some(self.caching))?))),
            Kind::Cache => Err(SettingError::Unsupported("cache as auth_cache.cached_backend")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(lines: &str) -> Result<Chain, SettingError> {
        let mut settings = ChainSettings::default();
        for (key, text) in lines.split("; ").filter_map(|line| line.split_once(" = ")) {
            settings.set(&key.split('.').collect::<Vec<_>>(), text)?;
        }
        settings.build()
    }

    #[test]
    fn ldap_needs_a_vhost_query_only_where_it_decides_permissions() {
        let server = "auth_ldap.servers.1 = localhost";
        for backends in [
            "auth_backends.1 = ldap",
            "auth_backends.1.authz = ldap",
            "auth_backends.1 = cache; auth_cache.cached_backend = ldap",
        ] {
            assert!(matches!(build(&format!("{backends}; {server}")), Err(SettingError::NoVhostQuery)), "{backends}");
            build(&format!("{backends}; {server}; auth_ldap.queries.vhost_access = {{constant, true}}")).unwrap();
        }
        build(&format!("auth_backends.1.authn = ldap; auth_backends.1.authz = internal; {server}")).unwrap();
    }
}
