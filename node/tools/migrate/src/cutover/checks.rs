//! What stands in the way of each step's completion, a line each.

use std::collections::BTreeMap;

use serde_json::Value;

use super::federation::NAME;
use super::plan::Count;
use super::{Cutover, Step};
use crate::amqp::CONNECTION_NAME;
use crate::api::{Api, Name, SHOVEL, UPSTREAM, name_of, text};
use crate::definitions::diff;
use crate::error::Result;
use crate::report::Report;
use crate::sync;
use crate::transfer::{Skip, depth, describe_removals, setting, show};

pub fn by_name(api: &Api) -> Result<BTreeMap<Name, Value>> {
    let queues = api.queues()?.into_iter().filter(|queue| Skip::of(queue).is_none());
    Ok(queues.map(|queue| (name_of(&queue), queue)).collect())
}

/// Whether a listed connection is neither this command's nor a link's.
pub fn is_client(connection: &Value) -> bool {
    let name = text(&connection["client_properties"], "connection_name");
    !name.contains(NAME) && name != CONNECTION_NAME
}

impl Cutover<'_, '_> {
    pub(super) fn check(&mut self, step: Step) -> Result<Vec<String>> {
        let link = |link: &Value| {
            let queue = show(&(text(link, "vhost").into(), text(link, "queue").into()));
            format!("the link of queue {queue} has the status {} {}", link["status"], text(link, "error"))
        };
        Ok(match step {
            Step::Definitions => self.missing_definitions()?,
            Step::Federation => self.links()?.iter().filter(|link| link["status"] != "running").map(link).collect(),
            Step::Consumers => {
                let clients =
                    self.source.api.list("consumers")?.into_iter().filter(|consumer| consumer["consumer_tag"] != NAME);
                clients
                    .map(|consumer| {
                        format!(
                            "queue {} has the consumer {}",
                            show(&name_of(&consumer["queue"])),
                            consumer["consumer_tag"]
                        )
                    })
                    .collect()
            }
            Step::Publishers => self.publishers()?,
            Step::Drain => self.left_in_source()?,
            Step::Verify => [self.left_in_source()?, self.shortfalls()?].concat(),
            Step::Cleanup => self.links()?.iter().map(link).collect(),
        })
    }

    pub(super) fn missing_definitions(&mut self) -> Result<Vec<String>> {
        let wanted = self.definitions(&mut Report::default())?;
        let found = sync::export(self.node)?;
        Ok(diff::unmatched(&wanted, &found).filter(|line| line.starts_with('+')).collect())
    }

    /// All that the target does not have.
    pub(super) fn remains(&mut self) -> Result<Vec<String>> {
        let mut lines = self.left_in_source()?;
        for queue in self.source.api.queues()?.iter().filter(|queue| Skip::of(queue) == Some(Skip::Exclusive)) {
            lines.push(format!("the exclusive queue {} has {} messages", show(&name_of(queue)), queue["messages"]));
        }
        lines.extend(self.missing_definitions()?.iter().map(|line| format!("the target lacks the{}", &line[1..])));
        let accepted = self.state.accepted.values().flatten().filter(|line| !lines.contains(line));
        lines.extend(accepted.cloned().collect::<Vec<_>>());
        lines.extend(self.state.losses.iter().map(|loss| loss.line.clone()));
        lines.extend(self.unlisted_retained()?);
        Ok(lines)
    }

    /// Any connection may publish, and so may shovels and links.
    fn publishers(&self) -> Result<Vec<String>> {
        let clients = self.source.api.list("connections")?.into_iter().filter(is_client);
        let parameters = self
            .source
            .api
            .list("parameters")?
            .into_iter()
            .filter(|item| matches!(text(item, "component"), SHOVEL | UPSTREAM));
        Ok(clients
            .map(|client| format!("user {} has the connection {}", client["user"], client["name"]))
            .chain(
                parameters
                    .map(|item| format!("the source has the {} {}", text(&item, "component"), show(&name_of(&item)))),
            )
            .collect())
    }

