//! Reads from the target's history which of its queues were deleted between two looks.
//!
//! A mark shows that for a queue which the last look has seen. But clients declare others, and those get links too.

use std::collections::BTreeSet;

use super::Cutover;
use crate::api::{Name, name_of, path, text};
use crate::error::Result;

/// The most entries that the API gives at once.
const PAGE: usize = 1000;
const EPOCH: &str = "1970-01-01T00:00:00Z";

#[derive(Default)]
pub(super) struct Deletions {
    queues: BTreeSet<Name>,
    /// There were too many, or a node did not answer.
    is_incomplete: bool,
}

impl Deletions {
    pub fn may_include(&self, queue: &Name) -> bool {
        self.is_incomplete || self.queues.contains(queue)
    }
}

impl Cutover<'_, '_> {
    /// Those since the last call. Times are the target's own, so this machine's clock does not matter.
    pub(super) fn read_deletions(&mut self) -> Result<Deletions> {
        let since = self.state.last_deletion.clone().unwrap_or_else(|| EPOCH.to_owned());
        let query = format!("history?event=queue.deleted&limit={PAGE}&since={}", path(&[&since]));
        // Warren 0.3 has no history.
        let reply = self.target.api.find(&query)?.unwrap_or_default();
        let items = reply["items"].as_array().map_or(&[][..], Vec::as_slice);

        let is_missing = reply["missing_nodes"].as_array().is_some_and(|nodes| !nodes.is_empty());
        let queues = items.iter().filter(|item| item["time"] != since).map(name_of).collect();
        self.state.last_deletion = Some(items.first().map_or(since, |newest| text(newest, "time").to_owned()));
        Ok(Deletions { queues, is_incomplete: is_missing || items.len() >= PAGE })
    }
}
