//! `auth_ldap.*`.

use std::num::NonZeroU16;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use url::Host;
use warren_net::{Applied, TlsConnector, TlsOptions};

use super::connection::{Identity, Tls, TlsMode};
use super::directory::{Directory, Lookup, Queries};
use super::pool::{Pool, PoolConfig};
use super::template::Template;
use super::{LdapBackend, query};
use crate::cache::{Caching, NodeCache};
use crate::fetch::TIMEOUT;
use crate::value::{self, List};
use crate::{SettingError, tls};

/// As in RabbitMQ, also with `use_ssl`.
const PORT: u16 = 389;
const POOL_SIZE: u16 = 64;
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct LdapSettings {
    servers: List<Host>,
    port: Option<u16>,
    pool_size: Option<u16>,
    timeout: Option<Duration>,
    idle_timeout: Option<Duration>,
    log: bool,
    user_dn_pattern: Option<String>,
    user_bind_pattern: Option<String>,
    lookup_attribute: Option<String>,
    lookup_base: Option<String>,
    group_base: Option<String>,
    lookup_bind: Bind,
    other_bind: Bind,
    use_ssl: bool,
    use_starttls: Option<bool>,
    tls: TlsOptions,
    server_name: Option<Host>,
    queries: Queries,
    /// Whether `queries.vhost_access` was set.
    pub has_vhost_query: bool,
    /// Shared by all entries of both chains, so that the pool's size holds for the node.
    built: OnceLock<Arc<Directory>>,
}

impl LdapSettings {
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<Applied, SettingError> {
        let optional = (text != "none").then(|| text.to_owned());
        match *key {
            ["servers"] => return Err(SettingError::Expected("a list of servers, as in `servers.1 = HOST`")),
            ["servers", index] => _ = self.servers.insert(value::position(index), host(text)?),
            ["port"] => self.port = Some(positive(text)?),
            ["connection_pool_size"] => self.pool_size = Some(positive(text)?),
            ["timeout"] if duration(text)?.is_zero() => return Err(SettingError::Expected("a time above zero")),
            ["timeout"] => self.timeout = Some(duration(text)?),
            ["idle_timeout"] => self.idle_timeout = Some(duration(text)?),
            ["log"] => self.log = matches!(text, "network" | "network_unsafe") || value::boolean(text)?,
            ["user_dn_pattern"] => self.user_dn_pattern = Some(text.to_owned()),
            ["user_bind_pattern"] => self.user_bind_pattern = optional,
            ["dn_lookup_attribute"] if query::is_attribute(text) => self.lookup_attribute = optional,
            ["dn_lookup_attribute"] => return Err(SettingError::Expected("an attribute's name")),
            ["dn_lookup_base"] => self.lookup_base = optional,
            ["group_lookup_base"] => self.group_base = optional,
            ["dn_lookup_bind", ..] => self.lookup_bind.set(&key[1..], text)?,
            ["other_bind", ..] => self.other_bind.set(&key[1..], text)?,
            ["anon_auth"] => return value::boolean(text).map(|_| Applied::NoEffect("an empty password never binds")),
            ["use_ssl"] => self.use_ssl = value::boolean(text)?,
            ["use_starttls"] => self.use_starttls = Some(value::boolean(text)?),
            ["ssl_options"] if text == "none" => self.tls = TlsOptions::default(),
            ["ssl_options", "sni"] if text == "disable" => {
                return Ok(Applied::NoEffect("the server's name is always verified"));
            }
            ["ssl_options", "sni"] => self.server_name = optional.as_deref().map(host).transpose()?,
            ["ssl_options", ..] => return tls::set_option(&mut self.tls, &key[1..], text),
            ["queries", "vhost_access"] => {
                self.queries.vhost = query::parse(text)?;
                self.has_vhost_query = true;
            }
            ["queries", "resource_access"] => self.queries.resource = query::parse(text)?,
            ["queries", "topic_access"] => self.queries.topic = query::parse(text)?,
            ["queries", "tags"] => self.queries.tags = query::parse_tags(text)?,
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(Applied::Yes)
    }

    /// Why a key has no effect beside the others.
    pub fn ignores(&self, key: &[&str]) -> Option<&'static str> {
        let looks_up = self.lookup_attribute.is_some();
        let is_group_base = self.group_base.is_none() && self.needs_group_base();
        Some(match *key {
            ["ssl_options", _, ..] if matches!(self.tls_mode(), Ok(None)) => "neither use_ssl nor use_starttls is on",
            ["dn_lookup_bind", ..] if !looks_up => "dn_lookup_attribute is not set",
            ["dn_lookup_base"] if !looks_up && !is_group_base => "dn_lookup_attribute is not set",
            ["dn_lookup_bind", _] if self.lookup_bind.mode.is_some() => "dn_lookup_bind itself is set",
            ["other_bind", _] if self.other_bind.mode.is_some() => "other_bind itself is set",
            ["group_lookup_base"] if !self.needs_group_base() => "no query uses in_group_nested",
            ["user_bind_pattern"] if matches!(self.lookup(), Ok(Some(Lookup { bind: Some(_), .. }))) => {
                "users bind with the DN that dn_lookup_bind finds"
            }
            _ => return None,
        })
    }

