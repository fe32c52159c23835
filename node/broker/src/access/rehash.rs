//! Brings a PBKDF2 hash with unknown rounds to the current ones, when a login has supplied its password.
//!
//! The login does not wait for this. A rehash that fails or is left out is tried again at a later login.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use warren_cluster::feature_flags::Release;
use warren_cluster::metadata::WriteError;
use warren_metastore::records::{Standby, Stored, User};
use warren_metastore::tree::MetaError;

use crate::operations::admin::Accounts;
use crate::operations::rules::ATTEMPTS;

/// The most rehashes that wait. Each one keeps a password in memory.
const MAX_PENDING: usize = 16_384;
/// How long a user's logins begin no rehash after one has failed. A client that connects for each message would
/// otherwise keep a core busy while the metadata has no majority.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The rehashes of a node.
pub(crate) struct Rehashes {
    accounts: Arc<Accounts>,
    /// The names of the users whose rehash is under way, or has just failed.
    pending: Arc<Mutex<HashSet<Arc<str>>>>,
}

impl Rehashes {
    pub fn new(accounts: Arc<Accounts>) -> Self {
        Rehashes { accounts, pending: Arc::default() }
    }

    /// Begins a rehash in the background if the user needs one. `password` must have been verified against `user`.
    pub fn begin(&self, user: &Arc<Stored<User>>, password: &[u8]) {
        let Accounts { metadata, flags, .. } = &*self.accounts;
        // A node of 0.10 could not verify the new hash, and a standby's copy of a user has to equal the primary's.
        if !user.has_unknown_rounds()
            || !flags.has(Release::V0_11)
            || Standby::forbids(metadata.projections().peek().tree(), &user.set())
        {
            return;
        }

        let mut pending = self.pending.lock();
        if pending.len() >= MAX_PENDING || !pending.insert(Arc::clone(&user.name)) {
            return;
        }
        drop(pending);

        let accounts = Arc::clone(&self.accounts);
        let pending = Arc::clone(&self.pending);
        let user = Arc::clone(user);
        let password = password.to_vec();
        tokio::spawn(async move {
            if let Err(error) = rehash(&accounts, &user, password).await {
                tracing::debug!(user = &*user.name, %error, "failed to store a rehashed password");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            pending.lock().remove(&user.name);
        });
    }
}

/// Replaces the hash of `verified`, unless the user has got another password or has been deleted meanwhile.
async fn rehash(accounts: &Accounts, verified: &User, password: Vec<u8>) -> Result<(), WriteError> {
    let hash = accounts.passwords.rehash(verified, &password).await;
    drop(password);

    let metadata = &accounts.metadata;
    let is_unchanged =
        |user: &Arc<Stored<User>>| user.has_unknown_rounds() && user.password_hash == verified.password_hash;
    for _ in 0..ATTEMPTS {
        let Some(stored) = metadata.user(&verified.name).filter(is_unchanged) else { break };
        let mut user = stored.record.clone();
        hash.give_to(&mut user);

        // The revision makes the write fail after any change that this node has not applied yet.
        let update = user.update(stored.mod_revision);
        if Standby::forbids(metadata.projections().peek().tree(), &update) {
            break;
        }
        match metadata.write(update).await {
            Ok(_) | Err(WriteError::Refused(MetaError::NodeNotFound { .. })) => break,
            Err(WriteError::Refused(MetaError::MismatchingNode { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
