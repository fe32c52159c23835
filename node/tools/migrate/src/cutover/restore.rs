//! Gives the source what its returning clients need: the target's new exchanges, queues and bindings, the shovels and
//! upstreams, and the offsets of stream consumers.
//!
//! Objects are only added. Users, permissions and policies are never written to the source.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::Cutover;
use super::addresses::{OwnAddresses, uris_of};
use super::checks::by_name;
use super::federation::NAME;
use crate::amqp::{bind_method, exchange_declaration};
use crate::api::{Name, SHOVEL, UPSTREAM, name_of, parameter, text};
use crate::definitions::{Definitions, Key, Kind, diff};
use crate::error::{Error, Result};
use crate::report::Report;
use crate::sync::{self, Follower};
use crate::transfer::{Queue, create_queue, depth};

/// The component and the name in a path that [`parameter`] has made.
fn parse_parameter(path: &str) -> Option<(String, Name)> {
    let mut segments = path.split('/').skip(1).map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned());
    Some((segments.next()?, (segments.next()?, segments.next()?)))
}

impl Cutover<'_, '_> {
    /// Returns a line for each thing that could not go back.
    pub(super) fn restore_source(&mut self) -> Result<Vec<String>> {
        // Queues come before shovels, which would declare missing ones with other arguments.
        Ok([self.return_topology()?, self.return_links()?, self.return_offsets()?].concat())
    }

    /// The source's name of a virtual host of the target, if the cutover covers it.
    fn source_vhost(&self, vhost: &str) -> Option<String> {
        self.state.vhosts.iter().find(|(_, new)| new.as_str() == vhost).map(|(old, _)| old.clone())
    }

    /// An object of the target under the name of its virtual host in the source.
    fn source_key(&self, key: &Key) -> Option<Key> {
        let mut fields = key.fields();
        let vhost = self.source_vhost(text(&fields, "vhost"))?;
        fields["vhost"] = vhost.into();
        Some(Key::of(key.kind, &fields))
    }

    fn return_topology(&mut self) -> Result<Vec<String>> {
        let source = self.export.fetch(&mut Report::default())?;
        let mut target = sync::export(self.node)?;
        super::changes::drop_shovel_queues(&mut target);
        self.report_changed_queues(&source, &target);

        let mut problems = Vec::new();
        for (key, object) in self.missing_topology(&source, &target)? {
            let amqp = &mut self.source.amqp;
            let vhost = text(&object, "vhost");
            let outcome = match key.kind {
                Kind::Queue => create_queue(amqp, &name_of(&object), &Queue::read(&object)),
                Kind::Exchange => amqp.with(vhost, |channel| channel.call(exchange_declaration(&object))).map(drop),
                _ => amqp.with(vhost, |channel| channel.call(bind_method(&object))).map(drop),
            };
            match outcome {
                Ok(()) => self.console.print(&format!("  added to the source: {key}")),
                Err(error) => problems.push(format!("the {key} cannot go back: {error}")),
            }
        }
        self.source.amqp.disconnect();
        Ok(problems)
    }

    /// Names the queues whose arguments have changed in the target, since the source cannot follow.
    fn report_changed_queues(&mut self, source: &Definitions, target: &Definitions) {
        for (key, queue) in target.iter().filter(|(key, _)| key.kind == Kind::Queue) {
            let original = self.source_key(key).and_then(|key| source.get(&key));
            if let Some(change) = original.and_then(|original| diff::changed_arguments(key, original, queue)) {
                self.console.note(&format!("Notice: {change}. Returning programs must declare the latter."));
            }
        }
    }

