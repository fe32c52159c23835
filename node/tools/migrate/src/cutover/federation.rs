//! Federates the target's queues from the source, without touching the operator's policies.
//!
//! The upstream itself asks for all queues. Warren 0.3 needs [policies](super::legacy) for that.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::Cutover;
use crate::api::{UPSTREAM, path};
use crate::error::Result;
use crate::transfer::has_exact_puts;

/// The upstream's name, its links' consumer tag, and the prefix of the policies' names.
pub const NAME: &str = "warren-cutover";
const ALL_QUEUES: &str = "all-queues";

impl Cutover<'_, '_> {
    pub(super) fn federate(&mut self) -> Result<()> {
        self.state.federated.extend(self.state.vhosts.values().cloned());
        self.save()?;
        // Find out whether one upstream can federate all queues without a policy. That came in `warren_0.4.0` together
        // with exact puts (publishes that keep a message's delivery count and due time), so probe for those. Ignore
        // errors: the preflight has reported the virtual hosts that the user cannot access.
        let mut answers = self.state.vhosts.values().map(|vhost| self.target.amqp.with(vhost, has_exact_puts));
        let needs_no_policy = answers.find_map(Result::ok).unwrap_or(false);
        self.target.amqp.disconnect();

        let api = &self.target.api;
        for (old, new) in &self.state.vhosts {
            let resource = path(&["parameters", UPSTREAM, new, NAME]);
            let mut upstream = json!({"uri": self.source.amqp.uri_of(old), "consumer-tag": NAME, "move": true});
            // An existing upstream keeps its mode. Changing it would restart its links, and the source would delete the
            // auto-delete queues that they consume from.
            let existing = api.find(&resource)?.map(|parameter| parameter["value"].clone());
            if existing.as_ref().map_or(needs_no_policy, |value| value[ALL_QUEUES] == true) {
                upstream[ALL_QUEUES] = json!(true);
            } else {
                self.update_twins(new)?;
            }
            if existing.as_ref() != Some(&upstream) {
                api.set(&resource, &upstream)?;
            }
        }
        Ok(())
    }

    pub(super) fn unfederate(&self) -> Result<()> {
        let vhosts: BTreeSet<&String> = self.state.vhosts.values().chain(&self.state.federated).collect();
        for vhost in vhosts {
            self.target.api.delete(&path(&["parameters", UPSTREAM, vhost, NAME]))?;
            self.delete_twins(vhost, &[])?;
        }
        Ok(())
    }

    pub(super) fn links(&self) -> Result<Vec<Value>> {
        Ok(self.target.api.list("federation-links")?.into_iter().filter(|link| link["upstream"] == NAME).collect())
    }
}
