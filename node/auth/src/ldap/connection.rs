//! One connection to one server, and the two operations that the backend needs. The caller bounds their time.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ldap3::{
    DerefAliases, Ldap, LdapConnAsync, LdapConnSettings, LdapResult, Scope, SearchEntry, SearchOptions, StdStream,
};
use socket2::{SockRef, TcpKeepalive};
use tokio::task::JoinSet;
use url::Host;
use warren_net::TlsConnector;

use super::error::{LdapError, code};
use super::ranges::{Rest, take_values};

/// Bytes that the entries of one search may take: several thousand groups.
pub const MAX_RESULT_BYTES: usize = 1 << 20;
/// Ends a request to a host that has vanished, even with `timeout = infinity`.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Asks for no attribute.
const NO_ATTRIBUTES: &str = "1.1";

/// The outer error is the server's or the network's, so another server may do better. The inner one is an answer.
pub type LdapReply<T> = Result<Result<T, LdapError>, ldap3::LdapError>;

/// Whom a connection acts as.
#[derive(Clone)]
pub enum Identity {
    Anonymous,
    Account(Account),
}

#[derive(Clone)]
pub struct Account {
    dn: String,
    password: String,
}

impl Identity {
    /// `None` if a part is empty, or is so as a C string: servers may report success for such a bind unchecked.
    pub fn account(dn: &str, password: &str) -> Option<Self> {
        let is_usable = [dn, password].iter().all(|part| !part.is_empty() && !part.starts_with('\0'));
        is_usable.then(|| Identity::Account(Account { dn: dn.to_owned(), password: password.to_owned() }))
    }

    pub fn dn(&self) -> &str {
        match self {
            Identity::Anonymous => "",
            Identity::Account(account) => &account.dn,
        }
    }
}

pub struct Search<'a> {
    pub base: &'a str,
    pub scope: Scope,
    pub filter: Filter<'a>,
    /// The attribute to return.
    pub attribute: Option<&'a str>,
}

/// What entries must satisfy. A test of an attribute that is hidden from the searcher is undefined, so neither it nor
/// its negation matches (RFC 4511, section 4.5.1.7).
#[derive(Clone, Copy)]
pub enum Filter<'a> {
    Any,
    /// The attribute has this value.
    Equal(&'a str, &'a str),
    /// The attribute is known not to have this value.
    NotEqual(&'a str, &'a str),
    /// The attribute is known to have no value.
    Absent(&'a str),
}

impl Search<'_> {
    pub fn filter(&self) -> String {
        match self.filter {
            Filter::Any => "(objectClass=*)".to_owned(),
            Filter::Equal(attribute, value) => format!("({attribute}={})", ldap3::ldap_escape(value)),
            Filter::NotEqual(attribute, value) => format!("(!({attribute}={}))", ldap3::ldap_escape(value)),
            Filter::Absent(attribute) => format!("(!({attribute}=*))"),
        }
    }
}

#[derive(Debug)]
pub struct Entry {
    pub dn: String,
    /// The values of the requested attribute.
    pub values: Vec<String>,
}

/// When a connection is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsMode {
    /// From the first byte.
    Implicit,
    /// The connection begins in the clear and is upgraded.
    StartTls,
    /// The default: StartTLS, unless the connection stays on this machine.
    StartTlsUnlessLoopback,
}

impl TlsMode {
    fn applies_to(self, server: IpAddr) -> bool {
        self != TlsMode::StartTlsUnlessLoopback || !server.to_canonical().is_loopback()
    }

    /// Adds the remedy to the failure of a handshake that no line of the configuration has asked for.
    fn explain(self, error: ldap3::LdapError) -> ldap3::LdapError {
        if self != TlsMode::StartTlsUnlessLoopback {
            return error;
        }
        let text = format!(
            "StartTLS failed: {error}. Name the server's CA in auth_ldap.ssl_options.cacertfile, or set \
             auth_ldap.use_starttls = false to send passwords in plain text"
        );
        io::Error::other(text).into()
    }
}

pub struct Tls {
    pub connector: TlsConnector,
    pub mode: TlsMode,
    /// What certificates must name, instead of each server's own name.
    pub server_name: Option<Host>,
}

pub struct Connection {
    ldap: Ldap,
    /// Owns the socket, and is aborted on drop.
    _driver: JoinSet<Result<(), ldap3::LdapError>>,
}