    fn left_in_source(&self) -> Result<Vec<String>> {
        let mut left = self.source.api.queues_with_outboxes()?;
        left.retain(|queue| Skip::of(queue).is_none() && depth(queue) != Some(0));
        let line =
            |queue: &Value| format!("queue {} has {} messages in the source", show(&name_of(queue)), queue["messages"]);
        Ok(left.iter().map(line).collect())
    }

    /// The depth of a source queue's counterpart, and how many messages were published to it.
    pub(super) fn at_target(&self, queues: &BTreeMap<Name, Value>, name: &Name) -> (u64, u64) {
        let queue = queues.get(&self.counterpart(name)).unwrap_or(&Value::Null);
        (depth(queue).unwrap_or(0), queue["message_stats"]["publish"].as_u64().unwrap_or(0))
    }

    /// Each drained queue, with the messages that its counterpart has got from it and is not known to have lost.
    fn arrivals(&self) -> Result<Vec<(&Count, u64)>> {
        let targets = by_name(&self.target.api)?;
        let links = self.forwarded()?;
        let accounts: BTreeMap<_, _> = self.state.drained.iter().map(|account| (&account.source, account)).collect();
        let arrived = |count: &Count| {
            // Consumers lower the depth, and a node's restart the counter.
            let (depth, published) = self.at_target(&targets, &count.queue);
            let received =
                depth.saturating_sub(count.target_depth).max(published.saturating_sub(count.target_published));
            // Warren 0.3 has begun this drain.
            let Some(account) = accounts.get(&count.queue) else { return received };

            // Clients raise both, so they stand only for what a killed run could not count.
            let counted = account.moved + count.brought(links.get(&account.target));
            received.clamp(counted, counted + account.uncounted).saturating_sub(account.unverified)
        };
        Ok(self.state.counts.iter().flatten().map(|count| (count, arrived(count))).collect())
    }

    /// What became of the messages that were ready in the source when the drain began.
    pub(super) fn balance(&self) -> Result<String> {
        let sources = by_name(&self.source.api)?;
        let [mut found, mut arrived, mut left, mut expired] = [0_u64; 4];
        for (count, received) in self.arrivals()? {
            let source = sources.get(&count.queue).unwrap_or(&Value::Null);
            let short = count.ready.saturating_sub(received);
            let stays = depth(source).unwrap_or(0).min(short);
            found += count.ready;
            arrived += count.ready - short;
            left += stays;
            expired += setting(source, "message-ttl").map_or(0, |_| short - stays);
        }

        let missing = found - arrived - left - expired;
        let removals =
            describe_removals(self.state.drained.iter().map(|account| account.removed).chain([self.state.removed]));
        Ok(format!(
            "Balance: found {found}, arrived {arrived}, left behind {left}, removed {expired} by message-ttl, \
             missing {missing}{removals}"
        ))
    }

    /// For each drained queue, whether at least its messages arrived, and a line with the counts.
    pub(super) fn compare(&self) -> Result<Vec<(bool, String)>> {
        let sources = by_name(&self.source.api)?;
        let compare = |(count, arrived): (&Count, u64)| {
            let line =
                format!("queue {}: the source had {}, the target received {arrived}", show(&count.queue), count.ready);
            match sources.get(&count.queue) {
                _ if arrived >= count.ready => (true, line),
                Some(queue) if setting(queue, "message-ttl").is_some() => {
                    (true, format!("{line}; the others are taken to have expired under its message-ttl"))
                }
                // No broker's API tells a purge from the expiry of single messages.
                Some(queue) if setting(queue, "dead-letter-exchange").is_some() => {
                    (false, format!("{line}; the others were removed, or dead-lettered in the source"))
                }
                Some(_) => (false, line),
                None => (false, format!("{line}; the source's queue has disappeared")),
            }
        };
        Ok(self.arrivals()?.into_iter().map(compare).collect())
    }

    fn shortfalls(&self) -> Result<Vec<String>> {
        Ok(self.compare()?.into_iter().filter_map(|(complete, line)| (!complete).then_some(line)).collect())
    }
}
