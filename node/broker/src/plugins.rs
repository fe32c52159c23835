//! Built-in features that are switched on and off under the names of RabbitMQ's plugins.

/// A feature that code asks about. A frontend whose plugin only opens listeners needs no variant: it gives the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Plugin {
    /// The HTTP API and the web UI.
    Management,
    /// The metrics endpoint.
    Prometheus,
    /// MQTT over WebSocket.
    WebMqtt,
    /// STOMP over WebSocket.
    WebStomp,
    /// Stream protocol listeners. Stream queues work without them.
    Stream,
    /// Shovels.
    Shovel,
    /// Federation links.
    Federation,
    /// `amq.rabbitmq.event`.
    EventExchange,
}

impl Plugin {
    /// Its name in `enabled_plugins`.
    pub const fn name(self) -> &'static str {
        match self {
            Plugin::Management => "rabbitmq_management",
            Plugin::Prometheus => "rabbitmq_prometheus",
            Plugin::WebMqtt => "rabbitmq_web_mqtt",
            Plugin::WebStomp => "rabbitmq_web_stomp",
            Plugin::Stream => "rabbitmq_stream",
            Plugin::Shovel => "rabbitmq_shovel",
            Plugin::Federation => "rabbitmq_federation",
            Plugin::EventExchange => "rabbitmq_event_exchange",
        }
    }
}

/// Every plugin name that Warren provides, with its direct dependencies. Names that neither a [`Plugin`] nor a
/// listener has stand for features that are always available. Sorted.
const CATALOGUE: &[(&str, &[&str])] = &[
    ("rabbitmq_amqp1_0", &[]),
    ("rabbitmq_auth_backend_cache", &[]),
    ("rabbitmq_auth_backend_http", &[]),
    ("rabbitmq_auth_backend_ldap", &[]),
    ("rabbitmq_auth_backend_oauth2", &[]),
    ("rabbitmq_auth_mechanism_ssl", &[]),
    ("rabbitmq_consistent_hash_exchange", &[]),
    ("rabbitmq_delayed_message_exchange", &[]),
    ("rabbitmq_event_exchange", &[]),
    ("rabbitmq_exchange_federation", &["rabbitmq_federation"]),
    ("rabbitmq_federation", &[]),
    ("rabbitmq_federation_common", &[]),
    ("rabbitmq_federation_management", &["rabbitmq_federation", "rabbitmq_management"]),
    ("rabbitmq_federation_prometheus", &["rabbitmq_federation", "rabbitmq_prometheus"]),
    ("rabbitmq_jms_topic_exchange", &[]),
    ("rabbitmq_management", &["rabbitmq_management_agent"]),
    ("rabbitmq_management_agent", &["rabbitmq_web_dispatch"]),
    ("rabbitmq_message_deduplication", &[]),
    ("rabbitmq_mqtt", &[]),
    ("rabbitmq_peer_discovery_common", &[]),
    ("rabbitmq_peer_discovery_consul", &["rabbitmq_peer_discovery_common"]),
    ("rabbitmq_peer_discovery_etcd", &["rabbitmq_peer_discovery_common"]),
    ("rabbitmq_peer_discovery_k8s", &["rabbitmq_peer_discovery_common"]),
    ("rabbitmq_prometheus", &["rabbitmq_management_agent"]),
    ("rabbitmq_queue_federation", &["rabbitmq_federation"]),
    ("rabbitmq_random_exchange", &[]),
    ("rabbitmq_recent_history_exchange", &[]),
    ("rabbitmq_shovel", &[]),
    ("rabbitmq_shovel_management", &["rabbitmq_management", "rabbitmq_shovel"]),
    ("rabbitmq_shovel_prometheus", &["rabbitmq_prometheus", "rabbitmq_shovel"]),
    ("rabbitmq_stomp", &[]),
    ("rabbitmq_stream", &[]),
    ("rabbitmq_stream_management", &["rabbitmq_management", "rabbitmq_stream"]),
    ("rabbitmq_web_amqp", &[]),
    ("rabbitmq_web_dispatch", &[]),
    ("rabbitmq_web_mqtt", &["rabbitmq_mqtt"]),
    ("rabbitmq_web_stomp", &["rabbitmq_stomp"]),
];

/// Plugins that Warren lacks, each with a dependency that set-ups enable only through it.
const ABSENT: &[(&str, Plugin)] =
    &[("rabbitmq_web_mqtt_examples", Plugin::WebMqtt), ("rabbitmq_web_stomp_examples", Plugin::WebStomp)];

/// A set of plugins that includes their dependencies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plugins([bool; CATALOGUE.len()]);

impl Default for Plugins {
    fn default() -> Self {
        Plugins([false; CATALOGUE.len()])
    }
}

impl Plugins {
    /// All that Warren provides.
    pub const ALL: Plugins = Plugins([true; CATALOGUE.len()]);

    /// These plugins and their dependencies. A name outside [`Plugins::ALL`] adds at most its dependencies.
    pub fn resolve(names: impl IntoIterator<Item = impl AsRef<str>>) -> Plugins {
        let mut plugins = Plugins::default();
        names.into_iter().for_each(|name| plugins.insert(name.as_ref()));
        plugins
    }

    /// Whether a feature is on.
    pub fn is_enabled(&self, plugin: Plugin) -> bool {
        self.contains(plugin.name())
    }

    /// Whether the set has a plugin of this name.
    pub fn contains(&self, name: &str) -> bool {
        position(name).is_some_and(|at| self.0[at])
    }

    /// The names, sorted.
    pub fn names(&self) -> Vec<&'static str> {
        CATALOGUE.iter().zip(self.0).filter(|(_, enabled)| *enabled).map(|((name, _), _)| *name).collect()
    }

    fn insert(&mut self, name: &str) {
        if let Some(at) = position(name) {
            self.0[at] = true;
            CATALOGUE[at].1.iter().for_each(|dependency| self.insert(dependency));
        } else if let Some((_, dependency)) = ABSENT.iter().find(|(absent, _)| *absent == name) {
            self.insert(dependency.name());
        }
    }
}

fn position(name: &str) -> Option<usize> {
    CATALOGUE.iter().position(|(known, _)| *known == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_absent_examples_bring_in_their_protocols() {
        let plugins = Plugins::resolve(["rabbitmq_web_mqtt_examples", "rabbitmq_web_stomp_examples", "other"]);
        assert_eq!(plugins.names(), ["rabbitmq_mqtt", "rabbitmq_stomp", "rabbitmq_web_mqtt", "rabbitmq_web_stomp"]);
    }
}
