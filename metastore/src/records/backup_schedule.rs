//! The state of the cluster's scheduled backups. Times are by the median wall clock, in ms since 1970.

use prost::Message;
use warren_proto::ids::Reference;

use super::layout;
use super::stored::{self, Invalid, Record, Stored, Unknown};
use crate::machine::Write;
use crate::tree::{Comparison, Condition, Op, Payload, Tree};

/// Which node makes a backup now, and how the last ones ended.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// When the first run began.
    #[prost(uint64, tag = "1")]
    pub since_ms: u64,
    /// The run that a node has claimed.
    #[prost(message, optional, tag = "2")]
    pub running: Option<BackupRun>,
    /// The latest run that has ended.
    #[prost(message, optional, tag = "3")]
    pub last: Option<BackupRun>,
    /// The latest run without an error.
    #[prost(message, optional, tag = "4")]
    pub last_clean: Option<BackupRun>,
}

/// One attempt at a scheduled backup.
#[derive(Clone, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct BackupRun {
    /// The backup's directory or `s3://` address. No two runs have the same.
    #[prost(string, tag = "1")]
    pub address: String,
    /// The name of the node that runs it.
    #[prost(string, tag = "2")]
    pub node: String,
    /// When it was claimed.
    #[prost(uint64, tag = "3")]
    pub started_ms: u64,
    /// When its claim was last renewed, or when it ended.
    #[prost(uint64, tag = "4")]
    pub updated_ms: u64,
    /// Whether an earlier run of the same interval has failed.
    #[prost(bool, tag = "5")]
    pub is_retry: bool,
    /// Why it failed, or what its backup may lack.
    #[prost(string, optional, tag = "6")]
    pub error: Option<String>,
    /// Why old backups could not be deleted after it.
    #[prost(string, optional, tag = "7")]
    pub prune_error: Option<String>,
}

impl Record for BackupSchedule {
    const KIND: u16 = 36;
    const WHAT: &'static str = "backup schedule";

    fn encode(&self) -> Payload {
        stored::encode::<Self>(self, &Unknown::default())
    }

    fn decode(payload: &Payload) -> Result<Self, Invalid> {
        Ok(stored::decode::<Self, Self>(payload, 4)?.0)
    }
}

impl BackupSchedule {
    /// Reads it. There is none before the first run.
    pub fn get(tree: &Tree) -> Result<Option<Stored<Self>>, Invalid> {
        stored::get(tree, &layout::backup_schedule())
    }

    /// Sets it. Fails unless it was last changed at `revision`, or with `None` is absent.
    pub fn replace(&self, revision: Option<Reference>) -> Write {
        let path = layout::backup_schedule();
        let condition = revision.map_or(Condition::NodeExists(false), |at| Condition::ModRevision(Comparison::Eq, at));
        Op::Put { path, condition, payload: Some(Record::encode(self)), keep_while: None }.into()
    }
}
