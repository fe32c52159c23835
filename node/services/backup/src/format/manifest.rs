//! The manifest: what a backup consists of.

use std::ops::Not;

use serde::{Deserialize, Serialize};
use warren_metastore::records::QueueKind;

use super::pages::Summary;

/// The format that this version writes and reads.
pub const FORMAT: u64 = 1;

pub const MANIFEST: &str = "manifest.json";
/// Written last, so that a backup without it is incomplete.
pub const CHECKSUM: &str = "manifest.crc32c";
pub const DEFINITIONS: &str = "definitions.json";
/// The records of the metadata that are no definitions: MQTT sessions and retained messages.
pub const RECORDS: &str = "records.pages";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u64,
    /// The backup's random id. It has 53 bits, so that any JSON parser reads it exactly.
    pub id: u64,
    pub warren_version: String,
    pub started: String,
    pub finished: String,
    /// What the backup is known to lack, besides skipped queues.
    pub warnings: Vec<String>,
    pub definitions_crc32c: u32,
    pub records: Summary,
    /// In the order in which they were copied.
    pub queues: Vec<QueueEntry>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct QueueEntry {
    pub vhost: String,
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// The exchange whose holding queue it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub holds_for: Option<String>,
    pub paused: bool,
    /// Whether the queue dead-letters or releases messages to other queues. Warren 0.3 does not report this.
    #[serde(default)]
    pub passes_on: bool,
    /// The queue is not durable. Like `is_origin`, this is used only while the backup runs, and is not written to the
    /// manifest. Warren 0.4 reports neither.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_transient: bool,
    /// No dead-letter or release route leads to this queue.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub is_origin: bool,
    /// The effective length limits, from the queue's arguments and policies. `None` in a backup of Warren 0.3.
    pub limits: Option<Limits>,
    /// The effective retention, from the queue's arguments and policies. `None` in a backup of Warren 0.3.
    pub retention: Option<Retention>,
    /// Why its messages are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    pub copied: String,
    pub messages: u64,
    /// The number in its file's name. A queue without pages has no file.
    pub number: usize,
    pub file: Summary,
}

/// A queue's length limits.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Limits {
    pub messages: Option<u64>,
    pub bytes: Option<u64>,
}

impl Limits {
    /// Whether both limits are at least as high as those of `other`.
    pub fn cover(self, other: Limits) -> bool {
        covers(self.messages, other.messages) && covers(self.bytes, other.bytes)
    }
}

/// When a queue removes messages that it has accepted: by its `message-ttl`, or by a stream's age and size.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Retention {
    pub age_ms: Option<u64>,
    pub bytes: Option<u64>,
}

impl Retention {
    /// Whether it keeps all that `other` keeps.
    pub fn covers(self, other: Retention) -> bool {
        covers(self.age_ms, other.age_ms) && covers(self.bytes, other.bytes)
    }
}

fn covers(own: Option<u64>, other: Option<u64>) -> bool {
    own.unwrap_or(u64::MAX) >= other.unwrap_or(u64::MAX)
}

impl QueueEntry {
    /// Whether this durable queue both receives messages from other queues and passes messages on. Without a lease, the
    /// backup could miss a message that moves through it.
    pub fn needs_lease(&self) -> bool {
        self.passes_on && !self.is_transient && !self.is_origin
    }

    /// The name of the queue's file. It is built from a number, so that neither a queue's name nor a crafted manifest
    /// can point outside the directory.
    pub fn file_name(&self) -> String {
        format!("queue-{:06}.pages", self.number)
    }

    pub fn is_stream(&self) -> bool {
        self.kind == QueueKind::Stream.name()
    }
}

/// The content of [`CHECKSUM`].
pub fn checksum(manifest: &[u8]) -> String {
    format!("{:08x}\n", crc32c::crc32c(manifest))
}
