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
    pub queues: BTreeSet<Name>,
    /// A node did not answer. The next call then begins where this one did.
    pub is_incomplete: bool,
}

impl Cutover<'_, '_> {
    /// Those since the last call; the first only finds where to begin. Times are the target's own, so this machine's
    /// clock does not matter.
    pub(super) fn read_deletions(&mut self) -> Result<Deletions> {
        let is_first = self.state.last_deletion.is_none();
        let since = self.state.last_deletion.get_or_insert_with(|| EPOCH.to_owned()).clone();
        let mut deletions = Deletions::default();
        let mut newest = None;
        let mut until = String::new();
        loop {
            let query = format!("history?event=queue.deleted&limit={PAGE}&since={}{until}", path(&[&since]));
            // Warren 0.3 has no history.
            let reply = self.target.api.find(&query)?.unwrap_or_default();
            let items = reply["items"].as_array().map_or(&[][..], Vec::as_slice);
            newest = newest.or(items.first().map(|item| text(item, "time").to_owned()));
            if is_first {
                break;
            }

            deletions.is_incomplete |= reply["missing_nodes"].as_array().is_some_and(|nodes| !nodes.is_empty());
            deletions.queues.extend(items.iter().filter(|item| item["time"] != since).map(name_of));
            let Some(oldest) = items.get(PAGE - 1) else { break };
            until = format!("&until={}", path(&[text(oldest, "time")]));
        }

        if newest.is_some() && !deletions.is_incomplete {
            self.state.last_deletion = newest;
        }
        Ok(deletions)
    }
}
