//! Names what will not get across, or will behave differently, before any client moves.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use warren_client::Uri;
use warren_proto::amqp091::FieldValue;

use super::Cutover;
use super::addresses::{OwnAddresses, uris_of};
use super::checks::is_client;
use crate::api::{Api, name_of, path, text};
use crate::definitions::normalize::EXACT_ARGUMENTS;
use crate::error::Result;
use crate::report::some_of;
use crate::transfer::{Delayed, Skip, has_exact_puts, setting, show};

const MAX_SIZE_PROPERTY: &str = "warren_max_message_size";

/// A warning about the queues that a test selects, if there are any.
fn about(queues: &[Value], selects: impl Fn(&Value) -> bool, warning: &str) -> Option<String> {
    let names: Vec<_> = queues.iter().filter(|queue| selects(queue)).map(|queue| show(&name_of(queue))).collect();
    Some(format!("{warning}: {}", some_of(&names)?))
}

/// Describes the messages in a delayed exchange of a RabbitMQ cluster with `nodes` nodes. `None` if the exchange is
/// known to be empty.
fn held_in(exchange: &Value, nodes: usize) -> Option<String> {
    let name = show(&name_of(exchange));
    match exchange["messages_delayed"].as_u64() {
        // The plugin keeps a message on the node that took it, and counts only those of the node that replies.
        Some(0) if nodes == 1 => None,
        Some(0) => Some(format!("exchange {name} may have delayed messages on other nodes of the source")),
        Some(count) => Some(format!("exchange {name} has {count} delayed messages in the source")),
        None => Some(format!("exchange {name} may have delayed messages: the source does not count them")),
    }
}

/// A warning about the queues whose delayed messages would hold up the step `drain`.
fn delayed_warning(queues: &[Value]) -> Option<String> {
    let describe = |queue: &Value| Delayed::of(queue).map(|delayed| format!("{} ({delayed})", show(&name_of(queue))));
    let listed = some_of(&queues.iter().filter_map(describe).collect::<Vec<_>>())?;
    Some(format!("delayed messages can move only once they are due, so keep the source until then: {listed}"))
}

fn queue_warnings(queues: &[Value], from_rabbitmq: bool, max_size: u64) -> Vec<String> {
    let is_ordinary = |queue: &Value| Skip::of(queue).is_none();
    let average_size = |queue: &Value| queue["message_bytes"].as_u64()?.checked_div(queue["messages"].as_u64()?);
    let warnings = [
        about(queues, |queue| average_size(queue) > Some(max_size), "these queues have messages that are too large"),
        about(
            queues,
            |queue| is_ordinary(queue) && queue["auto_delete"] == true,
            "the source deletes an auto-delete queue and its bindings with its last consumer, so start a consumer in \
             Warren before you stop the last one there, or move its publishers with it",
        ),
        about(
            queues,
            |queue| queue["exclusive"] == true,
            "exclusive queues are not federated or moved, so move their clients together with their publishers",
        ),
        about(
            queues,
            |queue| is_ordinary(queue) && setting(queue, "message-ttl").is_some(),
            "a moved message's time to live may start again",
        ),
        about(
            queues,
            |queue| is_ordinary(queue) && queue["arguments"]["x-single-active-consumer"] == true,
            "a single active consumer in Warren gets messages only after those of the source have stopped",
        ),
        about(
            queues,
            |queue| from_rabbitmq && queue["type"] == "quorum",
            "in Warren, basic.nack with requeue does not count towards a delivery limit, and basic.reject does; a \
             moved message's count starts again",
        ),
        about(
            queues,
            |queue| Skip::of(queue) == Some(Skip::Stream),
            "streams are copied and not federated, so stop a stream's clients, repeat the command and start them in \
             Warren; the copies have new timestamps, and lack filter values and publishing ids of the stream protocol",
        ),
        about(
            queues,
            |queue| text(queue, "name").starts_with("mqtt-") && queue["exclusive"] != true,
            "waiting MQTT messages arrive with at most QoS 1",
        ),
        delayed_warning(queues),
    ];
    warnings.into_iter().flatten().collect()
}

