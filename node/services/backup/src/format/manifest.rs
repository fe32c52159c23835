//! The manifest: what a backup consists of.

use std::ops::Not;

use serde::{Deserialize, Serialize};
use warren_metastore::records::QueueKind;

use super::pages::Summary;

/// The format with one file for each queue. It lacks the waiting results of atomic commits, and is only read.
pub const FORMAT_FILES: u64 = 1;
/// The format with one object for each page.
pub const FORMAT_OBJECTS: u64 = 2;

/// Holds the [`Run`]. It is written first and deleted last. Of the backups in format 1, only scheduled ones have it.
pub const RUN: &str = "run.json";
/// Holds the [`Verdict`] of a scheduled backup.
pub const VERIFIED: &str = "verified.json";
pub const MANIFEST: &str = "manifest.json";
/// Written last, so that a backup without it is incomplete.
pub const CHECKSUM: &str = "manifest.crc32c";
pub const DEFINITIONS: &str = "definitions.json";
/// The records of the metadata that are no definitions: MQTT sessions and retained messages.
pub const RECORDS: &str = "records.pages";

/// Who writes a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Run {
    /// The backup's id.
    pub id: u64,
    pub started: String,
    pub schedule: Option<Scheduled>,
}

/// What entitles a cluster to prune a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    /// The cluster's `internal_cluster_id`.
    pub cluster: String,
    /// The name that the schedule gave the backup. An operator's copy under another name is not pruned.
    pub name: String,
}

/// Says that a backup was read again, and found intact.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Verdict {
    pub warnings: usize,
}

/// The pages of one queue, or of the records.
#[derive(Debug, Clone)]
pub struct PageFile {
    pub name: String,
    /// The number of earlier copies that were interrupted. Always 0 in format 1.
    pub attempt: u64,
    pub summary: Summary,
}

impl PageFile {
    /// Empties the file for another attempt. Its objects get new names, since a bucket may forbid replacing them.
    pub fn discard(&mut self) {
        if self.summary.pages > 0 {
            self.attempt += 1;
        }
        self.summary = Summary::default();
    }

    /// The name of a page's object in format 2.
    pub fn object_name(&self, page: u64) -> String {
        format!("{}.{}.{page:08}", self.name, self.attempt)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u64,
    /// The backup's random id. It has 53 bits, so that any JSON parser reads it exactly.
    pub id: u64,
    pub warren_version: String,
    /// The `internal_cluster_id` of the cluster that was backed up. Backups before 0.11 lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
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
    /// Whether the queue dead-letters or releases messages to other queues. A backup of Warren 0.3 lacks this.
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
    /// What a stream's retention removed before it was copied.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<String>,
    pub copied: String,
    pub messages: u64,
    /// How many of the `messages` are results of atomic commits that still waited for this queue. They come last.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub results: u64,
    /// The number in its file's name. A queue without pages has no file.
    pub number: usize,
    pub file: Summary,
    /// Which attempt at copying it was completed, from 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub attempt: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Manifest {
    pub fn record_pages(&self) -> PageFile {
        PageFile { name: RECORDS.to_owned(), attempt: 0, summary: self.records }
    }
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

    /// The queue's file. Its name is built from a number, so that neither a queue's name nor a crafted manifest
    /// can point outside the directory.
    pub fn pages(&self) -> PageFile {
        PageFile { name: format!("queue-{:06}.pages", self.number), attempt: self.attempt, summary: self.file }
    }

    pub fn is_stream(&self) -> bool {
        self.kind == QueueKind::Stream.name()
    }
}

/// Whether a file or object of this name holds pages, in either format.
pub fn has_pages(name: &str) -> bool {
    let is_numeric = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    name.split_once(".pages").is_some_and(|(stem, numbers)| {
        (stem == "records" || stem.strip_prefix("queue-").is_some_and(is_numeric)) && is_numeric(numbers)
    })
}

/// The content of [`CHECKSUM`].
pub fn checksum(manifest: &[u8]) -> String {
    format!("{:08x}\n", crc32c::crc32c(manifest))
}
