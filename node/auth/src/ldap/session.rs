//! The permission checks of one login.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_metastore::projections::{Access, has_wildcard};

use super::connection::Identity;
use super::directory::Queries;
use super::error::code;
use super::query::{Parsed, Query};
use super::template::Variables;
use super::{LdapBackend, LdapError};
use crate::cache::{self, Cache, Key};
use crate::decision::Request;
use crate::{AuthError, Client, Decision, Inquiry, Question, permission_name};

/// Bytes of a name in a query. Servers hang up on large requests, which would pass for an outage.
const MAX_VALUE_BYTES: usize = 64 << 10;

type Selector = fn(&Queries) -> &Parsed<Query>;

/// Asks the directory on behalf of one login.
pub struct LdapSession {
    backend: Arc<LdapBackend>,
    user: String,
    dn: String,
    reader: Identity,
    allowed: Mutex<Cache>,
    /// Set once the server rejects the user's password. More binds with it could lock the account.
    rejected: OnceLock<LdapError>,
}

impl LdapSession {
    pub(super) fn new(backend: Arc<LdapBackend>, user: &str, dn: String, reader: Identity) -> Self {
        let allowed = Mutex::new(Cache::of_session());
        LdapSession { backend, user: user.to_owned(), dn, reader, allowed, rejected: OnceLock::new() }
    }

    /// Answers from the caches if possible, and otherwise returns the inquiry to send to the directory.
    pub fn decide(self: &Arc<Self>, client: &Client, vhost: &str, question: Question<'_>) -> Decision {
        let (kind, select): (_, Selector) = match question {
            Question::Vhost => ("vhost", |queries| &queries.vhost),
            Question::Resource(..) => ("resource", |queries| &queries.resource),
            Question::Topic { .. } => ("topic", |queries| &queries.topic),
        };
        let query = select(&self.backend.directory.queries);
        if let Query::Constant(allowed) = query.value {
            return Decision::Known(allowed);
        }
        let variables = self.variables(client, vhost, question);
        // Build the cache key from only the variables that the query reads. Otherwise every new routing key would cost
        // a round trip.
        let values: Vec<_> = query.needs.variables.iter().map(|name| variables.get(name)).collect();
        if values.iter().flatten().any(|value| value.len() > MAX_VALUE_BYTES) {
            return Decision::Known(false);
        }
        if matches!(question, Question::Topic { permission: Access::Read, .. }) && uses_wildcard(query, &variables) {
            return Decision::Known(false);
        }
        let key = cache::key(kind, &format!("{:?}", (&self.dn, values)));
        if self.allowed.lock().get(&key, Instant::now()).is_some() {
            return Decision::Known(true);
        }

        let logged_as = self.backend.directory.pool.config.log.then(|| format!("{question:?}"));
        let check = Check { session: Arc::clone(self), select, variables, logged_as, key };
        match self.backend.cache.get(&key) {
            Some(reply) => Decision::Known(check.conclude(reply == "allow")),
            None => Decision::Open(Inquiry(Request::Ldap(Box::new(check)))),
        }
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

/// Whether a query uses a name with a wildcard. A template takes the name literally, but the binding key that matches
/// the name would cover the topics of other names too.
fn uses_wildcard(query: &Parsed<Query>, variables: &Variables) -> bool {
    let names = query.needs.variables.iter().filter(|name| *name != "routing_key");
    names.filter_map(|name| variables.get(name)).any(has_wildcard)
}

/// A permission check that the directory has to answer.
pub struct Check {
    session: Arc<LdapSession>,
    select: Selector,
    variables: Variables,
    /// The question, if `auth_ldap.log` is on.
    logged_as: Option<String>,
    pub key: Key,
}

impl Check {
    /// `None` if the directory gave no answer.
    pub async fn ask(self) -> Option<bool> {
        // Spawned, so that a panic of ldap3 does not unwind through the caller.
        let asking = tokio::spawn(async move {
            let answer = self.evaluate().await;
            let user = &self.session.user;
            let answer = answer.inspect_err(|error| tracing::warn!(user, %error, "authorisation backend failed"));
            answer.ok().map(|allowed| self.conclude(allowed))
        });
        asking.await.ok().flatten()
    }

    /// As [`ask`](Self::ask), but a rejected password is a refusal: a deleted or locked account shows in no other way.
    pub async fn renew(self) -> Option<bool> {
        let session = Arc::clone(&self.session);
        self.ask().await.or_else(|| session.rejected.get().map(|_| false))
    }

    async fn evaluate(&self) -> Result<bool, AuthError> {
        let LdapSession { backend, dn, reader, rejected, .. } = &*self.session;
        if let Some(error) = rejected.get() {
            return Err(error.clone().into());
        }

        let directory = &backend.directory;
        let answer = directory.check(reader, dn, &(self.select)(&directory.queries).value, &self.variables).await;
        if let Err(error @ LdapError::Bind { code: code::INVALID_CREDENTIALS, .. }) = &answer
            && directory.other_bind.is_none()
        {
            rejected.get_or_init(|| error.clone());
        }

        let allowed = answer?;
        backend.cache.insert(self.key, if allowed { "allow" } else { "deny" }, allowed);
        Ok(allowed)
    }

    /// Logs the decision, caches it if it is a grant, and returns it.
    fn conclude(&self, allowed: bool) -> bool {
        if let Some(question) = &self.logged_as {
            let vhost = self.variables.vhost();
            tracing::info!(user = ?self.session.user, ?vhost, %question, allowed, "LDAP decision");
        }
        if allowed {
            self.session.allowed.lock().insert(self.key, "", Instant::now());
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ldap::query;

    #[test]
    fn a_wildcard_counts_only_in_a_name_that_the_query_uses() {
        let query = query::parse(r#"{match, "${routing_key}", "^devices.${variable_map.client_id}."}"#).unwrap();
        for (client_id, expected) in [("*", true), ("a.#", true), ("a", false)] {
            let variables = Variables::of_user("#").with("routing_key", "#").with("variable_map.client_id", client_id);
            assert_eq!(uses_wildcard(&query, &variables), expected, "{client_id}");
        }
    }
}