/// Warns of what RabbitMQ 4 has changed, which a source of version 3 meets for the first time in Warren.
fn version_3_warnings(queues: &[Value], target_version: &str) -> Vec<String> {
    let unlimited = about(
        queues,
        |queue| queue["type"] == "quorum" && setting(queue, "delivery-limit").is_none(),
        "these quorum queues have no delivery limit in the source; in Warren, a message that has failed 20 times is \
         dead-lettered, or else retried after a pause, unless a policy sets delivery-limit to -1",
    );
    let celery = (!target_version.starts_with("3.")).then(|| {
        "Celery stops using global prefetch when a broker announces version 4, so a few ETA tasks can freeze a worker; \
         if you use Celery, set server_properties.version = 3.13.7 and rabbitmq_compatibility = 4.2 on the target's nodes"
            .to_owned()
    });
    unlimited.into_iter().chain(celery).collect()
}

/// The connections that wait for direct replies in a Warren. Their channels count a consumer that no queue lists.
fn direct_reply_clients(api: &Api) -> Result<Vec<String>> {
    let listed = || -> Result<BTreeMap<String, u64>> {
        let mut counts = BTreeMap::new();
        for consumer in api.list("consumers")? {
            *counts.entry(text(&consumer["channel_details"], "name").to_owned()).or_insert(0) += 1;
        }
        Ok(counts)
    };

    // List the consumers twice, so that one that comes or goes meanwhile is not taken for unlisted.
    let before = listed()?;
    let channels = api.list("channels")?;
    let after = listed()?;
    let mut clients = BTreeSet::new();
    for channel in &channels {
        let name = text(channel, "name");
        let known = before.get(name).max(after.get(name)).copied().unwrap_or(0);
        if channel["consumer_count"].as_u64() > Some(known) {
            clients.insert(format!("user {} on {}", channel["user"], channel["connection_details"]["name"]));
        }
    }
    Ok(Vec::from_iter(clients))
}

fn direct_reply_warning(api: &Api, from_rabbitmq: bool) -> Result<Option<String>> {
    let clients = match from_rabbitmq {
        true => Some("the source does not tell whether any client does".to_owned()),
        false => some_of(&direct_reply_clients(api)?),
    };
    let advice = "so move a client that uses direct reply-to together with the services that answer it";
    Ok(clients.map(|clients| format!("direct replies do not cross between the clusters, {advice}: {clients}")))
}

fn has_mqtt(api: &Api) -> Result<bool> {
    let ports = ["mqtt", "mqtt/ssl", "http/web-mqtt", "https/web-mqtt"].map(|protocol| api.ports(protocol));
    Ok(ports.into_iter().collect::<Result<Vec<_>>>()?.iter().any(|ports| !ports.is_empty()))
}

/// The limits on connections that leave fewer than `needed` free. `scope` is `vhost` or `user`.
fn tight_limits(api: &Api, scope: &str, applies: impl Fn(&str) -> bool, needed: usize) -> Result<Vec<String>> {
    let mut limits = api.list(&format!("{scope}-limits"))?;
    let mut tight = Vec::new();
    limits.retain(|limit| applies(text(limit, scope)));
    let connections = if limits.is_empty() { Vec::new() } else { api.list("connections")? };
    for limit in limits {
        let used =
            connections.iter().filter(|connection| connection[scope] == limit[scope] && is_client(connection)).count();
        if let Some(most) = limit["value"]["max-connections"].as_u64().filter(|most| ((used + needed) as u64) > *most) {
            let name = &limit[scope];
            tight.push(format!(
                "{scope} {name} has {used} of {most} connections in the source, and the cutover needs {needed}"
            ));
        }
    }
    Ok(tight)
}

