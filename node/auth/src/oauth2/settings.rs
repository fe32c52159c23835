//! `auth_oauth2.*`: one resource server and one provider at the root, and further ones by name.
//!
//! A key that is set takes effect, or [`OAuth2Settings::ignores`] says why not. Restrictions at the root are never
//! dropped with an unused root provider: the named providers inherit them.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_net::Applied;

use super::claims::ClaimRules;
use super::provider::ProviderSettings;
use super::{OAuth2, ResourceServer};
use crate::fetch::TIMEOUT;
use crate::turns::{CONCURRENT_LOGINS, Turns};
use crate::{SettingError, value};

#[derive(Default)]
struct ServerSettings {
    rules: ClaimRules,
    provider: Option<String>,
    verify_aud: Option<bool>,
}

/// A provider's settings, and the lines that they came from.
#[derive(Default)]
struct ProviderLines {
    settings: ProviderSettings,
    /// Keys without the provider's prefix, and their values.
    lines: Vec<(Vec<String>, String)>,
}

impl ProviderLines {
    fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        let applied = self.settings.set(key, text)?;
        self.lines.push((key.iter().copied().map(str::to_owned).collect(), text.to_owned()));
        Ok(applied)
    }

    fn lines(&self) -> impl Iterator<Item = (Vec<&str>, &str)> {
        self.lines.iter().map(|(key, text)| (key.iter().map(String::as_str).collect(), text.as_str()))
    }

    /// Whether it has a value of its own for this key, or for the list that the key belongs to.
    fn overrides(&self, key: &[&str]) -> bool {
        let parts = if matches!(key, ["https" | "discovery", ..]) { 2 } else { 1 };
        self.lines().any(|(own, _)| own.iter().take(parts).eq(key.iter().take(parts)))
    }
}

/// Whether a provider's key limits the tokens or the servers that are trusted.
fn is_restriction(key: &[&str]) -> bool {
    match key {
        // These keys restrict nothing, because the server's certificate is always verified.
        ["https", "verify" | "peer_verification"] => false,
        _ => matches!(key, ["verify_issuer" | "algorithms" | "https" | "discovery", ..]),
    }
}

#[derive(Default)]
pub struct OAuth2Settings {
    root: ServerSettings,
    root_provider: ProviderLines,
    servers: BTreeMap<String, ServerSettings>,
    providers: BTreeMap<String, ProviderLines>,
    require_exp: Option<bool>,
}

impl OAuth2Settings {
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        match *key {
            ["resource_server_id"] => self.root.rules.id = text.to_owned(),
            ["default_oauth_provider"] => self.root.provider = Some(text.to_owned()),
            ["verify_aud"] => self.root.verify_aud = Some(value::boolean(text)?),
            ["require_exp"] => self.require_exp = Some(value::boolean(text)?),
            ["resource_servers", name, "id"] => self.server(name).rules.id = text.to_owned(),
            ["resource_servers", name, "oauth_provider_id"] => self.server(name).provider = Some(text.to_owned()),
            ["resource_servers", name, "verify_aud"] => self.server(name).verify_aud = Some(value::boolean(text)?),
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

    fn all_servers(&self) -> impl Iterator<Item = &ServerSettings> {
        Some(&self.root).filter(|root| !root.rules.id.is_empty()).into_iter().chain(self.servers.values())
    }

    /// `None` is the root provider.
    fn provider_name<'s>(&'s self, server: &'s ServerSettings) -> Option<&'s str> {
        server.provider.as_deref().or(self.root.provider.as_deref())
    }

    fn uses(&self, provider: Option<&str>) -> bool {
        self.all_servers().any(|server| self.provider_name(server) == provider)
    }

    /// The position among all servers of the one that takes tokens of any audience. Of several, none does.
    fn fallback(&self) -> Option<usize> {
        // The root's `verify_aud = false` speaks for the named servers only if the root is no server itself.
        let inherited = self.root.verify_aud.filter(|_| self.root.rules.id.is_empty());
        let servers = self.all_servers().enumerate();
        let mut open = servers.filter(|(_, server)| server.verify_aud.or(inherited) == Some(false));
        match (open.next(), open.next()) {
            (Some((position, _)), None) => Some(position),
            _ => None,
        }
    }

    /// Whether a key at the root applies to a named provider. While the root provider is in use, its algorithms and
    /// certificates are its own, as in RabbitMQ.
    fn inherits(&self, provider: &ProviderLines, key: &[&str]) -> bool {
        is_restriction(key)
            && (matches!(key, ["verify_issuer"] | ["discovery", _]) || !self.uses(None))
            && !provider.overrides(key)
    }

    /// A named provider's settings, with those that it inherits.
    fn named_provider(&self, name: &str) -> Result<ProviderSettings, SettingError> {
        let Some(provider) = self.providers.get(name) else { return Ok(ProviderSettings::default()) };
        let mut settings = provider.settings.clone();
        for (key, text) in self.root_provider.lines().filter(|(key, _)| self.inherits(provider, key)) {
            settings.set(&key, text)?;
        }
        Ok(settings)
    }

    /// Why a key has no effect beside the others. All keys must have been set.
    pub fn ignores(&self, key: &[&str]) -> Option<&'static str> {
        match *key {
            ["resource_servers", name, "verify_aud"] => {
                let is_one_of_several = self.servers.get(name)?.verify_aud == Some(false) && self.fallback().is_none();
                is_one_of_several.then_some("only one resource server can take the tokens of any audience")
            }
            ["oauth_providers", name, ..] if !self.uses(Some(name)) => Some("no resource server uses this provider"),
            ["oauth_providers", name, option, ..] => self.named_provider(name).ok()?.ignores(option),
            _ if self.root_provider.lines().all(|(own, _)| own != key) => None,
            [option, ..] if self.uses(None) => self.root_provider.settings.ignores(option),
            _ if !is_restriction(key) => Some("every resource server uses a provider under oauth_providers"),
            _ => {
                let mut used = self.providers.iter().filter(|(name, _)| self.uses(Some(name.as_str())));
                used.all(|(_, provider)| provider.overrides(key)).then_some("every provider has a value of its own")
            }
        }
    }

