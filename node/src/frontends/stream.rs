//! The stream protocol: its keys `stream.*` and its listeners. `stream.data_dir` belongs to the core, which stores
//! streams without this frontend too.

use std::mem::take;
use std::sync::Arc;

use warren_broker::plugins::Plugin;
use warren_broker::stream::Endpoint;
use warren_net::ListenerOptions;
use warren_stream::{Mechanism, Tuning};

use super::{Context, Drafts, Frontend, ListenerKind, LocalListener};
use crate::config::Problem;
use crate::config::erlang::Shape;
use crate::config::inert::{Why, any};
use crate::config::keys::{Key, key, name, set};
use crate::config::listener_list::ListenerList;
use crate::config::section::Section;
use crate::config::settings::{self, Settings as NodeSettings};
use crate::config::value::{self, Listen};
use crate::server::listeners::Service;

const PLUGIN: &str = Plugin::Stream.name();
const PORT: u16 = 5552;

pub const FRONTEND: Frontend = Frontend {
    sections: &[Section {
        plugin: PLUGIN,
        prefix: "stream",
        enables_plugin: true,
        renamed: &[("ssl_listeners", "stream.listeners.ssl"), ("tcp_listeners", "stream.listeners.tcp")],
        shapes: &[
            ("stream.listeners.tcp|ssl", Shape::Listeners),
            ("stream.advertised_host|advertised_port|advertised_tls_host|advertised_tls_port", Shape::Optional),
        ],
    }],
    topic: "Stream protocol",
    keys: KEYS,
    inert_keys: &[("stream.**", any, Why::NotYet)],
    protective_keys: &[("stream.max_connections|proxy_protocol|initial_frame_max", &["infinity", "false"])],
    address_keys: &["stream.listeners.tcp", "stream.listeners.tcp|ssl.*"],
    protective_terms: &[("rabbitmq_stream.tcp_listen_options.ip|ifaddr", &[], "give each listener its address")],
    finish,
    listeners: &[PLAIN, SECURE],
    start,
    listings: &[],
    protocol_terms: &[],
    metrics: |_| Vec::new(),
};

const PLAIN: ListenerKind = ListenerKind {
    protocol: "stream",
    aliases: &[],
    purpose: "the stream protocol",
    plugin: Some(PLUGIN),
    default_port: Some(PORT),
    uses_ssl_options: false,
    key: "stream.listeners.tcp.default",
    addresses: |settings| settings.frontends.stream.tcp.addresses.clone(),
    local: Some(LocalListener {
        heading: "streams",
        path: "",
        variable: "STREAM_URL",
        scheme: "rabbitmq-stream",
        first_port: |_| PORT,
        configuration: |port| {
            format!("stream.listeners.tcp.1 = 127.0.0.1:{port}\nstream.advertised_host = 127.0.0.1\n")
        },
    }),
};

const SECURE: ListenerKind = ListenerKind {
    protocol: "stream/ssl",
    aliases: &[],
    purpose: "the stream protocol over TLS",
    plugin: Some(PLUGIN),
    default_port: None,
    uses_ssl_options: true,
    key: "stream.listeners.ssl.default",
    addresses: |settings| settings.frontends.stream.ssl.addresses.clone(),
    local: None,
};

