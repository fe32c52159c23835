//! Checks that each federated queue of the target has its source's dead-letter route, and lets no message expire
//! sooner. The drain makes the same checks for the messages that it moves.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::checks::by_name;
use super::{Cutover, Step};
use crate::error::Result;
use crate::transfer::{self, Queue, Transfer, least, pause, show};

impl Cutover<'_, '_> {
    /// Describes each target queue that could lose the messages from its link. Problems that the operator has already
    /// accepted are left out.
    pub(super) fn unsafe_links(&mut self) -> Result<Vec<String>> {
        let mut lines = self.check_links()?;
        if !lines.is_empty() {
            // Check again after a pause, because RabbitMQ takes seconds to show a queue's new policy.
            pause(self.stop, self.options.pace.settle)?;
            lines = self.check_links()?;
        }

        if self.options.accept.iter().any(|step| *step <= Step::Federation) {
            lines.iter().for_each(|line| self.console.print(&format!("  {line}")));
            self.state.accepted_links.append(&mut lines);
            self.save()?;
        }
        Ok(Vec::from_iter(lines))
    }

    fn check_links(&mut self) -> Result<BTreeSet<String>> {
        let targets = by_name(&self.target.api)?;
        let options = transfer::Options {
            is_cutover: true,
            compares_lifetimes: true,
            ..self.transfer(self.state.vhosts.clone())
        };
        let mut transfer = Transfer::new(&self.source.api, &options, self.stop, self.console);
        transfer.target_api = Some(self.target.api.clone());

        // Cache the findings by settings: thousands of queues share a few settings, and checking a route takes several
        // requests.
        let mut findings: BTreeMap<String, Option<String>> = BTreeMap::new();
        let mut lines = BTreeSet::new();
        for (name, source) in by_name(&self.source.api)? {
            let queue = Queue::read(&source);
            let Some(target) = targets.get(&options.target_of(&name)).filter(|_| !queue.is_holding) else { continue };
            let key = json!([name.0, settings(&source), settings(target)]).to_string();
            let problem =
                findings.entry(key).or_insert_with(|| transfer.link_problem(&name, &queue, &mut self.target.amqp));
            lines.extend(problem.iter().map(|problem| format!("queue {}: {problem}", show(&name))));
            if let Some(limit) = lower_limit(&source, target).filter(|_| self.choices.is_two_way) {
                let queue = show(&name);
                lines.insert(format!(
                    "queue {queue}: its {limit} is lower in the source, which could drop returned messages"
                ));
            }
        }
        self.target.amqp.disconnect();
        Ok(&lines - &self.state.accepted_links)
    }
}

/// A limit that is lower in the source. A link cannot read the source's limits, and goes by those of its own queue.
fn lower_limit(source: &Value, target: &Value) -> Option<&'static str> {
    let limit = |queue: &Value, key: &str| least(queue, key).unwrap_or(u64::MAX);
    ["max-length", "max-length-bytes", "message-ttl"].into_iter().find(|key| limit(source, key) < limit(target, key))
}

fn settings(queue: &Value) -> [&Value; 3] {
    [&queue["type"], &queue["arguments"], &queue["effective_policy_definition"]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lower_limit_of_the_source_endangers_returned_messages() {
        let limited = json!({"effective_policy_definition": {"max-length": 5}});
        assert_eq!(lower_limit(&limited, &json!({})), Some("max-length"));
        assert_eq!(lower_limit(&limited, &json!({"arguments": {"x-max-length": 5}})), None);
        assert_eq!(lower_limit(&json!({}), &limited), None);
    }
}