    pub fn build(&self) -> Result<OAuth2, SettingError> {
        let fallback = self.fallback();
        let lacks_fallback = self.root.verify_aud == Some(false) && fallback.is_none();
        if self.root.rules.id.is_empty() && (self.servers.is_empty() || lacks_fallback) {
            return Err(SettingError::Missing("auth_oauth2.resource_server_id".to_owned()));
        }
        // Refuse a provider that has restrictions but no source of keys. Its name is probably misspelt, which would
        // leave the intended provider unrestricted.
        for (name, provider) in &self.providers {
            if !provider.settings.has_keys() && provider.lines().any(|(key, _)| is_restriction(&key)) {
                let keys = format!("auth_oauth2.oauth_providers.{name}.issuer, jwks_uri or signing_keys");
                return Err(SettingError::Missing(keys));
            }
        }
        Ok(OAuth2 {
            servers: self.all_servers().map(|server| self.build_server(server)).collect::<Result<_, _>>()?,
            fallback,
            require_exp: self.require_exp.unwrap_or(true),
            // A login may have to download the discovery document, and then the keys.
            logins: Arc::new(Turns::new(CONCURRENT_LOGINS, 2 * TIMEOUT)),
        })
    }

    fn build_server(&self, server: &ServerSettings) -> Result<ResourceServer, SettingError> {
        let provider = match self.provider_name(server) {
            Some(name) => self.named_provider(name)?.build(&format!("auth_oauth2.oauth_providers.{name}"))?,
            None => self.root_provider.settings.build("auth_oauth2")?,
        };
        Ok(ResourceServer { rules: server.rules.inherit(&self.root.rules)?, provider })
    }
}

#[cfg(test)]
mod tests {

    use jsonwebtoken::{Algorithm, EncodingKey, Header};
    use serde_json::json;

    use super::*;

    const OURS: &str = "https://login.invalid/ours";
    const NAMED: &str =
        "resource_server_id = mq\ndefault_oauth_provider = p\noauth_providers.p.signing_keys.default = KEY";