    /// The exchanges, queues and bindings to add to the source, in that order.
    ///
    /// An object that the cutover has copied and the source lacks was deleted there. It returns only for the sake of a
    /// queue that has messages, or of a new binding.
    fn missing_topology(&mut self, source: &Definitions, target: &Definitions) -> Result<Vec<(Key, Value)>> {
        let queues = by_name(&self.target.api)?;
        let file = self.options.file("created");
        let follower = Follower::new(&self.choices.transform, self.options.on_conflict, Some(&file))?;
        let copied: BTreeSet<&Key> = follower.created().collect();

        let is_missing = |key: &Key| self.source_key(key).is_some_and(|key| !source.contains_key(&key));
        let has_messages = |key: &Key| queues.get(&name_of(&key.fields())).and_then(depth) > Some(0);
        let mut wanted: BTreeSet<Key> = BTreeSet::new();
        // Bindings sort after exchanges and queues.
        for (key, body) in target.iter().filter(|(key, _)| is_missing(key)) {
            let is_new = !copied.contains(key);
            let is_wanted = match (key.kind, key.ends()) {
                (Kind::Exchange, _) => is_new,
                // The client of an empty auto-delete queue declares it again, perhaps under another name.
                (Kind::Queue, _) => has_messages(key) || (is_new && body["auto_delete"] != true),
                (_, Some([_, to])) => {
                    wanted.contains(&to) || (is_new && (to.kind == Kind::Exchange || !is_missing(&to)))
                }
                _ => false,
            };
            if is_wanted {
                wanted.extend(key.ends().into_iter().flatten().filter(|end| is_missing(end)));
                wanted.insert(key.clone());
            }
        }

        // Built-in exchanges are in neither export, and drop out here.
        let object = |key: &Key| {
            let renamed = self.source_key(key)?;
            let object = renamed.with(target.get(key)?);
            Some((renamed, object))
        };
        Ok(wanted.iter().filter_map(object).collect())
    }

    /// The operator's shovels and upstreams in the target's virtual hosts of this cutover, by API path.
    pub(super) fn target_links(&self) -> Result<BTreeMap<String, Value>> {
        let mut links = BTreeMap::new();
        for item in self.target.api.list("parameters")? {
            let component = text(&item, "component");
            let is_link = component == SHOVEL || (component == UPSTREAM && item["name"] != NAME);
            if is_link && self.source_vhost(text(&item, "vhost")).is_some() {
                links.insert(parameter(component, &name_of(&item)), item["value"].clone());
            }
        }
        Ok(links)
    }

    /// Takes over what has become of the shovels and upstreams since the cleanup has set them in the target.
    pub(super) fn update_held_back(&mut self) -> Result<()> {
        let mut current = self.target_links()?;
        self.state.held_back.retain(|path, _| current.contains_key(path));
        current.retain(|path, value| self.state.held_back.get(path).is_some_and(|old| *old != *value));

        for (path, value) in current {
            if self.is_tied_to_target(&value)? {
                self.console
                    .note(&format!("Notice: {path} now names the target, so it goes back as the source had it"));
            } else {
                self.state.held_back.insert(path, value);
            }
        }
        Ok(())
    }

    /// Whether a definition names the target by its address, or one of its virtual hosts that the cutover has renamed.
    fn is_tied_to_target(&self, definition: &Value) -> Result<bool> {
        let is_renamed = |vhost: &str| self.source_vhost(vhost).is_some_and(|old| old != vhost);
        let names_renamed = uris_of(definition).iter().any(|uri| !uri.given.address && is_renamed(&uri.vhost));
        Ok(names_renamed || OwnAddresses::read(&self.target)?.are_named_in(definition))
    }

    /// Sets the shovels and upstreams that the source lacks: its own, and those that the target has gained.
    fn return_links(&mut self) -> Result<Vec<String>> {
        let mut gained = self.target_links()?;
        gained.retain(|path, _| !self.state.native_links.contains(path));
        let mut links = gained.clone();
        links.extend(self.state.held_back.clone());

        let mut problems = Vec::new();
        for (path, value) in links {
            let Some((component, (vhost, name))) = parse_parameter(&path) else { continue };
            let Some(vhost) = self.source_vhost(&vhost) else { continue };
            let resource = parameter(&component, &(vhost, name));
            if self.source.api.find(&resource)?.is_some() {
                continue;
            }
            if !self.state.held_back.contains_key(&path) && self.is_tied_to_target(&value)? {
                problems.push(format!("{path} cannot go back: it names the target's address or a renamed vhost"));
                continue;
            }

            match self.source.api.set(&resource, &value) {
                Ok(()) => self.console.print(&format!("  added to the source: {resource}")),
                Err(Error::Request { reason, .. }) => {
                    problems.push(format!("{path} cannot go back: {reason}"));
                    continue;
                }
                Err(error) => return Err(error),
            }
            // Delete it in the target only now, so that its definition always exists in one cluster.
            if gained.contains_key(&path) {
                self.target.api.delete(&path)?;
            }
        }
        Ok(problems)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_is_read_back_from_its_path() {
        let name = ("/".to_owned(), "a/b 100%".to_owned());
        assert_eq!(parse_parameter(&parameter(SHOVEL, &name)), Some((SHOVEL.to_owned(), name)));
    }
}
