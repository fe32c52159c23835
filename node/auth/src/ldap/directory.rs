//! The binds and searches that make up a login and a permission check.

use ldap3::Scope;

use super::connection::{Filter, Identity, Search};
use super::error::{LdapError, code};
use super::evaluation::Evaluation;
use super::pool::{Lease, Pool};
use super::query::{Parsed, Query};
use super::template::{Syntax, Template, Variables};
use crate::AuthError;

pub struct Directory {
    pub pool: Pool,
    pub user_dn: Template,
    pub user_bind: Template,
    pub lookup: Option<Lookup>,
    /// Who runs the queries, if not the user.
    pub other_bind: Option<Identity>,
    pub group_base: String,
    pub queries: Queries,
}

/// How to find a user's entry.
pub struct Lookup {
    pub base: String,
    pub attribute: String,
    /// Who searches before the user's bind. Otherwise the user does, after it.
    pub bind: Option<Identity>,
}

#[derive(Clone, Default)]
pub struct Queries {
    pub vhost: Parsed<Query>,
    pub resource: Parsed<Query>,
    pub topic: Parsed<Query>,
    pub tags: Parsed<Vec<(String, Query)>>,
}

/// What a login finds out.
pub struct Profile {
    pub dn: String,
    pub tags: Vec<String>,
}

impl Directory {
    /// Checks the password, if there is one, and runs the tag queries.
    pub async fn login(&self, variables: Variables, password: Option<&str>) -> Result<Profile, AuthError> {
        let mut dn = self.user_dn.fill(&variables, Syntax::Dn);
        let searcher = self.lookup.as_ref().and_then(|lookup| lookup.bind.as_ref());
        let mut lease = match (password, searcher) {
            (Some(password), Some(searcher)) => {
                let mut lease = self.pool.lease(searcher, variables.vhost()).await?;
                dn = self.look_up(&mut lease, dn).await?;
                lease.bind(&account(&dn, password)?).await.map_err(refusal)?;
                lease
            }
            (Some(password), None) => {
                let user = account(&self.user_bind.fill(&variables, Syntax::Dn), password)?;
                self.pool.lease(&user, variables.vhost()).await.map_err(refusal)?
            }
            (None, _) => self.pool.lease(&self.reader(&dn, None)?, variables.vhost()).await?,
        };
        if searcher.is_none() {
            dn = match self.look_up(&mut lease, dn).await {
                // A certificate or another backend has identified this user, who need not have an entry.
                Err(LdapError::NoSingleEntry { name, entries: 0 }) if password.is_none() => name,
                found => found?,
            };
        }
        if let (Some(other), Some(_)) = (&self.other_bind, password) {
            lease.bind(other).await?;
        }
        let variables = &variables.with("user_dn", dn.as_str());
        let tags = self.tags(Evaluation { lease, variables, user_dn: &dn, group_base: &self.group_base }).await?;
        Ok(Profile { dn, tags })
    }

    /// Who runs the queries about a user.
    pub fn reader(&self, dn: &str, password: Option<&str>) -> Result<Identity, AuthError> {
        match &self.other_bind {
            Some(other) => Ok(other.clone()),
            None => account(dn, password.ok_or(LdapError::NoPassword)?),
        }
    }

    /// Binds even for a query that searches nothing, so that a locked account loses its rights.
    pub async fn check(
        &self,
        reader: &Identity,
        user_dn: &str,
        query: &Query,
        variables: &Variables,
    ) -> Result<bool, LdapError> {
        let lease = self.pool.lease(reader, variables.vhost()).await?;
        Evaluation { lease, variables, user_dn, group_base: &self.group_base }.holds(query).await
    }

    /// The DN of the one entry with this name. Failing that, RabbitMQ takes the name for the DN, which admits accounts
    /// outside the base.
    async fn look_up(&self, lease: &mut Lease<'_>, name: String) -> Result<String, LdapError> {
        let Some(Lookup { base, attribute, .. }) = &self.lookup else { return Ok(name) };
        let search = Search { base, scope: Scope::Subtree, filter: Filter::Equal(attribute, &name), attribute: None };
        let entries = lease.search(search).await?;
        if entries.len() > 1 {
            tracing::warn!(?name, entries = entries.len(), "LDAP user lookup is ambiguous");
        }
        match &entries[..] {
            [only] => Ok(only.dn.clone()),
            _ => Err(LdapError::NoSingleEntry { name, entries: entries.len() }),
        }
    }

    async fn tags(&self, mut evaluation: Evaluation<'_>) -> Result<Vec<String>, LdapError> {
        let mut tags = Vec::new();
        for (tag, query) in &self.queries.tags.value {
            if !tags.contains(tag) && evaluation.holds(query).await? {
                tags.push(tag.clone());
            }
        }
        Ok(tags)
    }
}

fn account(dn: &str, password: &str) -> Result<Identity, AuthError> {
    Identity::account(dn, password).ok_or(AuthError::Credentials)
}

/// Only for the user's own bind. A service account's wrong password is the operator's to mend, and is reported so.
fn refusal(error: LdapError) -> AuthError {
    match error {
        LdapError::Bind { code: code::INVALID_CREDENTIALS | code::INVALID_DN_SYNTAX, .. } => AuthError::Credentials,
        error => error.into(),
    }
}
