//! The sockets that clients connect to. They are opened last when a node starts; an operator may close them for a
//! while.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use warren_broker::Broker;
use warren_broker::plugins::Plugins;
use warren_management::Listening;
use warren_management::listener_health::ADMINISTRATIVE;
use warren_net::{Handler, Listener, ListenerOptions, TcpOptions};

use crate::config::settings::Settings;
use crate::config::value::Listen;
use crate::frontends::{self, Context};

/// Why a socket could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address is not to be had.
    #[error("cannot listen on {0}: {1}")]
    Unusable(String, io::Error),
}

/// One protocol with or without TLS, and the addresses that serve it.
pub struct Service {
    pub addresses: Vec<Listen>,
    /// As listings name it, such as `amqp/ssl`.
    pub protocol: &'static str,
    pub purpose: &'static str,
    /// The plugin without which it stays closed.
    pub plugin: Option<&'static str>,
    pub options: ListenerOptions,
    pub handler: Handler,
}

impl Service {
    fn is_enabled(&self, plugins: Plugins) -> bool {
        self.plugin.is_none_or(|plugin| plugins.contains(plugin))
    }

    fn is_amqp(&self) -> bool {
        matches!(self.protocol, "amqp" | "amqp/ssl")
    }

    fn ports(&self) -> impl Iterator<Item = u16> {
        self.addresses.iter().filter_map(|listen| match listen {
            Listen::Tcp { port, .. } => Some(*port),
            Listen::Unix(_) => None,
        })
    }
}

/// The client listeners of a node.
pub struct ClientListeners {
    services: Vec<Service>,
    /// Protocols that the node starts without if their port is taken.
    optional: Vec<&'static str>,
    plugins: tokio::sync::watch::Receiver<Plugins>,
    open: Mutex<Vec<(Listening, JoinHandle<()>)>>,
    /// Whether clients are served. Held during a change.
    turn: tokio::sync::Mutex<bool>,
}

impl ClientListeners {
    /// Starts the frontends. None of their listeners is open.
    pub fn new(settings: &Settings, shared: &warren_amqp091::Settings, broker: &Arc<Broker>) -> Self {
        let listeners = &settings.listeners;
        let plugins = broker.plugin_changes();
        let plain = ListenerOptions {
            tcp: TcpOptions {
                backlog: listeners.backlog,
                nodelay: listeners.nodelay,
                keepalive: listeners.keepalive,
                reset_on_close: listeners.linger && listeners.linger_timeout == 0,
                sndbuf: bytes(listeners.sndbuf),
                recbuf: bytes(listeners.recbuf),
            },
            proxy_protocol: listeners.proxy_protocol,
            handshake_timeout: settings.tls.handshake_timeout,
            ..ListenerOptions::default()
        };
        let context = Context { broker, settings, shared, plain: &plain };
        let services = frontends::ALL.iter().flat_map(|frontend| (frontend.start)(&context)).collect();
        ClientListeners {
            services,
            optional: Vec::new(),
            plugins,
            open: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Adds a listener, which is not open yet.
    pub fn add(&mut self, service: Service) {
        self.services.push(service);
    }

    /// Lets the node start without a protocol whose default port is taken, as it is when a host runs several nodes.
    pub fn make_optional(&mut self, protocol: &'static str) {
        self.optional.push(protocol);
    }

    /// Opens them for the first time.
    pub fn start(&mut self) -> Result<(), ListenError> {
        let plugins = *self.plugins.borrow();
        self.open_missing(plugins)?;
        *self.turn.get_mut() = true;
        Ok(())
    }

    /// Opens them again unless they are open.
    pub async fn open(&self) -> Result<(), ListenError> {
        let mut serving = self.turn.lock().await;
        let plugins = *self.plugins.borrow();
        self.open_missing(plugins)?;
        *serving = true;
        Ok(())
    }

    /// Opens the listeners of the core and of `plugins` that are not open. All are bound before the first one serves.
    fn open_missing(&self, plugins: Plugins) -> Result<(), ListenError> {
        let listening = self.listening();
        let is_missing = |service: &&Service| {
            service.is_enabled(plugins) && !listening.iter().any(|open| open.protocol == service.protocol)
        };
        let mut missing: Vec<(usize, &Service)> = self.services.iter().filter(is_missing).enumerate().collect();
        missing.sort_by_key(|(_, service)| self.bind_order(service));

        let mut bound = Vec::new();
        for (position, service) in missing {
            for listen in &service.addresses {
                let listener = match bind(listen, &service.options) {
                    Err(error) if self.optional.contains(&service.protocol) => {
                        tracing::warn!(%error, "not serving {}: configure a free port for it", service.purpose);
                        continue;
                    }
                    bound => bound?,
                };
                let address =
                    listener.local_addr().map_err(|error| ListenError::Unusable(listen.to_string(), error))?;
                bound.push((position, service, listen, address, listener));
            }
        }

        // Listings and the log keep the order of `services`.
        bound.sort_by_key(|(position, ..)| *position);
        let mut open = self.open.lock();
        for (_, Service { protocol, purpose, options, handler, .. }, listen, address, listener) in bound {
            let mut listening = Listening { tls: options.tls.clone(), ..Listening::new(address, protocol, purpose) };
            let address = match listen {
                Listen::Tcp { .. } => address.to_string(),
                Listen::Unix(_) => {
                    listening.interface = listen.to_string();
                    listen.to_string()
                }
            };
            tracing::info!(%address, "listening for {purpose}");
            // Testcontainers waits for RabbitMQ's exact line, so the address is in the text instead of a field.
            match *protocol {
                "amqp" => tracing::info!("started TCP listener on {address}"),
                "amqp/ssl" => tracing::info!("started TLS (SSL) listener on {address}"),
                _ => {}
            }
            open.push((listening, listener.serve(handler.clone())));
        }
        Ok(())
    }

    /// Probes and scripts take an open AMQP port for a node that is ready, so the other ports open before it.
    fn bind_order(&self, service: &Service) -> u8 {
        let mut amqp_ports = self.services.iter().filter(|other| other.is_amqp()).flat_map(Service::ports);
        match service.protocol {
            "amqp/ssl" => 1,
            "amqp" => 2,
            // A protocol that has the same port as AMQP binds last, so that AMQP gets the port.
            _ if amqp_ports.any(|amqp| service.ports().any(|port| port == amqp)) => 3,
            _ => 0,
        }
    }

    /// Closes those that carry messages: no client can connect once this returns. Connections stay.
    pub async fn close(&self) {
        let mut serving = self.turn.lock().await;
        *serving = false;
        let open: Vec<_> =
            self.open.lock().extract_if(.., |(open, _)| !ADMINISTRATIVE.contains(&open.protocol)).collect();
        for (_, task) in open {
            task.abort();
            // The socket is closed with its task.
            let _ = task.await;
        }
    }

    /// Changes the enabled plugins, unless a listener cannot be opened. Suspended listeners stay closed.
    pub async fn set_plugins(&self, broker: &Broker, plugins: Plugins) -> Result<(), ListenError> {
        let serving = self.turn.lock().await;
        if *serving {
            self.open_missing(plugins)?;
        }
        broker.set_plugins(plugins);
        let is_disabled = |protocol: &str| {
            self.services.iter().any(|service| service.protocol == protocol && !service.is_enabled(plugins))
        };
        let disabled: Vec<_> = self.open.lock().extract_if(.., |(open, _)| is_disabled(open.protocol)).collect();
        for (_, task) in disabled {
            task.abort();
            let _ = task.await;
        }
        Ok(())
    }

    /// Those that are open.
    pub fn listening(&self) -> Vec<Listening> {
        self.open.lock().iter().map(|(listening, _)| listening.clone()).collect()
    }
}

fn bytes(limit: Option<u64>) -> Option<usize> {
    limit.map(|most| usize::try_from(most).unwrap_or(usize::MAX))
}

/// All addresses: of both families where the machine has IPv6.
pub fn any_address() -> IpAddr {
    match std::net::TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)) {
        Ok(_) => Ipv6Addr::UNSPECIFIED.into(),
        Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    }
}

