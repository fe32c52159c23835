//! Imports users and their permissions.

use std::collections::BTreeSet;
use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use warren_auth::{Batch, PBKDF2_ROUNDS, PasswordHash};
use warren_cluster::feature_flags::Release;
use warren_metastore::records::{self, HashingAlgorithm, Unknown};

use super::{Prepared, Rejection, Run, is_nothing, name};
use crate::definitions::document::{self, tags};
use crate::operations::admin::AdminError;
use crate::operations::policy::limits;
use crate::operations::rules;

/// What follows from the password that a document gives for a user in clear text.
pub(super) struct ClearText {
    /// What is to be stored. `None` if there is no such password, or the document's hash wins over it.
    hash: Result<Option<PasswordHash>, rules::Invalid>,
    /// Whether the user is protected from the actor, and has this password already.
    opens_protected_user: bool,
}

impl Run<'_> {
    /// Hashes the users' passwords on all cores, and counts each user as progress.
    pub(super) async fn clear_texts(&self, users: &[document::User]) -> Vec<ClearText> {
        let (done, _) = self.count.get();
        let mut texts = Vec::with_capacity(users.len());
        // Twice the cores, so that a thread which finishes finds the next password waiting.
        let mut hashing = stream::iter(0..users.len())
            .map(|at| self.clear_text(&users[at]))
            .buffered(2 * warren_env::blocking::cores());
        while let Some(text) = hashing.next().await {
            if matches!(text.hash, Ok(Some(_))) {
                self.count.advance_to(done + texts.len() + 1);
            }
            texts.push(text);
        }
        texts
    }

    async fn clear_text(&self, of: &document::User) -> ClearText {
        let Some(text) = of.password.as_deref().filter(|text| !text.is_empty()) else {
            return ClearText { hash: Ok(None), opens_protected_user: false };
        };
        let accounts = self.target.accounts;
        let protected = self.target.metadata.user(&of.name).filter(|known| self.actor.is_barred_from(known));
        let opens_protected_user = match protected {
            Some(known) => accounts.passwords.verify(&known.record, text.as_bytes(), || "imports".to_owned()).await,
            None => false,
        };

        let hash = if given_hash(of).is_some() { Ok(None) } else { self.hash(text).await.map(Some) };
        ClearText { hash, opens_protected_user }
    }

    async fn hash(&self, password: &str) -> Result<PasswordHash, rules::Invalid> {
        self.target.config.passwords.check(password)?;
        Ok(match self.target.node {
            Some(_) => self.target.accounts.hash_in(Batch::Import, password).await,
            // A rehearsal's users are thrown away, so a slow hash would only double the time of the import.
            None => PasswordHash::compute(HashingAlgorithm::Sha256, password.as_bytes()),
        })
    }

    /// The rounds of the PBKDF2 hash that a document gives, if the document or the user's record names them.
    fn rounds_of(&self, of: &document::User, hash: &[u8]) -> Option<NonZeroU32> {
        if of.warren_password_rounds == Some(PBKDF2_ROUNDS.get()) && self.target.flags.has(Release::V0_11) {
            return Some(PBKDF2_ROUNDS);
        }
        self.target.metadata.user(&of.name).filter(|known| known.password_hash == hash)?.password_rounds
    }

    pub(super) fn user(&self, of: &document::User, text: &ClearText) -> Prepared {
        name(&of.name)?;
        let mut user =
            records::User { name: of.name.as_str().into(), tags: tags(&of.tags)?, ..records::User::default() };
        rules::user_tags(&user.tags)?;

        match (given_hash(of), text.hash.clone()?) {
            (Some(hash), _) => {
                let hash = STANDARD.decode(hash.trim()).map_err(Rejection::PasswordHash)?;
                let algorithm = match &of.hashing_algorithm {
                    Some(name) => HashingAlgorithm::from_name(name)
                        .ok_or_else(|| Rejection::HashingAlgorithm { name: name.to_owned() })?,
                    None => HashingAlgorithm::of_hash(&hash).unwrap_or(HashingAlgorithm::Sha256),
                };
                // A template may still name SHA-256 beside a hash that `hash_password` has made with its default.
                let is_pbkdf2 = HashingAlgorithm::of_hash(&hash) == Some(HashingAlgorithm::PBKDF2_SHA256);
                user.hashing_algorithm = if is_pbkdf2 { HashingAlgorithm::PBKDF2_SHA256 } else { algorithm };
                user.password_rounds = self.rounds_of(of, &hash).filter(|_| is_pbkdf2);
                user.password_hash = hash;
            }
            (None, Some(hash)) => hash.give_to(&mut user),
            // A document that does not mention the password keeps the user's current one.
            (None, None) => {
                if let Some(known) = self.target.metadata.user(&of.name).filter(|_| of.password.is_none()) {
                    PasswordHash::of(&known).give_to(&mut user);
                }
            }
        }

        // Accept a protected user if the document leaves it unchanged, so that the cluster's own export can be
        // imported.
        if let Some(known) = self.target.metadata.user(&of.name)
            && self.actor.is_barred_from(&known)
        {
            if !restates(of, text, &user, &known) {
                return Err(AdminError::UserProtected.into());
            }
            // The actor may not change the hash, not even back to what it was before a rehash.
            PasswordHash::of(&known).give_to(&mut user);
        }
        if let Some(why) = login_obstacle(&user) {
            self.notice(format!("user '{}' cannot log in with a password: {why}", of.name));
        }

        if of.limits.is_null() {
            // A document without limits keeps the user's current ones.
            if let Some(known) = self.target.metadata.user(&of.name) {
                user.max_connections = known.max_connections;
                user.max_channels = known.max_channels;
            }
        } else if !is_nothing(&of.limits) {
            let limits =
                limits("limits", &of.limits, &["max-connections", "max-channels"]).map_err(Rejection::Setting)?;
            let limit = |key: &str| limits.get(key).and_then(Value::as_i64);
            user.max_connections = limit("max-connections");
            user.max_channels = limit("max-channels");
        }

        let bytes = user.name.len() + user.password_hash.len() + 100;
        Ok(Some((user.set(), bytes)))
    }

    pub(super) fn permission(&self, of: &document::Permission) -> Prepared {
        expressions(&[&of.configure, &of.write, &of.read])?;
        let permission = records::Permission {
            configure: of.configure.clone(),
            write: of.write.clone(),
            read: of.read.clone(),
            ..records::Permission::full(&of.user, &of.vhost)
        };
        Ok(Some((
            permission.set(),
            3 * of.user.len() + 3 * of.vhost.len() + of.configure.len() + of.write.len() + of.read.len(),
        )))
    }

    pub(super) fn topic_permission(&self, of: &document::TopicPermission) -> Prepared {
        name(&of.user)?;
        let permission = records::TopicPermission {
            user: of.user.as_str().into(),
            vhost: of.vhost.as_str().into(),
            exchange: of.exchange.as_str().into(),
            write: of.write.clone(),
            read: of.read.clone(),
            unknown: Unknown::default(),
        };
        expressions(&[&of.write, &of.read])?;
        Ok(Some((permission.set(), 3 * of.user.len() + 3 * of.vhost.len() + of.write.len() + of.read.len())))
    }
}

