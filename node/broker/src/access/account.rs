//! Lets long-running work, such as an import, notice that its user has been deleted or demoted.

use serde::{Deserialize, Serialize};
use warren_auth::Authority;
use warren_cluster::metadata::Metadata;

use super::Principal;

/// The internal user and the tags on which a login depends. Any node can check that they still exist.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UserAccount {
    name: String,
    tags: Vec<String>,
}

/// The user is deleted, or has lost a tag.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("user '{0}' was deleted or has lost a tag")]
pub struct AccountRevoked(String);

impl UserAccount {
    /// `None` for a user whom only another backend knows.
    pub fn of(user: &Principal, metadata: &Metadata) -> Option<Self> {
        let is_authority = matches!(user.authority, Authority::Internal);
        let tags = user.tags.iter().filter(|tag| is_authority && user.has_current_tag(metadata, tag));
        user.has_record.then(|| UserAccount { name: user.name.to_string(), tags: tags.cloned().collect() })
    }

    /// Fails once the work has to end.
    pub fn check(&self, metadata: &Metadata) -> Result<(), AccountRevoked> {
        let stands = metadata.user(&self.name).is_some_and(|user| self.tags.iter().all(|tag| user.has_tag(tag)));
        if stands { Ok(()) } else { Err(AccountRevoked(self.name.clone())) }
    }
}
