//! Checks the passwords of internal users.

use warren_auth::{Passwords, TagLookup, UserDatabase};
use warren_metastore::records::{HashingAlgorithm, User};

use super::Access;

impl UserDatabase for Access {
    fn tags<'a>(&'a self, name: &'a str, password: Option<&'a [u8]>) -> TagLookup<'a> {
        Box::pin(async move {
            loop {
                let Some(password) = password else { return self.metadata.user(name).map(|user| user.tags.clone()) };
                let checked = self.metadata.user(name)?;
                let is_right = self.has_password(&checked.record, password).await;

                // The check may have waited, so the user may have been deleted or changed meanwhile.
                let user = self.metadata.user(name)?;
                if user.password_hash == checked.password_hash {
                    if is_right {
                        self.rehashes.begin(&user, password);
                    }
                    return is_right.then(|| user.tags.clone());
                }
            }
        })
    }
}

impl Access {
    /// Whether this is the password of an internal user. It may wait for a thread that hashes.
    pub async fn has_password(&self, user: &User, password: &[u8]) -> bool {
        self.passwords.verify(user, password, || self.line_of(user)).await
    }

    /// Makes a failed login take as long as the check of a password that this node has hashed, so that timing does not
    /// reveal which users exist. It runs only once all backends have refused: the users of a later backend would
    /// otherwise cost a hash each.
    pub(super) async fn check_decoy(&self, name: &str, password: &[u8]) {
        let is_slow =
            |user: &User| user.hashing_algorithm == HashingAlgorithm::PBKDF2_SHA256 && !user.password_hash.is_empty();
        let user = self.metadata.user(name);
        if user.as_ref().is_some_and(|user| is_slow(&user.record)) {
            return;
        }

        // No user has the empty name, which comes with the tokens for a later backend.
        if self.config.passwords.hashing == HashingAlgorithm::PBKDF2_SHA256 && !name.is_empty() {
            self.has_password(&Passwords::decoy(name), password).await;
        } else if user.is_none() {
            std::hint::black_box(self.decoy_user.verify(password));
        }
    }

    /// The line in which a user's logins wait for their hash. Most protocols name the virtual host only after the
    /// login, so the permissions decide. A fleet then delays neither other virtual hosts nor the operators.
    fn line_of(&self, user: &User) -> String {
        if !user.tags.is_empty() {
            return "users with tags".to_owned();
        }
        let view = self.metadata.projections().load();
        let permitted = view.vhosts().find(|vhost| view.permission(&vhost.name, &user.name).is_some());
        permitted.map(|vhost| format!("vhost {}", vhost.name)).unwrap_or_default()
    }
}