const KEYS: &[Key] = &[
    key("stream.listeners.tcp", "", "`none`, or a port or address")
        .parsed(|d, key, v| d.frontends.stream.tcp.set(key, v))
        .also(&["stream.listeners.tcp.*"])
        .unset("5552"),
    key("stream.listeners.ssl", "", "the same with TLS")
        .parsed(|d, key, v| d.frontends.stream.ssl.set(key, v))
        .also(&["stream.listeners.ssl.*"])
        .unset("none"),
    key("stream.advertised_host", "", "where clients are sent")
        .parsed(|d, _, v| name(d.settings.frontends.stream.tcp.advertised_host.insert(String::new()), v))
        .unset("the host in the node's name"),
    key("stream.advertised_tls_host", "", "where clients with TLS are sent")
        .parsed(|d, _, v| name(d.settings.frontends.stream.ssl.advertised_host.insert(String::new()), v))
        .unset("as without TLS"),
    key("stream.advertised_port", "", "the port that clients are sent to")
        .parsed(|d, _, v| set(&mut d.settings.frontends.stream.tcp.advertised_port, value::port(v).map(Some)))
        .unset("the first listener's"),
    key("stream.advertised_tls_port", "", "the same for clients with TLS")
        .parsed(|d, _, v| set(&mut d.settings.frontends.stream.ssl.advertised_port, value::port(v).map(Some)))
        .unset("the first TLS listener's"),
    key("stream.proxy_protocol", "", "connections begin with a PROXY header")
        .parsed(|d, _, v| set(&mut d.settings.frontends.stream.proxy_protocol, value::boolean(v).map(Some)))
        .unset("as `proxy_protocol`"),
    key("stream.frame_max", "1048576", "largest frame from a client, in bytes; 0 leaves it to `max_message_size`")
        .parsed(|d, _, v| {
            set(&mut d.settings.frontends.stream.tuning.frame_max, value::integer(v, 0..=512 << 20).map(|n| n as u32))
        }),
    key("stream.initial_frame_max", "", "largest frame before negotiation, in bytes")
        .parsed(|d, _, v| {
            let size = value::integer(v, 1..=i32::MAX as u64).map(|n| Some(n as u32));
            set(&mut d.settings.frontends.stream.initial_frame_max, size)
        })
        .lenient()
        .unset("as `initial_frame_max`"),
    key("stream.heartbeat", "60", "proposed heartbeat, in seconds").parsed(|d, _, v| {
        set(&mut d.settings.frontends.stream.tuning.heartbeat, value::integer(v, 0..=65_535).map(|n| n as u16))
    }),
    key("stream.initial_credits", "50000", "unconfirmed messages at which a connection is no longer read").parsed(
        |d, _, v| set(&mut d.settings.frontends.stream.tuning.initial_credits, value::integer(v, 1..=u32::MAX.into())),
    ),
    key("stream.credits_required_for_unblocking", "12500", "confirms after which it is read again").parsed(
        |d, _, v| {
            set(
                &mut d.settings.frontends.stream.tuning.credits_required_for_unblocking,
                value::integer(v, 0..=u32::MAX.into()),
            )
        },
    ),
    key("stream.max_connections", "infinity", "stream connections per node")
        .limit(|s| &mut s.frontends.stream.tuning.max_connections),
    key("stream.max_super_stream_partitions", "1000", "partitions of a super stream that a stream client creates")
        .limit(|s| &mut s.frontends.stream.tuning.max_super_stream_partitions),
    key("stream.max_uncompressed_sub_entry_batch_size", "64MiB", "size that a sub-batch may declare").parsed(
        |d, _, v| set(&mut d.settings.frontends.stream.tuning.max_uncompressed_sub_entry_batch_size, value::bytes(v)),
    ),
];

/// The settings of the stream protocol.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Without TLS.
    tcp: StreamListeners,
    /// With TLS.
    ssl: StreamListeners,
    /// Whether connections begin with a PROXY header. By default, they do if AMQP connections do.
    proxy_protocol: Option<bool>,
    /// By default, that of AMQP.
    initial_frame_max: Option<u32>,
    /// Limits.
    tuning: Tuning,
}

/// Listeners, and where clients are told to find them.
#[derive(Clone, Debug, Default)]
struct StreamListeners {
    /// The addresses to bind.
    addresses: Vec<Listen>,
    /// By default, the host in the node's name.
    advertised_host: Option<String>,
    /// By default, the first listener's.
    advertised_port: Option<u16>,
}

/// The lines of `stream.listeners` that have been read.
#[derive(Debug, Default)]
pub struct Draft {
    tcp: ListenerList,
    ssl: ListenerList,
}

