//! Brings a running Warren cluster in line with a source: `plan` decides what to write, `import` writes it, and
//! `follow` repeats that and also deletes.

mod follow;
mod import;
mod ledger;
mod plan;

use serde_json::Value;

pub use follow::Follower;
pub use import::{Placement, import};
pub use ledger::digest;
pub use plan::{OnConflict, Plan};

use crate::definitions::{Definitions, Kind, document};
use crate::error::Result;

/// A running Warren cluster.
pub trait Target {
    /// The cluster's definitions document.
    fn export(&mut self) -> Result<String, TargetError>;

    /// Imports a definitions document through the node `via`, or the usual one, and returns its warnings.
    /// Queues, exchanges and bindings that exist stay as they are; other objects are overwritten.
    fn import(&mut self, document: &str, via: Option<&str>) -> Result<Vec<String>, TargetError>;

    /// Deletes the object with these identifying fields, and its bindings or permissions. A missing object is no error.
    ///
    /// The caller sees only exports, so the implementation must refuse to delete a queue with messages or consumers,
    /// and an exchange or virtual host that an exclusive queue uses.
    fn delete(&mut self, kind: Kind, identity: &Value) -> Result<(), TargetError>;
}

/// Why a [`Target`] did not carry out a request.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// An object is at fault; requests for others may succeed.
    #[error("{0}")]
    Rejected(String),
    /// The cluster did not reply, or has no quorum.
    #[error("{0}")]
    Unavailable(String),
}

pub fn export(target: &mut dyn Target) -> Result<Definitions> {
    document::parse(target.export()?.as_bytes(), "the target")
}

/// Deletes an object. Returns the target's reason if it rejects that.
pub fn try_delete(target: &mut dyn Target, key: &crate::definitions::Key) -> Result<Option<String>> {
    match target.delete(key.kind, &key.fields()) {
        Ok(()) => Ok(None),
        Err(TargetError::Rejected(reason)) => Ok(Some(reason)),
        Err(error) => Err(error.into()),
    }
}
