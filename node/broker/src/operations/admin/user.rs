//! Creating, changing and deleting users.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use warren_auth::{Batch, PasswordHash, Rounds};
use warren_cluster::events::Attributed;
use warren_cluster::feature_flags::Release;
use warren_cluster::metadata::WriteError;
use warren_metastore::records::{HashingAlgorithm, Stored, User};
use warren_metastore::tree::MetaError;

use super::AdminError;
use crate::operations::Actor;
use crate::operations::admin::Accounts;
use crate::operations::rules::{self, ATTEMPTS, Invalid};

/// The password to give a user.
#[derive(Clone, Copy)]
pub enum Password<'a> {
    /// Clear text, to be salted and hashed.
    Plain(&'a str),
    /// Salt and hash in base64. The length identifies the algorithm.
    Hashed(&'a str),
    /// The user cannot log in by password.
    None,
    /// An existing user keeps its password, and a new one has none.
    Unchanged,
}

/// Reads salt and hash in base64.
fn decode(hash: &str) -> Result<PasswordHash, Invalid> {
    let bytes = STANDARD.decode(hash).map_err(|_| Invalid::PasswordHash)?;
    Ok(PasswordHash { algorithm: HashingAlgorithm::of_hash(&bytes).ok_or(Invalid::PasswordHash)?, bytes, rounds: None })
}

/// `hash` is the [stored form](Accounts::stored_form) of `password`.
fn set_hash(user: &mut User, password: Password<'_>, hash: Option<&PasswordHash>) {
    match hash {
        // Keep the recorded rounds if the user is given the hash that it already has.
        Some(hash) if hash.bytes == user.password_hash && hash.algorithm == user.hashing_algorithm => {}
        Some(hash) => hash.give_to(user),
        None if matches!(password, Password::Unchanged) => {}
        None => {
            user.password_hash.clear();
            user.password_rounds = None;
        }
    }
}

impl Accounts {
    /// Hashes a password as `password_hashing_module` says. It may wait for a thread that hashes.
    #[warren_env::boxed]
    pub async fn hash_password(&self, password: &str) -> PasswordHash {
        self.hash_in(Batch::Single, password).await
    }

    pub(crate) async fn hash_in(&self, batch: Batch, password: &str) -> PasswordHash {
        let rounds = if self.flags.has(Release::V0_11) { Rounds::Current } else { Rounds::Former };
        self.passwords.hash(self.config.passwords.hashing, rounds, password.as_bytes(), batch).await
    }

    /// Validates a password, and returns what is to be stored of it.
    async fn stored_form(&self, password: Password<'_>) -> Result<Option<PasswordHash>, Invalid> {
        match password {
            Password::Plain(text) => {
                self.config.passwords.check(text)?;
                Ok(Some(self.hash_password(text).await))
            }
            Password::Hashed(text) => decode(text).map(Some),
            Password::None | Password::Unchanged => Ok(None),
        }
    }

    /// Looks up a user that must exist.
    pub fn existing_user(&self, name: &str) -> Result<Arc<Stored<User>>, AdminError> {
        self.metadata.user(name).ok_or_else(|| AdminError::NoSuchUser(name.to_owned()))
    }

    /// Looks up a user that must exist, and not be protected from the actor.
    pub fn user_to_change(&self, actor: &Actor, name: &str) -> Result<Arc<Stored<User>>, AdminError> {
        let user = self.existing_user(name)?;
        if actor.is_barred_from(&user) { Err(AdminError::UserProtected) } else { Ok(user) }
    }

    /// Creates a user without tags or permissions. Fails if the name is taken.
    #[warren_env::boxed]
    pub async fn add_user(&self, actor: &Actor, name: &str, password: Password<'_>) -> Result<(), AdminError> {
        actor.require_administrator()?;
        rules::name(name)?;
        let exists = || AdminError::UserExists(name.to_owned());
        if self.metadata.user(name).is_some() {
            return Err(exists());
        }

        let mut user = User { name: name.into(), ..User::default() };
        let hash = self.stored_form(password).await?;
        set_hash(&mut user, password, hash.as_ref());
        match self.metadata.write(user.create()).by(actor.name()).await {
            Ok(_) => tracing::info!(%actor, user = name, "user created"),
            Err(WriteError::Refused(MetaError::MismatchingNode { .. })) => return Err(exists()),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Creates or changes a user in one write, and returns whether it existed.
    #[warren_env::boxed]
    pub async fn put_user(
        &self,
        actor: &Actor,
        name: &str,
        password: Password<'_>,
        tags: &[String],
    ) -> Result<bool, AdminError> {
        actor.require_administrator()?;
        rules::name(name)?;
        rules::user_tags(tags)?;
        if self.metadata.user(name).is_some_and(|user| actor.is_barred_from(&user)) {
            return Err(AdminError::UserProtected);
        }

        let hash = self.stored_form(password).await?;
        let change = |user: &mut User| {
            user.tags = tags.to_vec();
            set_hash(user, password, hash.as_ref());
        };

        if self.metadata.user(name).is_none() {
            let mut user = User { name: name.into(), ..User::default() };
            change(&mut user);
            match self.metadata.write(user.create()).by(actor.name()).await {
                Ok(_) => {
                    tracing::info!(%actor, user = name, ?tags, "user created");
                    return Ok(false);
                }
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }

        // The user exists, or another request has just created it, so update it.
        self.update_user(actor, name, change).by(actor.name()).await?;
        tracing::info!(%actor, user = name, ?tags, "user updated");
        Ok(true)
    }

    /// Replaces or clears a user's password. Open connections stay open.
    #[warren_env::boxed]
    pub async fn set_password(&self, actor: &Actor, name: &str, password: Password<'_>) -> Result<(), AdminError> {
        actor.require_administrator()?;
        self.user_to_change(actor, name)?;
        let hash = self.stored_form(password).await?;
        self.update_user(actor, name, |user| set_hash(user, password, hash.as_ref())).by(actor.name()).await?;
        tracing::info!(%actor, user = name, "password changed");
        Ok(())
    }

    /// Replaces a user's tags.
    #[warren_env::boxed]
    pub async fn set_user_tags(&self, actor: &Actor, name: &str, tags: &[String]) -> Result<(), AdminError> {
        actor.require_administrator()?;
        rules::user_tags(tags)?;
        self.update_user(actor, name, |user| user.tags = tags.to_vec()).by(actor.name()).await?;
        tracing::info!(%actor, user = name, ?tags, "user tags set");
        Ok(())
    }

    /// Deletes a user and its permissions. The caller closes its connections.
    #[warren_env::boxed]
    pub async fn delete_user(&self, actor: &Actor, name: &str) -> Result<(), AdminError> {
        actor.require_administrator()?;
        self.user_to_change(actor, name)?;
        self.metadata.write(User::delete(name)).by(actor.name()).await?;
        tracing::info!(%actor, user = name, "user deleted");
        Ok(())
    }

    async fn update_user(&self, actor: &Actor, name: &str, change: impl Fn(&mut User)) -> Result<(), AdminError> {
        for _ in 0..ATTEMPTS {
            let stored = self.user_to_change(actor, name)?;
            let mut user = stored.record.clone();
            change(&mut user);
            match self.metadata.write(user.update(stored.mod_revision)).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) => {}
                Err(WriteError::Refused(MetaError::NodeNotFound { .. })) => {
                    return Err(AdminError::NoSuchUser(name.to_owned()));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(AdminError::Contended(name.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_says_by_its_length_how_it_was_made() {
        for algorithm in [HashingAlgorithm::Sha256, HashingAlgorithm::Sha512, HashingAlgorithm::Md5] {
            let mut user = User::default();
            decode(&STANDARD.encode(PasswordHash::compute(algorithm, b"secret").bytes)).unwrap().give_to(&mut user);
            assert!(user.verify(b"secret") && !user.verify(b"other"), "{algorithm:?}");
        }
        assert_eq!(decode(&STANDARD.encode([7; 48])).unwrap().algorithm, HashingAlgorithm::PBKDF2_SHA256);
        for wrong in ["", "secret", "c2VjcmV0"] {
            assert_eq!(decode(wrong).err(), Some(Invalid::PasswordHash), "{wrong}");
        }
    }
}
