//! The types with which a protocol describes its keys, listeners, listings and metrics to the rest of the binary.

use std::sync::Arc;

use serde_json::Value;
use warren_broker::Broker;
use warren_broker::stats::MetricFamily;
use warren_management::connections::ConnectionInfo;
use warren_net::{Handler, ListenerOptions};

use super::Drafts;
use crate::config::Problem;
use crate::config::inert::InertKey;
use crate::config::keys::Key;
use crate::config::overlay::ProtectiveTerm;
use crate::config::protective::ProtectiveKey;
use crate::config::section::Section;
use crate::config::settings::{Listeners, Settings};
use crate::config::value::Listen;
use crate::server::listeners::Service;

/// Turns a frontend's draft into its settings. The lists take problems and warnings, in this order.
type Finish = fn(&mut Drafts, &mut Settings, &mut Vec<Problem>, &mut Vec<Problem>);

/// All that the binary knows of a protocol.
pub struct Frontend {
    /// Its plugins, and the prefixes of their keys.
    pub sections: &'static [Section],
    /// The heading above its keys in `docs/reference/configuration.md`.
    pub topic: &'static str,
    /// The keys that it reads.
    pub keys: &'static [Key],
    /// RabbitMQ's keys that have no effect here. They are tried after all keys that are read.
    pub inert_keys: &'static [InertKey],
    /// Keys that restrict access: one that is ignored or misspelt stops the boot.
    pub protective_keys: &'static [ProtectiveKey],
    /// Keys with a listener's address: a misspelt one stops the boot.
    pub address_keys: &'static [&'static str],
    /// Erlang settings that restrict access and have no key.
    pub protective_terms: &'static [ProtectiveTerm],
    /// Runs once all lines are read and the core's settings are complete, but for TLS and the environment.
    pub finish: Finish,
    /// Its kinds of listeners.
    pub listeners: &'static [ListenerKind],
    /// Starts it, whether or not its plugins are enabled: they may be at any time. The listeners are opened later.
    pub start: fn(&Context<'_>) -> Vec<Service>,
    /// Commands that list its connections, which `list_connections` then leaves out.
    pub listings: &'static [ConnectionListing],
    /// Values of a connection's `protocol` that tables print as Erlang terms, each with its term.
    pub protocol_terms: &'static [(&'static str, &'static str)],
    /// The metrics that only it has.
    pub metrics: fn(&Broker) -> Vec<MetricFamily>,
}

/// What a frontend is started with.
pub struct Context<'a> {
    /// The node.
    pub broker: &'a Arc<Broker>,
    /// Its configuration.
    pub settings: &'a Settings,
    /// The settings of AMQP 0-9-1, whose limits and timeouts other protocols take over.
    pub shared: &'a warren_amqp091::Settings,
    /// The options of a listener without TLS, from `tcp_listen_options` and `proxy_protocol`.
    pub plain: &'a ListenerOptions,
}

/// One protocol, with or without TLS.
pub struct ListenerKind {
    /// As listings name it, such as `amqp/ssl`.
    pub protocol: &'static str,
    /// Other names that health checks accept, in lower case.
    pub aliases: &'static [&'static str],
    /// As logs and listings describe it.
    pub purpose: &'static str,
    /// The plugin without which it stays closed.
    pub plugin: Option<&'static str>,
    /// Its port where the configuration names none.
    pub default_port: Option<u16>,
    /// Whether it has TLS with the certificates of `ssl_options`.
    pub uses_ssl_options: bool,
    /// A key that sets its address and port, for messages to operators.
    pub key: &'static str,
    /// The listeners as they are configured, some perhaps without an address.
    pub addresses: fn(&Settings) -> Vec<Listen>,
    /// How `local-cluster` sets it up, if any free port will do.
    pub local: Option<LocalListener>,
}

impl ListenerKind {
    /// The listeners of a plain protocol that has no lines of its own. It has none if its TLS twin requires client
    /// certificates, since a password would be enough on the plain port.
    pub fn default_addresses(&self, twin_requires_certificates: bool, listeners: &mut Listeners) -> Vec<Listen> {
        if twin_requires_certificates {
            listeners.replaced.push(self.protocol);
            return Vec::new();
        }
        self.default_port.map(|port| Listen::Tcp { ip: None, port }).into_iter().collect()
    }

    /// The addresses to bind. AMQP's own listeners are on all addresses unless they name one.
    pub fn bound_addresses(&self, settings: &Settings) -> Vec<Listen> {
        settings.listeners.confine((self.addresses)(settings))
    }

    /// Whether the node opens it at boot.
    pub fn is_enabled(&self, settings: &Settings) -> bool {
        self.plugin.is_none_or(|plugin| settings.plugins.contains(plugin))
    }

    /// Its listeners, not open yet.
    pub fn service(&self, settings: &Settings, mut options: ListenerOptions, handler: Handler) -> Service {
        if self.uses_ssl_options {
            options.tls = settings.tls.clients.clone();
        }
        let ListenerKind { protocol, purpose, plugin, .. } = *self;
        Service { addresses: self.bound_addresses(settings), protocol, purpose, plugin, options, handler }
    }
}

/// A listener of the nodes of `local-cluster`.
pub struct LocalListener {
    /// Its column in the table of addresses.
    pub heading: &'static str,
    /// What follows the port there.
    pub path: &'static str,
    /// The environment variable in which `warren try` passes its URL.
    pub variable: &'static str,
    /// The scheme of that URL.
    pub scheme: &'static str,
    /// The port that the first node prefers, given the number of nodes. The others count up from it.
    pub first_port: fn(u16) -> u16,
    /// The lines that open it on this port of 127.0.0.1.
    pub configuration: fn(u16) -> String,
}

/// A command that lists the connections of one protocol.
pub struct ConnectionListing {
    /// The command's name.
    pub command: &'static str,
    /// Printed before the rows.
    pub banner: &'static str,
    /// Its line in the help.
    pub about: &'static str,
    /// What the `protocol` of its connections begins with.
    pub protocol: &'static str,
    /// All columns.
    pub columns: &'static [&'static str],
    /// Those shown unless others are asked for.
    pub default_columns: &'static [&'static str],
    /// A connection with those columns.
    pub row: fn(ConnectionInfo) -> Value,
}

impl ConnectionListing {
    /// Whether it lists this connection.
    pub fn covers(&self, connection: &ConnectionInfo) -> bool {
        connection.protocol.starts_with(self.protocol)
    }
}
