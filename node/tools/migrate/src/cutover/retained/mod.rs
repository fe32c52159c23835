//! Copies retained MQTT messages, and during an undo lists those that only the target has.

mod copies;
mod mqtt;

use std::collections::BTreeSet;
use std::io;

use warren_client::Uri;
use warren_metastore::tree::Component;

use super::plan::Cluster;
use super::{Cutover, Step};
use crate::api::{Api, path, text};
use crate::error::{Error, Result};
use crate::report::some_of;
pub use copies::Copies;
use copies::{Action, History};
use mqtt::Retained;

/// The directory of a virtual host's retained messages in Warren's metadata tree, as a request.
fn directory(vhost: &str) -> String {
    format!("metadata?path={}", path(&[&format!("/:warren/:vhosts/{}/:mqtt_retained", Component::name(vhost))]))
}

/// The first levels of the retained topics that `#` does not match. Empty unless the cluster shows its metadata tree.
fn dollar_levels(api: &Api, vhost: &str) -> Result<BTreeSet<String>> {
    let mut names = Vec::new();
    while let Some(page) = api.find(&format!("{}&name=%24&offset={}", directory(vhost), names.len()))? {
        let children = page["children"].as_array().into_iter().flatten();
        // The tree has a slash for each dot within a level.
        names.extend(children.map(|child| text(child, "name").trim_end_matches('.').replace('/', ".")));
        if page["has_more"] != true {
            break;
        }
    }
    Ok(names.into_iter().filter(|name| name.starts_with('$')).collect())
}

/// The retained messages of one virtual host of one cluster.
struct Store {
    api: Api,
    vhost: String,
    /// `None` if no MQTT listener is known.
    uri: Option<Uri>,
    /// `source` or `target`.
    side: &'static str,
}

impl Store {
    fn uri(&self) -> io::Result<&Uri> {
        let missing = || io::Error::other(format!("the {} has no MQTT listener; name it in the plan", self.side));
        self.uri.as_ref().ok_or_else(missing)
    }

    /// Filters that match all that the cluster lists, and the `known` topics. Empty if there is nothing to read.
    fn filters(&self, known: &BTreeSet<String>) -> Result<BTreeSet<String>> {
        let is_warren = self.api.is_warren()?;
        if self.uri.is_none() {
            let listed = if is_warren { self.api.find(&directory(&self.vhost))? } else { None };
            if listed.is_none_or(|directory| directory["child_list_length"] == 0) {
                return Ok(BTreeSet::new());
            }
        }

        // RabbitMQ sends a retained message only to a subscription of its exact topic.
        let mut filters = BTreeSet::from(["#".to_owned()]);
        filters.extend(known.iter().filter(|topic| !is_warren || topic.starts_with('$')).cloned());
        if is_warren {
            filters.extend(dollar_levels(&self.api, &self.vhost)?.iter().map(|level| format!("{level}/#")));
        }
        Ok(filters)
    }

    async fn read(&self, known: &BTreeSet<String>) -> io::Result<Retained> {
        let filters = self.filters(known).map_err(io::Error::other)?;
        if filters.is_empty() { Ok(Retained::default()) } else { mqtt::read(self.uri()?, &filters).await }
    }
}

/// A line about some topics, if there are any.
fn about(topics: &[&String], vhost: &str, what: &str) -> Option<String> {
    let names: Vec<_> = topics.iter().map(|topic| format!("{topic:?}")).collect();
    Some(format!("retained messages in vhost {vhost:?} {what}: {}", some_of(&names)?))
}

/// Turns an MQTT failure into a problem line for its virtual host. Any other error ends the run.
fn lines_of(outcome: io::Result<Vec<String>>, vhost: &str, failure: &str) -> Result<Vec<String>> {
    outcome.or_else(|error| match error.downcast::<Error>() {
        Ok(error) => Err(error),
        Err(error) => Ok(vec![format!("the retained messages in vhost {vhost:?} {failure}: {error}")]),
    })
}

impl Cutover<'_, '_> {
    /// Carries over what the source has set or cleared since the last pass. Returns what it could not copy.
    pub(super) fn copy_retained(&mut self) -> Result<Vec<String>> {
        let runtime = self.source.amqp.clone();
        let mut problems = Vec::new();
        for (source, target) in self.retained_stores()? {
            let outcome = runtime.block_on(self.copy_store(&source, &target));
            problems.extend(lines_of(outcome, &source.vhost, "were not copied")?);
        }
        Ok(problems)
    }

    /// Names what clients have set or cleared in the target. It is not copied back, since RabbitMQ cannot retain a
    /// message without delivering it once more.
    pub(super) fn retained_ahead(&mut self) -> Result<Vec<String>> {
        let runtime = self.source.amqp.clone();
        let mut lines = Vec::new();
        for (source, target) in self.retained_stores()? {
            if target.api.find(&path(&["vhosts", &target.vhost]))?.is_none() {
                self.state.retained.0.remove(&source.vhost);
                continue;
            }
            let outcome = runtime.block_on(self.store_ahead(&source, &target));
            lines.extend(lines_of(outcome, &target.vhost, "cannot be compared")?);
        }
        self.save()?;
        Ok(lines)
    }

