//! The `stream.*` settings.

use std::path::PathBuf;

use warren_broker::stream::Endpoint;
use warren_stream::{Mechanism, Tuning};

use crate::config::settings::{self, Settings};
use crate::config::value::Listen;

/// The listener unless `stream.listeners.tcp` is set.
pub const DEFAULT_LISTENER: Listen = Listen::Tcp { ip: None, port: 5552 };

/// The settings of the stream protocol.
#[derive(Clone, Debug, Default)]
pub struct StreamSettings {
    /// Without TLS.
    pub tcp: StreamListeners,
    /// With TLS.
    pub ssl: StreamListeners,
    /// Limits.
    pub tuning: Tuning,
    /// Where messages are stored, if not beside the queue log.
    pub data_dir: Option<PathBuf>,
}

/// Listeners, and where clients are told to find them.
#[derive(Clone, Debug, Default)]
pub struct StreamListeners {
    /// The addresses to bind.
    pub addresses: Vec<Listen>,
    /// By default, the host in the node's name.
    pub advertised_host: Option<String>,
    /// By default, the first listener's.
    pub advertised_port: Option<u16>,
}

impl StreamSettings {
    /// What `Metadata` responses say of the node of this name.
    pub fn endpoints(&self, node: &str) -> Vec<Endpoint> {
        let host = self.tcp.advertised_host.as_deref().or(node.rsplit('@').next()).unwrap_or_default();
        let endpoint = |(listeners, tls): (&StreamListeners, bool)| {
            let Listen::Tcp { port, .. } = listeners.addresses.first()? else { return None };
            let host = listeners.advertised_host.as_deref().unwrap_or(host).to_owned();
            Some(Endpoint { host, port: listeners.advertised_port.unwrap_or(*port), tls })
        };
        [(&self.tcp, false), (&self.ssl, true)].into_iter().filter_map(endpoint).collect()
    }
}

/// The frontend's settings. `shared` has those that all protocols share.
pub fn frontend_settings(settings: &Settings, shared: &warren_amqp091::Settings) -> warren_stream::Settings {
    let mechanisms = settings.auth.mechanisms.iter().filter_map(|mechanism| match mechanism {
        settings::Mechanism::Plain => Some(Mechanism::Plain),
        settings::Mechanism::External => Some(Mechanism::External(shared.login_from)),
        settings::Mechanism::AmqPlain | settings::Mechanism::Anonymous => None,
    });
    let properties =
        shared.server_properties.iter().filter_map(|(name, value)| Some((name.into(), value.as_str()?.into())));
    warren_stream::Settings {
        handshake_timeout: shared.handshake_timeout,
        initial_frame_max: shared.initial_frame_max,
        auth_failure_delay: shared.auth_failure_delay,
        max_message_size: shared.max_message_size as usize,
        mechanisms: mechanisms.collect(),
        server_properties: [("cluster_name".to_owned(), shared.cluster_name.clone())]
            .into_iter()
            .chain(properties)
            .collect(),
        tuning: settings.stream.tuning.clone(),
    }
}
