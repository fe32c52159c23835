//! The ordered list of backends.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use crate::http::HttpBackend;
use crate::ldap::LdapBackend;
use crate::oauth2::OAuth2;
use crate::{AuthError, Client, HttpSession, LdapSession, Token};

/// The internal database, which belongs to the broker.
pub trait UserDatabase: Sync {
    /// Looks a user up, and checks the password if there is one.
    fn tags<'a>(&'a self, name: &'a str, password: Option<&'a [u8]>) -> TagLookup<'a>;
}

/// Resolves to a user's tags, or to `None` if the user is unknown or the password is wrong.
pub type TagLookup<'a> = Pin<Box<dyn Future<Output = Option<Vec<String>>> + Send + 'a>>;

type InternalUsers<'a> = &'a dyn UserDatabase;

#[derive(Clone)]
pub(crate) enum Backend {
    Internal,
    OAuth2(Arc<OAuth2>),
    Http(Arc<HttpBackend>),
    Ldap(Arc<LdapBackend>),
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Backend::Internal => f.write_str("internal"),
            Backend::OAuth2(backend) => fmt::Debug::fmt(backend, f),
            Backend::Http(_) => f.write_str("http"),
            Backend::Ldap(_) => f.write_str("ldap"),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub authn: Backend,
    /// `None` if `authn` also authorises.
    pub authz: Option<Backend>,
}

/// The backends of a node. By default, the internal database alone.
#[derive(Clone, Debug)]
pub struct Chain(pub(crate) Vec<Entry>);

impl Default for Chain {
    fn default() -> Self {
        Chain(vec![Entry { authn: Backend::Internal, authz: None }])
    }
}

/// Who decides what a user may do.
#[derive(Clone)]
pub enum Authority {
    /// The permissions in the metadata.
    Internal,
    /// The scopes of [`Login::token`].
    Scopes,
    /// An HTTP server.
    Http(Arc<HttpSession>),
    /// An LDAP directory.
    Ldap(Arc<LdapSession>),
    /// Nobody: everything is allowed. No backend returns this.
    Unrestricted,
}

/// A user whom a backend has admitted.
pub struct Login {
    /// The name; a token's own, whatever the client claimed.
    pub name: String,
    /// The tags from both backends of the entry.
    pub tags: Vec<String>,
    /// The token that authenticated the user.
    pub token: Option<Token>,
    /// Who authorises.
    pub authority: Authority,
    /// Whether the login depends on a user in the internal database.
    pub has_record: bool,
}

impl Chain {
    /// Returns the first entry's login that succeeds, or every entry's reason. `password` is `None` for a client whose
    /// certificate was verified.
    #[warren_env::boxed]
    pub async fn login(
        &self,
        name: &str,
        password: Option<&[u8]>,
        client: &Client,
        users: InternalUsers<'_>,
    ) -> Result<Login, Vec<AuthError>> {
        let mut reasons = Vec::new();
        for entry in &self.0 {
            let login = match (entry.authn.login(name, password, client, users).await, &entry.authz) {
                (Ok(login), Some(authz)) => authz.authorise(login, password, client, users).await,
                (login, _) => login,
            };
            match login {
                Ok(login) => return Ok(login),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(reasons)
    }

    /// Whether the internal database checks passwords.
    pub fn has_internal_passwords(&self) -> bool {
        self.0.iter().any(|entry| matches!(entry.authn, Backend::Internal))
    }

    /// Forgets the replies that the `cache` backend holds. Open connections keep their own.
    pub fn clear_cache(&self) {
        for backend in self.backends() {
            match backend {
                Backend::Http(backend) => backend.clear_cache(),
                Backend::Ldap(backend) => backend.clear_cache(),
                Backend::Internal | Backend::OAuth2(_) => {}
            }
        }
    }

    /// Has the root provider of the `oauth2` backend trust a key, in PEM format or a JWK, until the node stops. It
    /// replaces a key with that id. Returns whether the chain uses that provider.
    pub fn add_signing_key(&self, id: &str, key: &[u8]) -> Result<bool, crate::SettingError> {
        let mut added = false;
        for backend in self.backends() {
            if let Backend::OAuth2(backend) = backend {
                added |= backend.add_signing_key(id, key)?;
            }
        }
        Ok(added)
    }

    fn backends(&self) -> impl Iterator<Item = &Backend> {
        self.0.iter().flat_map(|entry| std::iter::once(&entry.authn).chain(&entry.authz))
    }
}

impl Backend {
    async fn login(
        &self,
        name: &str,
        password: Option<&[u8]>,
        client: &Client,
        users: InternalUsers<'_>,
    ) -> Result<Login, AuthError> {
        let (tags, token, authority) = match self {
            Backend::Internal => {
                (users.tags(name, password).await.ok_or(AuthError::Credentials)?, None, Authority::Internal)
            }
            Backend::OAuth2(backend) => {
                let token = backend.login(password.unwrap_or_default(), client).await?;
                (token.tags().to_vec(), Some(token), Authority::Scopes)
            }
            Backend::Http(backend) => {
                let tags = backend.login(name, password, client).await?;
                let session = HttpSession::new(Arc::clone(backend), name, &tags);
                (tags, None, Authority::Http(Arc::new(session)))
            }
            Backend::Ldap(backend) => {
                let (tags, session) = backend.login(name, password, client).await?;
                (tags, None, Authority::Ldap(Arc::new(session)))
            }
        };
        let name = token.as_ref().map_or(name, Token::user).to_owned();
        Ok(Login { name, tags, token, authority, has_record: matches!(self, Backend::Internal) })
    }

    /// Takes over a user whom another backend has authenticated.
    async fn authorise(
        &self,
        mut login: Login,
        password: Option<&[u8]>,
        client: &Client,
        users: InternalUsers<'_>,
    ) -> Result<Login, AuthError> {
        // Pass the password on only to LDAP, which checks it again, as in RabbitMQ. Never send a token there.
        let password = password.filter(|_| matches!(self, Backend::Ldap(_)) && login.token.is_none());
        let own = self.login(&login.name, password, client, users).await?;
        login.tags.retain(|tag| !own.tags.contains(tag));
        login.tags.extend(own.tags);
        Ok(Login { authority: own.authority, has_record: login.has_record || own.has_record, ..login })
    }
}
