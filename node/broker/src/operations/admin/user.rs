//! Creating, changing and deleting users.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use warren_cluster::events::Attributed;
use warren_cluster::metadata::WriteError;
use warren_metastore::records::{HashingAlgorithm, Stored, User};
use warren_metastore::tree::MetaError;

use super::AdminError;
use crate::PasswordPolicy;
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
}

impl Password<'_> {
    fn apply(self, user: &mut User, policy: &PasswordPolicy) -> Result<(), Invalid> {
        match self {
            Password::Plain(text) => policy.set(user, text)?,
            Password::Hashed(hash) => {
                user.password_hash = STANDARD.decode(hash).map_err(|_| Invalid::PasswordHash)?;
                user.hashing_algorithm = HashingAlgorithm::of_hash(&user.password_hash).ok_or(Invalid::PasswordHash)?;
            }
            Password::None => user.password_hash.clear(),
        }
        Ok(())
    }
}

impl Accounts {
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
        password.apply(&mut user, &self.config.passwords)?;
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
        let change = |user: &mut User| {
            user.tags = tags.to_vec();
            password.apply(user, &self.config.passwords)
        };

        if self.metadata.user(name).is_none() {
            let mut user = User { name: name.into(), ..User::default() };
            change(&mut user)?;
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
        self.update_user(actor, name, |user| password.apply(user, &self.config.passwords)).by(actor.name()).await?;
        tracing::info!(%actor, user = name, "password changed");
        Ok(())
    }

    /// Replaces a user's tags.
    #[warren_env::boxed]
    pub async fn set_user_tags(&self, actor: &Actor, name: &str, tags: &[String]) -> Result<(), AdminError> {
        actor.require_administrator()?;
        rules::user_tags(tags)?;
        self.update_user(actor, name, |user| {
            user.tags = tags.to_vec();
            Ok(())
        })
        .by(actor.name())
        .await?;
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

    async fn update_user(
        &self,
        actor: &Actor,
        name: &str,
        change: impl Fn(&mut User) -> Result<(), Invalid>,
    ) -> Result<(), AdminError> {
        for _ in 0..ATTEMPTS {
            let stored = self.user_to_change(actor, name)?;
            let mut user = stored.record.clone();
            change(&mut user)?;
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
            let mut hashed = User::default();
            hashed.set_password_with(algorithm, b"secret", [7; 4]);
            let mut user = User::default();
            Password::Hashed(&STANDARD.encode(&hashed.password_hash))
                .apply(&mut user, &PasswordPolicy::default())
                .unwrap();
            assert!(user.verify(b"secret") && !user.verify(b"other"), "{algorithm:?}");
        }
        for wrong in ["", "secret", "c2VjcmV0"] {
            assert_eq!(
                Password::Hashed(wrong).apply(&mut User::default(), &PasswordPolicy::default()),
                Err(Invalid::PasswordHash),
                "{wrong}"
            );
        }
    }
}
