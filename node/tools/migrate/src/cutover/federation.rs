//! Federates the target's queues from the source, without touching the operator's policies.
//!
//! The upstream itself asks for all queues.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use warren_client::republish::RETURN_EXCHANGE;

use super::{Cutover, Step};
use crate::api::{UPSTREAM, name_of, path, text};
use crate::definitions::{Key, Kind};
use crate::error::{Error, Result};
use crate::transfer::pause;

/// The upstream's name, and its links' consumer tag.
pub const NAME: &str = "warren-cutover";
const ALL_QUEUES: &str = "all-queues";
/// How long the links may take to follow a change of their upstream.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const CHANGE_POLL: Duration = Duration::from_millis(200);

/// Whether an object of the source is an exchange through which a link returns messages, or its binding.
pub fn is_of_way_back(key: &Key) -> bool {
    let field = match key.kind {
        Kind::Exchange => "name",
        Kind::Binding => "source",
        _ => return false,
    };
    text(&key.fields(), field).starts_with(RETURN_EXCHANGE)
}

impl Cutover<'_, '_> {
    pub(super) fn federate(&mut self) -> Result<()> {
        self.state.federated.extend(self.state.vhosts.values().cloned());
        self.save()?;

        let api = &self.target.api;
        for (old, new) in &self.state.vhosts {
            let resource = path(&["parameters", UPSTREAM, new, NAME]);
            let mut upstream =
                json!({"uri": self.source.amqp.uri_of(old), "consumer-tag": NAME, "move": true, ALL_QUEUES: true});
            let existing = self.find_upstream(&resource)?;
            // The links follow these two keys without a restart.
            if self.is_two_way() {
                upstream["two-way"] = json!(true);
                upstream["allow-changed-messages"] = json!(self.choices.links_may_change_messages);
            }
            if existing.as_ref() != Some(&upstream) {
                api.set(&resource, &upstream)?;
            }
        }
        Ok(())
    }

    /// The definition of the cutover's upstream, if it exists.
    ///
    /// Refuses an upstream that federates by policies. Changing its mode would restart its links, and the source would
    /// delete the auto-delete queues that they consume from. Deleting it would leave those policies behind.
    fn find_upstream(&self, resource: &str) -> Result<Option<Value>> {
        let definition = self.target.api.find(resource)?.map(|parameter| parameter["value"].clone());
        if definition.as_ref().is_some_and(|definition| definition[ALL_QUEUES] != true) {
            let remedy = "its cutover federates by policies: finish or undo it with the tool of Warren 0.9";
            return Err(Error::usage("target", remedy));
        }
        Ok(definition)
    }

    pub(super) fn unfederate(&self) -> Result<()> {
        let vhosts: BTreeSet<&String> = self.state.vhosts.values().chain(&self.state.federated).collect();
        for vhost in vhosts {
            let resource = path(&["parameters", UPSTREAM, vhost, NAME]);
            if self.find_upstream(&resource)?.is_some() {
                self.target.api.delete(&resource)?;
            }
        }
        if !self.choices.is_two_way {
            return Ok(());
        }

        self.await_no_link(|_| true)?;
        for (vhost, name) in self.source.api.list("exchanges?disable_stats=true")?.iter().map(name_of) {
            if name.starts_with(RETURN_EXCHANGE) {
                self.source.api.delete(&path(&["exchanges", &vhost, &name]))?;
            }
        }
        Ok(())
    }

    /// Whether the links return messages now. They stop before the drain, because a link would count the drain as a
    /// consumer of the source.
    pub(super) fn is_two_way(&self) -> bool {
        self.choices.is_two_way && self.state.done + usize::from(self.state.begun) <= Step::Drain as usize
    }

    /// Makes the links one-way for the drain, and waits until none of them returns messages.
    pub(super) fn close_way_back(&mut self) -> Result<()> {
        if !self.choices.is_two_way {
            return Ok(());
        }
        self.federate()?;
        self.await_no_link(|link| link["status"] == "running" && link["direction"] == "two-way")
    }

    fn await_no_link(&self, is_awaited: impl Fn(&Value) -> bool) -> Result<()> {
        let is_own = |link: &Value| self.state.federated.contains(text(link, "vhost"));
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while self.links()?.iter().any(|link| is_own(link) && is_awaited(link)) {
            if Instant::now() > deadline {
                return Err(Error::StillRunning("federation-links"));
            }
            pause(self.stop, CHANGE_POLL)?;
        }
        Ok(())
    }

    pub(super) fn links(&self) -> Result<Vec<Value>> {
        Ok(self.target.api.list("federation-links")?.into_iter().filter(|link| link["upstream"] == NAME).collect())
    }
}