    pub fn build(&self, caching: Option<Caching>) -> Result<LdapBackend, SettingError> {
        let directory = self.directory()?;
        let directory = Arc::clone(self.built.get_or_init(|| Arc::new(directory)));
        Ok(LdapBackend { directory, cache: NodeCache::new(caching) })
    }

    fn directory(&self) -> Result<Directory, SettingError> {
        if self.servers.is_empty() {
            return Err(missing("servers.1"));
        }
        let group_base = self.group_base.as_ref().or(self.lookup_base.as_ref());
        if group_base.is_none() && self.needs_group_base() {
            return Err(missing("group_lookup_base"));
        }
        let user_dn = self.user_dn_pattern.as_deref().unwrap_or("${username}");
        Ok(Directory {
            pool: Pool::new(PoolConfig {
                servers: self.servers.values().cloned().collect(),
                port: self.port.unwrap_or(PORT),
                tls: self.tls()?,
                size: self.pool_size.unwrap_or(POOL_SIZE).into(),
                timeout: self.timeout.unwrap_or(TIMEOUT),
                idle_timeout: self.idle_timeout.unwrap_or(IDLE_TIMEOUT),
                log: self.log,
            }),
            user_dn: Template::new(user_dn),
            user_bind: Template::new(self.user_bind_pattern.as_deref().unwrap_or(user_dn)),
            lookup: self.lookup()?,
            other_bind: self.other_bind.identity("other_bind")?,
            group_base: group_base.cloned().unwrap_or_default(),
            queries: self.queries.clone(),
        })
    }

    fn needs_group_base(&self) -> bool {
        let Queries { vhost, resource, topic, tags } = &self.queries;
        [&vhost.needs, &resource.needs, &topic.needs, &tags.needs].iter().any(|needs| needs.group_base)
    }

    fn lookup(&self) -> Result<Option<Lookup>, SettingError> {
        let Some(attribute) = self.lookup_attribute.clone() else { return Ok(None) };
        let base = self.lookup_base.clone().ok_or_else(|| missing("dn_lookup_base"))?;
        Ok(Some(Lookup { base, attribute, bind: self.lookup_bind.identity("dn_lookup_bind")? }))
    }

    /// `None` if all connections are plain.
    fn tls_mode(&self) -> Result<Option<TlsMode>, SettingError> {
        Ok(match (self.use_ssl, self.use_starttls) {
            (true, Some(true)) => {
                return Err(SettingError::Unsupported("auth_ldap.use_ssl together with use_starttls"));
            }
            (true, _) => Some(TlsMode::Implicit),
            (false, Some(true)) => Some(TlsMode::StartTls),
            (false, Some(false)) => None,
            (false, None) => (!self.servers.values().all(is_loopback)).then_some(TlsMode::StartTlsUnlessLoopback),
        })
    }

    fn tls(&self) -> Result<Option<Tls>, SettingError> {
        let Some(mode) = self.tls_mode()? else { return Ok(None) };
        let is_default = mode == TlsMode::StartTlsUnlessLoopback;

        // ldap3 cannot verify a certificate against an IPv6 address.
        let needs_name = |host: &Host| matches!(host, Host::Ipv6(_)) && !(is_default && is_loopback(host));
        if self.server_name.is_none() && self.servers.values().any(needs_name) {
            return Err(SettingError::Unsupported(if is_default {
                "an IPv6 address without auth_ldap.ssl_options.sni or auth_ldap.use_starttls = false"
            } else {
                "TLS to an IPv6 address without auth_ldap.ssl_options.sni"
            }));
        }
        Ok(Some(Tls { connector: TlsConnector::new(&self.tls)?, mode, server_name: self.server_name.clone() }))
    }
}

fn is_loopback(host: &Host) -> bool {
    match host {
        Host::Ipv4(ip) => ip.is_loopback(),
        Host::Ipv6(ip) => ip.is_loopback(),
        Host::Domain(name) => name == "localhost",
    }
}

