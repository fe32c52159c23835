//! A job as operators see it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::error::Skip;
use crate::spec::Spec;

/// Reasons name queues, of which dead letters may come from any number.
const MAX_SKIP_REASONS: usize = 16;

/// Whether and how a job has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It has not.
    Running,
    /// It has reached its count, or seen all messages. It may have skipped some.
    Completed,
    /// Somebody stopped it.
    Cancelled,
    /// See [`Job::error`].
    Failed,
}

/// A job and its progress.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Job {
    /// Unique in the cluster.
    pub id: String,
    /// The virtual host.
    pub vhost: String,
    /// The queue that it takes messages from.
    pub queue: String,
    /// Where it runs.
    pub node: String,
    /// Who started it.
    pub user: String,
    /// What it does.
    #[serde(flatten)]
    pub spec: Spec,
    /// Whether and how it has ended.
    pub state: State,
    /// It waits for a memory or disk alarm to end.
    pub blocked: bool,
    /// Why it failed.
    pub error: Option<String>,
    /// Wall clock ms.
    pub started_at: u64,
    /// Wall clock ms.
    pub finished_at: Option<u64>,
    /// Messages that waited in the queue at the start.
    pub total: u64,
    /// Messages that it has looked at.
    pub scanned: u64,
    /// Messages that it has moved or deleted, or would have in a dry run.
    pub processed: u64,
    /// Those that had left the queue when their copies were confirmed, so that a consumer may have got them too.
    pub possible_duplicates: u64,
    /// Messages that it selected and could not take.
    pub skipped: u64,
    /// The same by reason.
    pub skip_reasons: BTreeMap<String, u64>,
    /// Messages that consumers held at its end. It is set only if the job looked for an id and took nothing, since the
    /// message may then be among those.
    pub messages_unacknowledged: Option<u64>,
}

impl Job {
    pub(crate) fn skip(&mut self, reason: &Skip) {
        let has_room =
            |reason: &String| self.skip_reasons.len() < MAX_SKIP_REASONS || self.skip_reasons.contains_key(reason);
        let reason = Some(reason.to_string()).filter(has_room).unwrap_or_else(|| "other reasons".to_owned());
        *self.skip_reasons.entry(reason).or_default() += 1;
        self.skipped += 1;
    }
}