/// A hash wins over a password, unless it is empty.
fn given_hash(of: &document::User) -> Option<&str> {
    of.password_hash.as_deref().filter(|hash| !hash.is_empty() || of.password.is_none())
}

/// Whether `new`, which was made from `of`, has the tags and the password of `known`, as in an export of this cluster.
fn restates(of: &document::User, text: &ClearText, new: &records::User, known: &records::User) -> bool {
    let same_hash = (&new.password_hash, new.hashing_algorithm) == (&known.password_hash, known.hashing_algorithm)
        || known.is_rehash_of(new);
    let opens_new = |password: &String| given_hash(of).is_none() || new.verify(password.as_bytes());
    let same_text = text.opens_protected_user && of.password.as_ref().is_some_and(opens_new);
    (same_hash || same_text) && BTreeSet::from_iter(&new.tags) == BTreeSet::from_iter(&known.tags)
}

fn login_obstacle(user: &records::User) -> Option<String> {
    match user.password_hash.len() {
        0 => Some("it has neither password nor password_hash".to_owned()),
        _ if records::User::is_hash(user.hashing_algorithm, &user.password_hash) => None,
        bytes => {
            Some(format!("its password_hash has {bytes} bytes, which is wrong for {}", user.hashing_algorithm.name()))
        }
    }
}

fn expressions(all: &[&str]) -> Result<(), Rejection> {
    Ok(rules::patterns(all)?)
}