/// Finds addresses that the host lacks or that two listeners claim. It binds no configured port: the node may have it.
pub fn check(settings: &Settings) -> Result<(), ListenError> {
    let mut claimed: Vec<(Option<IpAddr>, u16)> = Vec::new();
    let addresses = required_addresses(settings);
    for (at, listen) in addresses.iter().enumerate() {
        let unusable = |error| ListenError::Unusable(listen.to_string(), error);
        let (ip, port) = match listen {
            Listen::Tcp { ip, port } => (*ip, *port),
            Listen::Unix(_) if addresses[..at].contains(listen) => {
                return Err(unusable(io::Error::other("another listener of this node has that path")));
            }
            Listen::Unix(_) => continue,
        };
        if let Some(ip) = ip {
            std::net::TcpListener::bind((ip, 0)).map_err(unusable)?;
        }

        if port != 0 && claimed.iter().any(|(other, taken)| *taken == port && overlap(ip, *other)) {
            return Err(unusable(io::Error::other("another listener of this node has that port")));
        }
        claimed.push((ip, port));
    }
    check_socket_paths(settings)
}

/// Finds paths that cannot hold a Unix socket on this host.
pub fn check_socket_paths(settings: &Settings) -> Result<(), ListenError> {
    for listen in required_addresses(settings) {
        let Listen::Unix(path) = &listen else { continue };
        warren_net::check_socket_path(path).map_err(|error| ListenError::Unusable(listen.to_string(), error))?;
    }
    Ok(())
}

/// Finds addresses that another program holds, by binding each for a moment. The node itself has those in `held`.
pub fn check_free(settings: &Settings, held: &[SocketAddr]) -> Result<(), ListenError> {
    for listen in required_addresses(settings) {
        let Listen::Tcp { ip, port } = listen else { continue };
        // A socket on `::` also covers all IPv4 addresses.
        let specific = |ip: Option<IpAddr>| ip.filter(|ip| *ip != Ipv6Addr::UNSPECIFIED);
        if !held.iter().any(|own| own.port() == port && overlap(specific(ip), specific(Some(own.ip())))) {
            bind(&listen, &ListenerOptions::default())?;
        }
    }
    Ok(())
}

/// The addresses without which the node does not start.
fn required_addresses(settings: &Settings) -> Vec<Listen> {
    let enabled = frontends::listeners().filter(|kind| kind.is_enabled(settings));
    let mut all: Vec<Listen> = enabled.flat_map(|kind| kind.bound_addresses(settings)).collect();
    all.extend(crate::server::http::required_addresses(settings));
    all.push(Listen::Tcp { ip: settings.peer.ip, port: settings.peer.port });
    all
}

/// Whether two listeners on one port would collide. `None` stands for all addresses.
fn overlap(a: Option<IpAddr>, b: Option<IpAddr>) -> bool {
    a.zip(b).is_none_or(|(a, b)| a == b || (a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified())))
}

fn bind(listen: &Listen, options: &ListenerOptions) -> Result<Listener, ListenError> {
    let bound = match listen {
        Listen::Tcp { ip, port } => {
            Listener::bind(SocketAddr::new(ip.unwrap_or_else(any_address), *port), options.clone())
        }
        Listen::Unix(path) => Listener::bind_unix(path, options.clone()),
    };
    bound.map_err(|error| ListenError::Unusable(listen.to_string(), error))
}
