//! The `ldap` backend: a bind checks the password, and queries decide tags and permissions.
//!
//! [`LdapBackend`] and [`LdapSession`] answer from their caches, or else ask the [`Directory`], which evaluates a
//! [query] on a connection from the [pool].

mod connection;
mod directory;
mod error;
mod evaluation;
mod pool;
pub(crate) mod query;
mod ranges;
mod session;
mod settings;
pub(crate) mod template;

use std::sync::Arc;

use directory::{Directory, Profile};
pub use error::LdapError;
pub use query::QueryError;
pub use session::{Check, LdapSession};
pub use settings::LdapSettings;
use template::Variables;

use crate::cache::{self, Key, NodeCache};
use crate::{AuthError, Client};

/// Bytes of a name, and of a password. Servers hang up on large requests, which would pass for an outage.
const MAX_CREDENTIAL_BYTES: usize = 4096;

pub struct LdapBackend {
    directory: Arc<Directory>,
    cache: NodeCache,
}

impl LdapBackend {
    /// Returns the user's tags and session. Without a password, the user was authenticated in another way.
    pub async fn login(
        self: &Arc<Self>,
        name: &str,
        password: Option<&[u8]>,
        client: &Client,
    ) -> Result<(Vec<String>, LdapSession), AuthError> {
        let password = password.map(str::from_utf8).transpose().map_err(|_| AuthError::Credentials)?;
        if password.into_iter().chain([name]).any(|part| part.is_empty() || part.len() > MAX_CREDENTIAL_BYTES) {
            return Err(AuthError::Credentials);
        }
        let vhost = client.vhost.as_deref().filter(|vhost| vhost.len() <= MAX_CREDENTIAL_BYTES);
        let key = cache::key("login", &format!("{:?}", (name, password, vhost)));
        let Profile { dn, tags } = match self.cache.get(&key) {
            Some(reply) => decode(&reply).ok_or(AuthError::Credentials)?,
            None => self.ask(key, Variables::of_user(name).with("vhost", vhost), password).await?,
        };
        if self.directory.pool.config.log {
            tracing::info!(user = ?name, ?dn, ?tags, "LDAP login");
        }
        let reader = self.directory.reader(&dn, password)?;
        Ok((tags, LdapSession::new(Arc::clone(self), name, dn, reader)))
    }

    /// Forgets the answers that connections share.
    pub fn clear_cache(&self) {
        self.cache.clear();
    }

    async fn ask(&self, key: Key, variables: Variables, password: Option<&str>) -> Result<Profile, AuthError> {
        let permit = self.directory.pool.admit_login(variables.vhost()).await?;
        let directory = Arc::clone(&self.directory);
        let password = password.map(str::to_owned);
        // Run the login in its own task, so that an unresponsive server is detected even if every client gives up
        // first. The task also contains the panics of ldap3 on malformed replies.
        let login = tokio::spawn(async move {
            let _permit = permit;
            directory.login(variables, password.as_deref()).await
        });
        let result = login.await.map_err(|_| LdapError::Aborted)?;
        match &result {
            Ok(profile) => self.cache.insert(key, &encode(profile), true),
            Err(AuthError::Credentials | AuthError::Ldap(LdapError::NoSingleEntry { .. })) => {
                self.cache.insert(key, "deny", false)
            }
            Err(_) => {}
        }
        result
    }
}

fn encode(profile: &Profile) -> String {
    serde_json::json!([profile.dn, profile.tags]).to_string()
}

fn decode(reply: &str) -> Option<Profile> {
    serde_json::from_str(reply).ok().map(|(dn, tags)| Profile { dn, tags })
}
