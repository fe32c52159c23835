//! The HTTP listeners. They stay open while the node is drained.

use std::sync::Arc;

use warren_broker::Broker;
use warren_broker::plugins::Plugin;
use warren_http::{ALPN, Route};
use warren_net::{ConnectionLimit, ListenerOptions, TlsAcceptor, reserved_descriptors};

use crate::admin::state::NodeState;
use crate::config::settings::Settings;
use crate::config::value::Listen;
use crate::server::listeners::{ClientListeners, Service};

/// Adds the listeners of the API and the web UI. `routes` makes the routes of other crates.
pub fn add_listeners(
    listeners: &mut ClientListeners,
    state: &Arc<NodeState>,
    broker: &Arc<Broker>,
    routes: &dyn Fn() -> Vec<Route>,
) {
    let settings = &state.configuration.settings;
    let management = &settings.management;
    let api =
        warren_http::Settings { max_message_size: settings.limits.max_message_size as usize, ..management.api.clone() };
    // The API has its own connection limit, so that operators can connect when clients have used up theirs.
    let limit = ConnectionLimit::new(reserved_descriptors() / 4);
    let plain =
        ListenerOptions { limit, handshake_timeout: settings.tls.handshake_timeout, ..ListenerOptions::default() };
    for (protocol, purpose, address, endpoint, tls) in [
        ("http", "HTTP API", management.http(), &management.tcp, None),
        ("https", "HTTP API over TLS", management.https(), &management.ssl, management.tls.clone()),
    ] {
        let Some(address) = address else { continue };
        let handler = warren_http::handler(state.clone(), Arc::clone(broker), api.clone(), endpoint.options, routes());
        let options = listener_options(&plain, tls, endpoint.max_connections);
        let plugin = Some(Plugin::Management.name());
        listeners.add(Service {
            addresses: settings.listeners.confine([address]),
            protocol,
            purpose,
            plugin,
            options,
            handler,
        });
    }
    if !management.names_http_port() {
        listeners.make_optional("http");
    }
    add_metrics_listeners(listeners, state, &plain);
}

fn add_metrics_listeners(listeners: &mut ClientListeners, state: &Arc<NodeState>, plain: &ListenerOptions) {
    let settings = &state.configuration.settings;
    let metrics = &settings.prometheus;
    // The metrics endpoint has its own connection limit too, so that a busy API cannot block scrapes.
    let limit = ConnectionLimit::new(reserved_descriptors() / 8);
    for (protocol, purpose, address, binding, tls) in [
        ("http/prometheus", "Prometheus exporter API over HTTP", metrics.http(), &metrics.tcp, None),
        ("https/prometheus", "Prometheus exporter API over TLS", metrics.https(), &metrics.ssl, metrics.tls.clone()),
    ] {
        let Some(address) = address else { continue };
        let handler =
            warren_http::serve(warren_prometheus::router(state.clone(), metrics.endpoint.clone()), binding.options);
        let options = ListenerOptions { limit: limit.clone(), ..listener_options(plain, tls, binding.max_connections) };
        let plugin = Some(Plugin::Prometheus.name());
        listeners.add(Service {
            addresses: settings.listeners.confine([address]),
            protocol,
            purpose,
            plugin,
            options,
            handler,
        });
        if binding.port.is_none() {
            listeners.make_optional(protocol);
        }
    }
}

/// The addresses without which the node does not start. It does without a default port that is taken.
pub fn required_addresses(settings: &Settings) -> Vec<Listen> {
    let Settings { management, prometheus, plugins, .. } = settings;
    let mut addresses = Vec::new();
    if plugins.contains(Plugin::Management.name()) {
        addresses.extend(management.http().filter(|_| management.names_http_port()));
        addresses.extend(management.https());
    }
    if plugins.contains(Plugin::Prometheus.name()) {
        addresses.extend(prometheus.http().filter(|_| prometheus.tcp.port.is_some()));
        addresses.extend(prometheus.https().filter(|_| prometheus.ssl.port.is_some()));
    }
    settings.listeners.confine(addresses)
}

fn listener_options(
    plain: &ListenerOptions,
    tls: Option<TlsAcceptor>,
    max_connections: Option<u64>,
) -> ListenerOptions {
    ListenerOptions {
        tls: tls.map(|tls| tls.with_alpn(ALPN)),
        max_connections: max_connections.map(|max| ConnectionLimit::new(max.try_into().unwrap_or(usize::MAX))),
        ..plain.clone()
    }
}
