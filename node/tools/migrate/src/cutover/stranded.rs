//! Names the queues whose messages wait in the target while their consumers are in the source.

use std::collections::{BTreeMap, BTreeSet};

use super::checks::by_name;
use super::federation::NAME;
use super::{Cutover, Step};
use crate::api::{Name, name_of, text};
use crate::error::Result;
use crate::transfer::show;

impl Cutover<'_, '_> {
    /// A line for each such queue, unless its link is returning the messages.
    pub(super) fn stranded(&self) -> Result<Vec<String>> {
        if !(Step::Consumers as usize..=Step::Cleanup as usize).contains(&self.state.done) {
            return Ok(Vec::new());
        }

        // Go by the saved options, since those that are given with `--status` do not reach the links.
        let saved = self.state.choices.clone().unwrap_or_default();
        let mut reasons: BTreeMap<Name, String> = BTreeMap::new();
        let consumers = self.source.api.list("consumers")?;
        let of_clients = consumers.iter().filter(|consumer| consumer["consumer_tag"] != NAME);
        let consumed: BTreeSet<Name> = of_clients.map(|found| self.counterpart(&name_of(&found["queue"]))).collect();
        for link in self.links()? {
            let queue = (text(&link, "vhost").to_owned(), text(&link, "queue").to_owned());
            let reason = match link["return_error"].as_str() {
                Some(error) => error.to_owned(),
                None if !consumed.contains(&queue) => continue,
                None if !saved.is_two_way => "move the consumers, or add --two-way".to_owned(),
                None if !self.is_two_way() => "move the consumers, or go back with --undo drain".to_owned(),
                None if link["status"] != "running" => format!("its link has the status {}", link["status"]),
                None => continue,
            };
            reasons.insert(queue, reason);
        }
        if reasons.is_empty() {
            return Ok(Vec::new());
        }

        let mut lines = Vec::new();
        for (name, queue) in by_name(&self.target.api)? {
            if let Some(reason) = reasons.get(&name).filter(|_| queue["consumers"] == 0)
                && let Some(count @ 1..) = queue["messages"].as_u64()
            {
                lines.push(format!(
                    "queue {} has {count} messages in the target, and consumers only in the source: {reason}",
                    show(&name)
                ));
            }
        }
        Ok(lines)
    }
}