fn finish(drafts: &mut Drafts, settings: &mut NodeSettings, _: &mut Vec<Problem>, warnings: &mut Vec<Problem>) {
    let Draft { tcp, ssl } = take(&mut drafts.stream);
    let own = &mut settings.frontends.stream;
    let listeners = &mut settings.listeners;
    own.ssl.addresses = ssl.finish("stream.listeners.ssl", warnings).unwrap_or_default();
    let is_mutual = listeners.requires_certificates && !own.ssl.addresses.is_empty();
    let plain = tcp.finish("stream.listeners.tcp", warnings);
    own.tcp.addresses = plain.unwrap_or_else(|| PLAIN.default_addresses(is_mutual, listeners));
}

fn start(context: &Context<'_>) -> Vec<Service> {
    let &Context { broker, settings, plain, .. } = context;
    let handler = warren_stream::handler(Arc::clone(broker), frontend_settings(context));
    let endpoints = settings.frontends.stream.endpoints(broker.name());
    let plugins = broker.plugin_changes();
    broker
        .router()
        .streams()
        .clients
        .advertise(endpoints, Box::new(move || plugins.borrow().is_enabled(Plugin::Stream)));

    let proxy_protocol = settings.frontends.stream.proxy_protocol.unwrap_or(plain.proxy_protocol);
    let options = ListenerOptions { proxy_protocol, ..plain.clone() };
    [PLAIN, SECURE].map(|kind| kind.service(settings, options.clone(), handler.clone())).into()
}

impl Settings {
    /// What `Metadata` responses say of the node of this name.
    fn endpoints(&self, node: &str) -> Vec<Endpoint> {
        let host = self.tcp.advertised_host.as_deref().or(node.rsplit('@').next()).unwrap_or_default();
        let endpoint = |(listeners, tls): (&StreamListeners, bool)| {
            let bound = listeners.addresses.iter().find_map(|listen| match listen {
                Listen::Tcp { port, .. } => Some(*port),
                Listen::Unix(_) => None,
            });
            // Behind a proxy, a listener on a Unix socket has only the advertised port.
            let port = listeners.advertised_port.or(bound).filter(|_| !listeners.addresses.is_empty())?;
            let host = listeners.advertised_host.as_deref().unwrap_or(host).to_owned();
            Some(Endpoint { host, port, tls })
        };
        [(&self.tcp, false), (&self.ssl, true)].into_iter().filter_map(endpoint).collect()
    }
}

/// The frontend's settings. `shared` has those that all protocols share.
fn frontend_settings(&Context { settings, shared, .. }: &Context<'_>) -> warren_stream::Settings {
    let mechanisms = settings.auth.mechanisms.iter().filter_map(|mechanism| match mechanism {
        settings::Mechanism::Plain => Some(Mechanism::Plain),
        settings::Mechanism::External => Some(Mechanism::External(shared.login_from)),
        settings::Mechanism::Anonymous => {
            settings.auth.anonymous.clone().map(|(user, password)| Mechanism::Anonymous { user, password })
        }
        settings::Mechanism::AmqPlain => None,
    });
    let properties =
        shared.server_properties.iter().filter_map(|(name, value)| Some((name.into(), value.as_str()?.into())));
    warren_stream::Settings {
        handshake_timeout: shared.handshake_timeout,
        initial_frame_max: settings.frontends.stream.initial_frame_max.unwrap_or(shared.initial_frame_max),
        auth_failure_delay: shared.auth_failure_delay,
        max_message_size: shared.max_message_size as usize,
        mechanisms: mechanisms.collect(),
        server_properties: [("cluster_name".to_owned(), shared.cluster_name.clone())]
            .into_iter()
            .chain(properties)
            .collect(),
        tuning: settings.frontends.stream.tuning.clone(),
    }
}

impl super::Settings {
    /// Whether there are stream listeners that follow the core's `proxy_protocol`.
    pub fn streams_inherit_proxy_protocol(&self) -> bool {
        let Settings { tcp, ssl, proxy_protocol, .. } = &self.stream;
        proxy_protocol.is_none() && [tcp, ssl].iter().any(|listeners| !listeners.addresses.is_empty())
    }
}
