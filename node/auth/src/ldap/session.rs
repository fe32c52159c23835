//! The permission checks of one login.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use warren_env::time::Instant;

use super::connection::Identity;
use super::directory::Queries;
use super::error::code;
use super::query::{Parsed, Query};
use super::template::Variables;
use super::{LdapBackend, LdapError};
use crate::cache::{self, Cache, Key};
use crate::{AuthError, Client, Question, blocking, permission_name};

/// Bytes of a name in a query. Servers hang up on large requests, which would pass for an outage.
const MAX_VALUE_BYTES: usize = 64 << 10;
/// How old a grant may be and still stand in for a check that finds no thread to wait on.
const OVERLOAD_GRACE: Duration = Duration::from_secs(300);

/// Checks that may wait for the directory: three quarters of the threads that all backends share.
static WAITING: Semaphore = Semaphore::const_new(192);

type Selector = fn(&Queries) -> &Parsed<Query>;

/// Asks the directory on behalf of one login.
pub struct LdapSession {
    backend: Arc<LdapBackend>,
    user: String,
    dn: String,
    reader: Identity,
    runtime: Handle,
    allowed: Mutex<Cache>,
    /// The same grants, for [`OVERLOAD_GRACE`].
    allowed_lately: Mutex<Cache>,
    /// Set once the server rejects the user's password. More binds with it could lock the account.
    rejected: OnceLock<LdapError>,
}

impl LdapSession {
    pub(super) fn new(backend: Arc<LdapBackend>, user: &str, dn: String, reader: Identity) -> Self {
        let allowed = Mutex::new(Cache::of_session());
        LdapSession {
            backend,
            user: user.to_owned(),
            dn,
            reader,
            runtime: Handle::current(),
            allowed,
            allowed_lately: Mutex::new(Cache::new(OVERLOAD_GRACE, cache::SESSION_CACHE_BYTES)),
            rejected: OnceLock::new(),
        }
    }

    /// Whether the query for it holds. Blocks the calling task, and no other, unless the answer is cached.
    pub fn allows(&self, client: &Client, vhost: &str, question: Question<'_>) -> bool {
        let (kind, select): (_, Selector) = match question {
            Question::Vhost => ("vhost", |queries| &queries.vhost),
            Question::Resource(..) => ("resource", |queries| &queries.resource),
            Question::Topic { .. } => ("topic", |queries| &queries.topic),
        };
        let query = select(&self.backend.directory.queries);
        if let Query::Constant(allowed) = query.value {
            return allowed;
        }
        let variables = self.variables(client, vhost, question);
        // Build the cache key from only the variables that the query reads. Otherwise every new routing key would cost
        // a round trip.
        let values: Vec<_> = query.needs.variables.iter().map(|name| variables.get(name)).collect();
        if values.iter().flatten().any(|value| value.len() > MAX_VALUE_BYTES) {
            return false;
        }
        let key = cache::key(kind, &format!("{:?}", (&self.dn, values)));
        if self.allowed.lock().get(&key, Instant::now()).is_some() {
            return true;
        }
        let cached = self.backend.cache.get(&key).map(|reply| reply == "allow");
        let answer = cached.map_or_else(|| self.ask(key, select, variables), Ok);
        let mut lately = self.allowed_lately.lock();
        if answer == Err(AuthError::Overloaded) && lately.get(&key, Instant::now()).is_some() {
            return true;
        }
        lately.remove(&key);
        let allowed = answer
            .inspect_err(|error| tracing::warn!(user = self.user, %error, "authorisation backend failed"))
            .unwrap_or(false);
        if self.backend.directory.pool.config.log {
            tracing::info!(user = ?self.user, ?vhost, ?question, allowed, "LDAP decision");
        }
        if allowed {
            lately.insert(key, "", Instant::now());
            self.allowed.lock().insert(key, "", Instant::now());
        }
        allowed
    }

    fn ask(&self, key: Key, select: Selector, variables: Variables) -> Result<bool, AuthError> {
        if let Some(error) = self.rejected.get() {
            return Err(error.clone().into());
        }
        let _permit = WAITING.try_acquire().map_err(|_| AuthError::Overloaded)?;
        let directory = Arc::clone(&self.backend.directory);
        let reader = self.reader.clone();
        let dn = self.dn.clone();
        let check = async move { directory.check(&reader, &dn, &select(&directory.queries).value, &variables).await };
        // Spawned, so that neither a panic of ldap3 nor the runtime's shutdown unwinds through the caller.
        let joined = blocking::wait(|| Ok(self.runtime.block_on(self.runtime.spawn(check))))?;
        let answer = joined.unwrap_or(Err(LdapError::Aborted));
        if let Err(error @ LdapError::Bind { code: code::INVALID_CREDENTIALS, .. }) = &answer
            && self.backend.directory.other_bind.is_none()
        {
            self.rejected.get_or_init(|| error.clone());
        }
        let allowed = answer?;
        self.backend.cache.insert(key, if allowed { "allow" } else { "deny" }, allowed);
        Ok(allowed)
    }

    fn variables(&self, client: &Client, vhost: &str, question: Question<'_>) -> Variables {
        let common = Variables::of_user(&self.user).with("user_dn", self.dn.as_str()).with("vhost", vhost);
        let client_id = client.client_id.as_deref();
        match question {
            Question::Vhost => common.with("client_id", client_id),
            Question::Resource(permission, resource) => common
                .with("resource", resource.kind())
                .with("name", resource.name())
                .with("permission", permission_name(permission))
                .with("client_id", client_id),
            Question::Topic { permission, exchange, key } => common
                .with("resource", "topic")
                .with("name", exchange)
                .with("permission", permission_name(permission))
                .with("routing_key", key)
                .with("variable_map.client_id", client_id),
        }
    }
}
