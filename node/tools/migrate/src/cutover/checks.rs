//! The check of each step, which returns one line for every problem that keeps the step from completing.

use std::collections::BTreeMap;

use serde_json::Value;

use super::federation::NAME;
use super::{Cutover, Step};
use crate::amqp::CONNECTION_NAME;
use crate::api::{Api, Name, SHOVEL, UPSTREAM, name_of, path, text};
use crate::definitions::diff;
use crate::error::Result;
use crate::report::Report;
use crate::sync;
use crate::transfer::{Delayed, Skip, depth, show};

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
            Step::Consumers => self.consumers()?,
            Step::Publishers => self.publishers()?,
            Step::Drain => self.left_in_source()?,
            Step::Verify => {
                self.look()?;
                [self.left_in_source()?, self.unchecked_links()].concat()
            }
            Step::Cleanup => self.links()?.iter().map(link).collect(),
        })
    }

    pub(super) fn missing_definitions(&mut self) -> Result<Vec<String>> {
        let wanted = self.definitions(&mut Report::default())?;
        let found = sync::export(self.node)?;
        Ok(diff::unmatched(&wanted, &found).filter(|line| line.starts_with('+')).collect())
    }

    /// Describes the messages and definitions that have not reached the target, one line each.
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

    fn consumers(&self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for consumer in self.source.api.list("consumers")?.iter().filter(|consumer| consumer["consumer_tag"] != NAME) {
            // RabbitMQ can go on listing a consumer of a deleted queue, without its channel.
            let queue = name_of(&consumer["queue"]);
            let has_channel = !consumer["channel_details"]["name"].is_null();
            if has_channel || self.source.api.find(&path(&["queues", &queue.0, &queue.1]))?.is_some() {
                lines.push(format!("queue {} has the consumer {}", show(&queue), consumer["consumer_tag"]));
            }
        }
        Ok(lines)
    }

    /// Lists the source's possible publishers: all client connections, shovels and upstreams.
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
        // Check delayed exchanges before queues, so that a message that falls due in between is not missed.
        let delayed = self.held_in_exchanges()?;
        let mut left = self.source.api.queues_with_outboxes()?;
        left.retain(|queue| Skip::of(queue).is_none() && depth(queue) != Some(0));
        let line = |queue: &Value| {
            let not_due = Delayed::of(queue).map(|delayed| format!(", including {delayed}")).unwrap_or_default();
            format!("queue {} has {} messages in the source{not_due}", show(&name_of(queue)), queue["messages"])
        };
        Ok(left.iter().map(line).chain(delayed).collect())
    }
}