    /// `KEY` stands for a file with the secret `abc`.
    fn settings(lines: &str) -> OAuth2Settings {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut settings = OAuth2Settings::default();
        std::fs::write(&file, r#"{"kty": "oct", "k": "YWJj"}"#).unwrap();
        for (key, text) in lines.lines().filter_map(|line| line.trim().split_once(" = ")) {
            let text = text.replace("KEY", file.path().to_str().unwrap());
            settings.set(&key.split('.').collect::<Vec<_>>(), &text).unwrap();
        }
        settings
    }

    fn admits(lines: &str, algorithm: Algorithm, issuer: &str) -> bool {
        let claims = json!({"aud": "mq", "iss": issuer, "exp": 1e10});
        let token =
            jsonwebtoken::encode(&Header::new(algorithm), &claims, &EncodingKey::from_secret(b"abc").unwrap()).unwrap();
        Arc::new(settings(lines).build().unwrap()).verify(token.as_bytes()).is_ok()
    }

    #[test]
    fn restrictions_at_the_root_bind_named_providers() {
        let by_server = "resource_servers.mq.oauth_provider_id = p\noauth_providers.p.signing_keys.default = KEY";
        for base in [NAMED, by_server] {
            let provider = format!("oauth_providers.p.issuer = {OURS}\noauth_providers.p.jwks_uri = {OURS}");
            let lines = format!("{base}\n{provider}\nverify_issuer = true\nalgorithms.1 = HS512");
            assert!(admits(&lines, Algorithm::HS512, OURS));
            assert!(!admits(&lines, Algorithm::HS512, "https://login.invalid/theirs"));
            assert!(!admits(&lines, Algorithm::HS256, OURS));
            let own =
                format!("{lines}\noauth_providers.p.verify_issuer = false\noauth_providers.p.algorithms.2 = HS256");
            assert!(admits(&own, Algorithm::HS256, "any") && !admits(&own, Algorithm::HS512, OURS));
        }
    }

    #[test]
    fn a_token_must_name_the_configured_issuer_unless_that_is_turned_off() {
        let root = format!("resource_server_id = mq\nsigning_keys.default = KEY\nissuer = {OURS}\njwks_uri = {OURS}");
        let named = format!("{NAMED}\noauth_providers.p.issuer = {OURS}\noauth_providers.p.jwks_uri = {OURS}");
        for lines in [root, named] {
            assert!(admits(&lines, Algorithm::HS256, OURS));
            assert!(!admits(&lines, Algorithm::HS256, "https://login.invalid/theirs"));
            assert!(admits(&format!("{lines}\nverify_issuer = false"), Algorithm::HS256, "any"));
        }
    }

    #[test]
    fn one_resource_server_may_take_the_tokens_of_any_audience() {
        let base = "signing_keys.default = KEY\nresource_servers.a.id = a\nresource_servers.b.verify_aud = false";
        assert!(admits(base, Algorithm::HS256, OURS));
        assert_eq!(settings(base).fallback(), Some(1));

        let both = format!("{base}\nresource_servers.a.verify_aud = false");
        assert!(!admits(&both, Algorithm::HS256, OURS));
        assert!(settings(&both).ignores(&["resource_servers", "a", "verify_aud"]).is_some());
    }

    #[test]
    fn a_resource_server_reads_scopes_in_its_own_syntax_or_that_of_the_root() {
        let claims = json!({"aud": "mq", "scope": "mq.read:s.+/.*", "exp": 1e10});
        let key = EncodingKey::from_secret(b"abc").unwrap();
        let token = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key).unwrap();
        for (lines, expected) in [
            ("", false),
            ("scope_pattern_syntax = regex", true),
            ("resource_servers.mq.scope_pattern_syntax = regexpr", true),
            ("scope_pattern_syntax = regex\nresource_servers.mq.scope_pattern_syntax = wildcard", false),
        ] {
            let settings = settings(&format!("signing_keys.default = KEY\nresource_servers.mq.id = mq\n{lines}"));
            let token = Arc::new(settings.build().unwrap()).verify(token.as_bytes()).unwrap();
            assert_eq!(token.allows("shop", crate::Question::Vhost), expected, "{lines}");
        }
    }

    #[test]
    fn a_root_provider_in_use_keeps_its_algorithms_to_itself() {
        let lines = "resource_server_id = other\nsigning_keys.default = KEY\nalgorithms.1 = HS512
            resource_servers.mq.oauth_provider_id = p\noauth_providers.p.signing_keys.default = KEY";
        assert!(admits(lines, Algorithm::HS256, OURS));
    }

    #[test]
    fn a_restriction_that_cannot_apply_is_an_error() {
        for (line, expected) in [
            ("verify_issuer = true", "oauth_providers.p.issuer must be set"),
            (
                "oauth_providers.p.issuer = http://localhost\noauth_providers.p.proxy = http://localhost:1",
                "without https",
            ),
            ("oauth_providers.misspelt.algorithms.1 = RS256", "oauth_providers.misspelt.issuer, jwks_uri"),
            ("oauth_providers.p.issuer = https://login.invalid\nhttps.crl_check = true", "crl_check needs crlfile"),
        ] {
            let error = settings(&format!("{NAMED}\n{line}")).build().unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn a_key_that_others_make_useless_is_reported() {
        let settings = settings(&format!(
            "{NAMED}\nissuer = {OURS}\ndefault_key = k\nalgorithms.1 = RS256\nhttps.depth = 1\nscope_prefix = x
            oauth_providers.p.issuer = {OURS}\noauth_providers.p.jwks_uri = {OURS}\noauth_providers.p.https.depth = 2
            oauth_providers.p.verify_issuer = false
            oauth_providers.p.discovery_endpoint_path = x\noauth_providers.spare.issuer = {OURS}"
        ));
        let ignores = |key: &str| settings.ignores(&key.split('.').collect::<Vec<_>>()).is_some();
        let of_providers = ["p.issuer", "p.discovery_endpoint_path", "spare.issuer"];
        assert!(["issuer", "default_key", "https.depth"].into_iter().all(ignores));
        assert!(of_providers.iter().all(|key| ignores(&format!("oauth_providers.{key}"))));
        assert!(!["algorithms.1", "scope_prefix", "oauth_providers.p.jwks_uri"].into_iter().any(ignores));
    }
}