/// `dn_lookup_bind` or `other_bind`.
#[derive(Default)]
struct Bind {
    mode: Option<BindMode>,
    dn: Option<String>,
    password: Option<String>,
}

#[derive(Clone, Copy)]
enum BindMode {
    AsUser,
    Anonymous,
}

impl Bind {
    fn set(&mut self, key: &[&str], text: &str) -> Result<(), SettingError> {
        match (key, text) {
            ([], "as_user") => self.mode = Some(BindMode::AsUser),
            ([], "anon") => self.mode = Some(BindMode::Anonymous),
            ([], _) => return Err(SettingError::Expected("as_user or anon")),
            (["user_dn"], _) => self.dn = Some(text.to_owned()),
            (["password"], _) => self.password = Some(text.to_owned()),
            _ => return Err(SettingError::UnknownKey),
        }
        Ok(())
    }

    /// `None` stands for the user.
    fn identity(&self, key: &str) -> Result<Option<Identity>, SettingError> {
        match (self.mode, self.dn.as_deref(), self.password.as_deref()) {
            (Some(BindMode::AsUser), ..) | (None, None, None) => Ok(None),
            (Some(BindMode::Anonymous), ..) => Ok(Some(Identity::Anonymous)),
            (None, dn, password) => Identity::account(dn.unwrap_or_default(), password.unwrap_or_default())
                .map(Some)
                .ok_or_else(|| missing(&format!("{key}.user_dn and .password"))),
        }
    }
}

fn missing(key: &str) -> SettingError {
    SettingError::Missing(format!("auth_ldap.{key}"))
}

fn host(text: &str) -> Result<Host, SettingError> {
    let host = text.parse().map(Host::Ipv6).or_else(|_| Host::parse(text));
    host.map_err(|_| SettingError::Expected("a host name or an IP address, without scheme and port"))
}

fn positive(text: &str) -> Result<u16, SettingError> {
    text.parse().map(NonZeroU16::get).map_err(|_| SettingError::Expected("an integer in 1..65535"))
}

fn duration(text: &str) -> Result<Duration, SettingError> {
    if text == "infinity" { Ok(Duration::MAX) } else { value::milliseconds(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &str) -> Result<LdapSettings, SettingError> {
        let mut settings = LdapSettings::default();
        for (key, text) in lines.split("; ").chain(["servers.1 = localhost"]).filter_map(|line| line.split_once(" = "))
        {
            settings.set(&key.split('.').collect::<Vec<_>>(), text)?;
        }
        settings.build(None).map(|_| settings)
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for (lines, expected) in [
            ("servers.2 = ldaps://localhost", "without scheme"),
            ("connection_pool_size = 0", "1..65535"),
            ("dn_lookup_attribute = uid", "dn_lookup_base must be set"),
            ("other_bind.user_dn = cn=a; other_bind.password = ", ".password must be set"),
            (r#"queries.tags = [{a, {in_group_nested, "cn=a"}}]"#, "group_lookup_base must be set"),
            ("queries.vhost = {constant, false}", "unknown key"),
            ("use_ssl = true; use_starttls = true", "together"),
            ("use_ssl = true; servers.2 = ::1", "sni"),
            ("servers.2 = 2001:db8::1", "use_starttls = false"),
            ("use_starttls = true; ssl_options.verify = verify_none", "always verified"),
        ] {
            let error = read(lines).map(drop).expect_err(lines).to_string();
            assert!(error.contains(expected), "{lines}: {error}");
        }
    }

    #[test]
    fn another_host_gets_starttls_unless_a_line_says_otherwise() {
        for (lines, expected) in [
            ("servers.2 = ::1", None),
            ("servers.2 = ldap.test", Some(TlsMode::StartTlsUnlessLoopback)),
            ("servers.2 = ldap.test; use_ssl = false", Some(TlsMode::StartTlsUnlessLoopback)),
            ("servers.2 = ldap.test; use_starttls = false", None),
            ("servers.2 = ldap.test; use_ssl = true", Some(TlsMode::Implicit)),
            ("use_starttls = true", Some(TlsMode::StartTls)),
        ] {
            assert_eq!(read(lines).unwrap().tls_mode().unwrap(), expected, "{lines}");
        }
    }

    #[test]
    fn a_key_that_others_make_idle_is_reported() {
        assert!(read("ssl_options.depth = 2").unwrap().ignores(&["ssl_options", "depth"]).is_some());
        let both = read("other_bind = anon; other_bind.user_dn = cn=a").unwrap();
        assert!(both.ignores(&["other_bind", "user_dn"]).is_some() && both.ignores(&["other_bind"]).is_none());
    }
}