impl Connection {
    pub async fn open(host: &Host, port: u16, tls: Option<&Tls>) -> Result<Self, ldap3::LdapError> {
        #[allow(clippy::disallowed_methods, reason = "ldap3 takes only the system's sockets")]
        let socket = tokio::net::TcpStream::connect(format!("{host}:{port}")).await?;
        socket.set_nodelay(true)?;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
        let server = socket.peer_addr()?.ip();
        let tls = tls.filter(|tls| tls.mode.applies_to(server));
        let mut settings = LdapConnSettings::new().set_std_stream(StdStream::Tcp(socket.into_std()?));
        if let Some(tls) = tls {
            settings = settings.set_config(tls.connector.config()).set_starttls(tls.mode != TlsMode::Implicit);
        }
        // Given a socket, ldap3 uses the URL's host only to verify the certificate.
        let name = tls.and_then(|tls| tls.server_name.as_ref()).unwrap_or(host);
        let scheme = if tls.is_some_and(|tls| tls.mode == TlsMode::Implicit) { "ldaps" } else { "ldap" };
        let opened = LdapConnAsync::with_settings(settings, &format!("{scheme}://{name}")).await;
        let (connection, ldap) = opened.map_err(|error| match tls {
            Some(tls) => tls.mode.explain(error),
            None => error,
        })?;
        let mut driver = JoinSet::new();
        driver.spawn(connection.drive());
        Ok(Connection { ldap, _driver: driver })
    }

    pub fn is_closed(&mut self) -> bool {
        self.ldap.is_closed()
    }

    pub async fn bind(&mut self, identity: &Identity) -> LdapReply<()> {
        let result = served(match identity {
            Identity::Anonymous => self.ldap.simple_bind("", "").await?,
            Identity::Account(account) => self.ldap.simple_bind(&account.dn, &account.password).await?,
        })?;
        Ok(match (result.rc, identity) {
            // Treat a refused anonymous bind as a success, because the server may still serve anonymous searches. Even
            // a failed bind clears the connection's previous identity.
            (code::SUCCESS, _) | (code::INAPPROPRIATE_AUTHENTICATION, Identity::Anonymous) => Ok(()),
            (code, _) => Err(LdapError::Bind { dn: identity.dn().to_owned(), code, result: result.to_string() }),
        })
    }

    /// Follows aliases, but no referrals: credentials go to the configured servers only.
    pub async fn search(&mut self, search: &Search<'_>) -> LdapReply<Vec<Entry>> {
        let mut bytes = 0;
        let found = match self.request(search, None, &mut bytes).await? {
            Ok(found) => found,
            Err(error) => return Ok(Err(error)),
        };

        let mut entries = Vec::new();
        for (mut entry, mut rest) in found {
            while let Rest::From(first) = rest {
                let more = Search { base: &entry.dn, scope: Scope::Base, filter: Filter::Any, ..*search };
                let range = match self.request(&more, Some(first), &mut bytes).await? {
                    Ok(mut range) => range.pop(),
                    Err(error) => return Ok(Err(error)),
                };
                rest = range.map_or(Rest::Unknown, |(range, rest)| {
                    entry.values.extend(range.values);
                    rest
                });
            }
            if rest == Rest::Unknown {
                let attribute = search.attribute.unwrap_or_default().to_owned();
                return Ok(Err(LdapError::Incomplete { dn: entry.dn, attribute }));
            }
            entries.push(entry);
        }
        Ok(Ok(entries))
    }

    /// Sends one search, for the attribute's values from position `first` if that is given. `bytes` adds up the sizes
    /// of the results, which also bounds the number of ranges.
    async fn request(
        &mut self,
        search: &Search<'_>,
        first: Option<usize>,
        bytes: &mut usize,
    ) -> LdapReply<Vec<(Entry, Rest)>> {
        let attribute = search.attribute.unwrap_or(NO_ATTRIBUTES);
        let wanted = first.map_or_else(|| attribute.to_owned(), |first| format!("{attribute};range={first}-*"));
        let ldap = self.ldap.with_search_options(SearchOptions::new().deref(DerefAliases::Always));
        let mut stream = ldap.streaming_search(search.base, search.scope, &search.filter(), vec![wanted]).await?;
        let mut entries = Vec::new();
        while let Some(item) = stream.next().await? {
            if item.is_ref() || item.is_intermediate() {
                continue;
            }
            let SearchEntry { dn, attrs, .. } = SearchEntry::construct(item);
            let (values, rest) = take_values(attrs, attribute, first);
            *bytes += values.iter().chain([&dn]).map(|text| size_of::<String>() + text.len()).sum::<usize>();
            if *bytes > MAX_RESULT_BYTES {
                return Ok(Err(LdapError::TooLarge { base: search.base.to_owned() }));
            }
            entries.push((Entry { dn, values }, rest));
        }
        let result = served(stream.finish().await)?;
        Ok(match result.rc {
            code::SUCCESS => Ok(entries),
            code => Err(LdapError::Search { base: search.base.to_owned(), code, result: result.to_string() }),
        })
    }
}

fn served(result: LdapResult) -> Result<LdapResult, ldap3::LdapError> {
    if matches!(result.rc, code::BUSY | code::UNAVAILABLE) { Err(result.into()) } else { Ok(result) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_leaves_loopback_plain() {
        let servers = ["127.0.1.1", "::1", "::ffff:127.0.0.1", "192.0.2.1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let encrypts = |mode: TlsMode| servers.map(|server| mode.applies_to(server));
        assert_eq!(encrypts(TlsMode::StartTlsUnlessLoopback), [false, false, false, true]);
        assert_eq!([TlsMode::StartTls, TlsMode::Implicit].map(encrypts), [[true; 4]; 2]);
    }
}