impl Cutover<'_, '_> {
    /// Prints warnings, and returns what would make the cutover fail or harm the source.
    pub(super) fn preflight(&mut self) -> Result<Vec<String>> {
        let mut problems = self.missing_rights()?;
        let mut limits = [None, None];
        let mut target_version = None;
        for (old, new) in self.state.vhosts.clone() {
            let source = self.source.amqp.server_property(&old, MAX_SIZE_PROPERTY);
            let target = self.target.amqp.server_property(&new, MAX_SIZE_PROPERTY);
            target_version = self.target.amqp.server_property(&new, "version").ok().flatten().or(target_version);
            if let Ok(false) = self.target.amqp.with(&new, has_exact_puts) {
                problems.push(
                    "the target must be Warren with its feature flags enabled, and its amqp user an administrator"
                        .into(),
                );
            }
            for (limit, reply) in limits.iter_mut().zip([source, target]) {
                match reply {
                    Ok(size) => *limit = size.as_ref().and_then(FieldValue::as_int).map(i64::unsigned_abs),
                    Err(error) => problems.push(format!("cannot use vhost {old:?}: {error}")),
                }
            }
        }
        self.source.amqp.disconnect();
        self.target.amqp.disconnect();
        // One connection for the links of each node and direction, and one for this command.
        let api = &self.source.api;
        let user = &self.source.amqp.uri.user;
        let directions = if self.choices.is_two_way { 2 } else { 1 };
        let needed = self.target.api.list("nodes")?.len() * directions + 1;
        problems.extend(tight_limits(api, "vhost", |_| true, needed)?);
        problems.extend(tight_limits(&api.unscoped(), "user", |name| name == user, needed * self.state.vhosts.len())?);
        for warning in
            self.warnings(limits, target_version.as_ref().and_then(FieldValue::as_str).unwrap_or_default())?
        {
            self.console.note(&format!("Warning: {warning}"));
        }
        Ok(problems.into_iter().collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// Lists the virtual hosts in which the cutover's users have restricted permissions. A user without a permission
    /// record is not checked, since its rights may come from another backend.
    fn missing_rights(&self) -> Result<Vec<String>> {
        let mut missing = Vec::new();
        for (side, cluster, right) in [("source", &self.source, "read"), ("target", &self.target, "write")] {
            for granted in cluster.api.list("permissions")?.iter().filter(|item| item["user"] == cluster.amqp.uri.user)
            {
                let vhost = text(granted, "vhost");
                let is_used =
                    self.state.vhosts.iter().any(|(old, new)| vhost == if side == "source" { old } else { new });
                if is_used && ![".*", "^.*", "^.*$", ".+"].contains(&text(granted, right)) {
                    let user = &granted["user"];
                    missing.push(format!("user {user} may not {right} everything in vhost {vhost:?} of the {side}"));
                }
            }
        }
        Ok(missing)
    }

    fn warnings(&self, [source_limit, target_limit]: [Option<u64>; 2], target_version: &str) -> Result<Vec<String>> {
        let overview = self.source.api.get("overview")?;
        let from_rabbitmq = !self.source.api.is_warren()?;
        let target_limit = target_limit.unwrap_or(u64::MAX);
        let queues = self.source.api.queues()?;
        let mut warnings = queue_warnings(&queues, from_rabbitmq, target_limit);
        if from_rabbitmq && text(&overview, "rabbitmq_version").starts_with("3.") {
            warnings.extend(version_3_warnings(&queues, target_version));
        }
        warnings.extend(self.changed_policies(&queues)?);
        warnings.extend(self.tight_queues()?);
        warnings.extend(self.addressed_links()?);
        warnings.extend(direct_reply_warning(&self.source.api, from_rabbitmq)?);
        warnings.extend(about(
            &self.source.api.list("exchanges")?,
            |exchange| exchange["type"] == "x-delayed-message",
            "messages that wait in a delayed exchange move only from Warren 0.4 on, so keep any other source until the last is due",
        ));
        // Check only headers exchanges. In practice, no other bindings are told apart by their arguments.
        let mut typed = Vec::new();
        for exchange in
            self.source.api.list("exchanges?disable_stats=true")?.into_iter().filter(|found| found["type"] == "headers")
        {
            let bindings =
                path(&["exchanges", text(&exchange, "vhost"), text(&exchange, "name"), "bindings", "source"]);
            let has_number = |binding: &Value| {
                binding.get(EXACT_ARGUMENTS).is_none()
                    && binding["arguments"].as_object().is_some_and(|all| all.values().any(Value::is_number))
            };
            if self
                .source
                .api
                .find(&bindings)
                .ok()
                .flatten()
                .as_ref()
                .and_then(Value::as_array)
                .is_some_and(|all| all.iter().any(has_number))
            {
                typed.push(exchange);
            }
        }
        warnings.extend(about(
            &typed,
            |_| true,
            "the source does not tell the types of numbers in binding arguments, so they arrive with 64 bits, and an \
             unbind with another type leaves such a binding of these exchanges in place",
        ));
        // RabbitMQ does not tell its limit, so this is its default.
        let default = if text(&overview, "rabbitmq_version").starts_with("3.") { 128 << 20 } else { 16 << 20 };
        if source_limit.unwrap_or(default) > target_limit {
            warnings.push(format!(
                "the source may take messages of up to {} bytes, and the target's max_message_size is {target_limit}: \
                 larger ones stay in the source",
                source_limit.unwrap_or(default)
            ));
        }
        let known = self.target.api.get("overview")?["exchange_types"].as_array().cloned().unwrap_or_default();
        for exchange in self.source.api.list("exchanges?disable_stats=true")? {
            if exchange["internal"] != true && !known.iter().any(|kind| kind["name"] == exchange["type"]) {
                let name = show(&name_of(&exchange));
                let kind = &exchange["type"];
                warnings.push(format!("Warren has no exchange type {kind}: {name} and what it holds stay behind"));
            }
        }
        for protocol in ["mqtt", "stream"] {
            if let (Some(_), None) = self.endpoints(protocol)? {
                warnings.push(format!("the source has a listener for {protocol}, and the target has none"));
            }
        }
        for protocol in ["stomp", "stomp/ssl", "http/web-stomp", "https/web-stomp"] {
            if !self.source.api.ports(protocol)?.is_empty() && self.target.api.ports(protocol)?.is_empty() {
                warnings.push(format!("the source has a listener for {protocol}, and the target has none"));
            }
        }
        // The source's bindings do not tell whether a client wrote `*` or `+`.
        if from_rabbitmq && has_mqtt(&self.source.api)? {
            warnings.push(
                "if MQTT clients use * as a wildcard in their filters, set mqtt.star_is_wildcard = true on the \
                 target's nodes"
                    .to_owned(),
            );
        }
        warnings.extend(self.unlisted_retained()?);
        Ok(warnings)
    }

    /// A warning for each shovel and upstream whose URIs would be wrong in the target.
    pub(super) fn addressed_links(&self) -> Result<Vec<String>> {
        if self.state.held_back.is_empty() {
            return Ok(Vec::new());
        }
        let source = OwnAddresses::read(&self.source)?;
        let is_renamed = |uri: &Uri| !uri.given.address && self.choices.transform.new_name(&uri.vhost) != uri.vhost;

        let mut warnings = Vec::new();
        for (path, definition) in &self.state.held_back {
            if source.are_named_in(definition) {
                warnings.push(format!(
                    "{path} names the source by its address, so its copy in the target keeps using the source; \
                     amqp:///VHOST means the cluster that it runs in"
                ));
            }
            if uris_of(definition).iter().any(is_renamed) {
                warnings
                    .push(format!("{path} names a renamed vhost, so change its URIs in the target after the cleanup"));
            }
        }
        Ok(warnings)
    }

    /// Names the exchanges with messages that no client can read. Warren keeps those in queues, which are drained.
    pub(super) fn held_in_exchanges(&self) -> Result<Vec<String>> {
        let api = &self.source.api;
        if api.is_warren()? {
            return Ok(Vec::new());
        }

        let mut exchanges = api.list("exchanges")?;
        exchanges.retain(|exchange| exchange["type"] == "x-delayed-message");
        let nodes = api.list("nodes")?.len();
        Ok(exchanges.iter().filter_map(|exchange| held_in(exchange, nodes)).collect())
    }

    /// A warning about the retained messages that the cutover cannot discover in this source, and so does not copy.
    pub(super) fn unlisted_retained(&self) -> Result<Option<String>> {
        let api = &self.source.api;
        Ok(match self.endpoints("mqtt")?.0 {
            Some(_) if api.is_warren()? => api.find("metadata")?.is_none().then_some(
                "Warren 0.3 does not list retained MQTT messages whose topics begin with $: only those are copied that \
                 have an exact subscription or are in the plan's retained_topics",
            ),
            Some(_) => Some(
                "RabbitMQ does not list retained MQTT messages: only those are copied whose topics have an exact \
                 subscription or are in the plan's retained_topics",
            ),
            None => has_mqtt(api)?
                .then_some("retained MQTT messages are not copied: name the source's mqtt address in the plan"),
        }
        .map(str::to_owned))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::MAX_NAMES;

    #[test]
    fn a_source_of_version_3_is_warned_of_what_is_not_yet_set() {
        let queue = |name: &str, policy: Value| json!({"vhost": "/", "name": name, "type": "quorum", "effective_policy_definition": policy});
        let queues = [queue("limited", json!({"delivery-limit": 5})), queue("endless", json!({}))];
        let warnings = version_3_warnings(&queues, "4.3.0");
        assert!(
            warnings[0].ends_with(r#"-1: "endless" in vhost "/""#) && warnings[1].contains("Celery"),
            "{warnings:?}"
        );
        assert_eq!(version_3_warnings(&queues[..1], "3.13.7"), [""; 0]);
    }

    #[test]
    fn a_queue_with_delayed_messages_is_named() {
        let queue = |name: &str, count: u64| json!({"vhost": "/", "name": name, "messages_delayed": count});
        let warnings = queue_warnings(&[queue("orders", 0), queue("reminders", 3)], true, u64::MAX);
        assert!(warnings[0].ends_with(r#"then: "reminders" in vhost "/" (3 delayed messages)"#), "{warnings:?}");
    }

    #[test]
    fn a_delayed_exchange_is_empty_only_if_its_only_node_says_so() {
        let exchange = |count: Option<u64>| json!({"vhost": "/", "name": "later", "messages_delayed": count});
        assert_eq!(held_in(&exchange(Some(0)), 1), None);
        assert!(held_in(&exchange(Some(0)), 3).unwrap().contains("on other nodes"));
        assert!(held_in(&exchange(Some(7)), 1).unwrap().contains("has 7 delayed messages"));
        assert!(held_in(&exchange(None), 1).unwrap().contains("does not count"));
    }

    #[test]
    fn a_warning_names_its_queues_up_to_a_limit() {
        let queue = |number: usize| json!({"vhost": "/", "name": format!("q{number}"), "type": "quorum"});
        let mut queues: Vec<_> = (0..MAX_NAMES + 2).map(queue).collect();
        assert_eq!(queue_warnings(&queues, false, 10), [""; 0]);
        let [warning] = &queue_warnings(&queues, true, 10)[..] else { panic!("one warning") };
        assert!(warning.contains("basic.nack") && warning.ends_with(r#""q19" in vhost "/" and 2 more"#), "{warning}");
        queues[3] = json!({"vhost": "/", "name": "video", "messages": 2, "message_bytes": 22});
        assert_eq!(
            queue_warnings(&queues, false, 10),
            [r#"these queues have messages that are too large: "video" in vhost "/""#]
        );
    }
}