    fn retained_stores(&self) -> Result<Vec<(Store, Store)>> {
        let (source, target) = self.endpoints("mqtt")?;
        let store = |side: &'static str, cluster: &Cluster, uri: &Option<Uri>, vhost: &String| Store {
            api: cluster.api.clone(),
            vhost: vhost.clone(),
            uri: uri.clone().map(|uri| Uri { vhost: vhost.clone(), ..uri }),
            side,
        };
        let pairs = self.state.vhosts.iter().map(|(old, new)| {
            (store("source", &self.source, &source, old), store("target", &self.target, &target, new))
        });
        Ok(pairs.collect())
    }

    /// The topics of earlier passes. Each pass reads them again, since a topic that has lost its subscriber would
    /// otherwise seem cleared.
    fn remembered_topics(&self, vhost: &str) -> BTreeSet<String> {
        self.state.retained.0.get(vhost).into_iter().flat_map(|topics| topics.keys().cloned()).collect()
    }

    /// The topics to read from the source: those of earlier passes, those in the plan, and those that its sessions
    /// subscribe to.
    fn known_topics(&self, source: &Store) -> Result<BTreeSet<String>> {
        let vhost = &source.vhost;
        let bindings = if source.uri.is_some() { source.api.list(&path(&["bindings", vhost]))? } else { Vec::new() };
        let subscribed = bindings
            .iter()
            .filter(|binding| text(binding, "destination").starts_with("mqtt-subscription-") && binding["source"] != "")
            .map(|binding| text(binding, "routing_key").replace('.', "/"))
            .filter(|topic| !topic.is_empty() && !topic.contains(['*', '#', '+']));
        let named = self.retained_topics.get(vhost).into_iter().flatten().cloned();
        Ok(subscribed.chain(named).chain(self.remembered_topics(vhost)).collect())
    }

    fn topic_history(&mut self, vhost: &str, topic: &str) -> &mut History {
        self.state.retained.0.entry(vhost.to_owned()).or_default().entry(topic.to_owned()).or_default()
    }

    async fn copy_store(&mut self, source: &Store, target: &Store) -> io::Result<Vec<String>> {
        let vhost = &source.vhost;
        let wanted = source.read(&self.known_topics(source).map_err(io::Error::other)?).await?;
        let mut problems = Vec::from_iter(about(&Vec::from_iter(&wanted.refused), vhost, "cannot be subscribed to"));
        let mut topics = self.remembered_topics(vhost);
        topics.extend(wanted.topics());
        // Skip topics that could not be read in the source, so that they are not taken for cleared.
        topics.retain(|topic| source.uri.is_some() && !wanted.may_hide(topic));
        if topics.is_empty() {
            return Ok(problems);
        }

        let uri = target.uri()?;
        let before = target.read(&topics).await?;
        let mut writes = Vec::new();
        let mut conflicts = Vec::new();
        for topic in &topics {
            let history = self.topic_history(vhost, topic);
            match history.action(wanted.digest(topic), before.digest(topic)) {
                Action::Conflict => conflicts.push(topic),
                Action::Keep if !wanted.renews(&before, topic) => {
                    history.settle(wanted.digest(topic), before.digest(topic))
                }
                Action::Keep | Action::Write => {
                    history.begin_write(wanted.digest(topic));
                    writes.push(topic);
                }
            }
        }
        problems.extend(about(&conflicts, vhost, "have changed in both clusters, and the target keeps its own"));
        self.save().map_err(io::Error::other)?;
        if writes.is_empty() {
            return Ok(problems);
        }

        mqtt::retain(uri, &writes, &wanted).await?;
        // Read the topics back, because a message with QoS 0 that exceeds the limits gets no refusal. A value that is
        // neither the old one nor the copy was just set by a client, and counts as success.
        let after = target.read(&topics).await?;
        let (written, refused): (Vec<_>, Vec<_>) = writes.into_iter().partition(|topic| {
            let now = after.digest(topic);
            now == wanted.digest(topic) || (now.is_some() && now != before.digest(topic))
        });
        for topic in &written {
            self.topic_history(vhost, topic).settle(wanted.digest(topic), after.digest(topic));
        }
        self.save().map_err(io::Error::other)?;

        let copied = written.iter().filter(|topic| wanted.digest(topic).is_some()).count();
        for (verb, count) in [("copied", copied), ("cleared", written.len() - copied)] {
            if count > 0 {
                self.console.print(&format!("  {verb} {count} retained messages in vhost {vhost:?}"));
            }
        }
        problems.extend(about(&refused, vhost, "were not copied, because the target did not retain them"));
        Ok(problems)
    }

    async fn store_ahead(&mut self, source: &Store, target: &Store) -> io::Result<Vec<String>> {
        let vhost = &source.vhost;
        let mut topics = self.remembered_topics(vhost);
        let present = target.read(&topics).await?;
        topics.extend(present.topics());
        let original = if topics.is_empty() { Retained::default() } else { source.read(&topics).await? };

        let mut ahead = Vec::from_iter(&topics);
        ahead.retain(|topic| self.topic_history(vhost, topic).is_ahead(original.digest(topic), present.digest(topic)));
        // Record the undo only if it will proceed. If it stops here, a repeated undo must find the same differences.
        if ahead.is_empty() || self.options.accept.contains(&Step::Federation) {
            topics.iter().for_each(|topic| self.topic_history(vhost, topic).abandon(present.digest(topic)));
        }

        let lines = [
            about(&ahead, &target.vhost, "were set or cleared only in the target"),
            about(&Vec::from_iter(&present.refused), &target.vhost, "cannot be subscribed to"),
        ];
        Ok(lines.into_iter().flatten().collect())
    }
}
