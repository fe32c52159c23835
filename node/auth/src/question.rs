//! What a backend is told and asked.

use std::net::{IpAddr, Ipv4Addr};

use warren_metastore::projections::Access;
use warren_net::Socket;

/// What is known of a client besides its credentials.
#[derive(Debug, Clone)]
pub struct Client {
    /// Its address.
    pub ip: IpAddr,
    /// Whether logins that are restricted to loopback may come from there.
    pub loopback: bool,
    /// An MQTT client's identifier.
    pub client_id: Option<String>,
    /// The virtual host, if the protocol names it before the login.
    pub vhost: Option<String>,
}

impl Client {
    /// A client at an address.
    pub fn new(ip: IpAddr, loopback: bool) -> Self {
        Client { ip: ip.to_canonical(), loopback, client_id: None, vhost: None }
    }

    /// The other end of a socket.
    pub fn of(socket: &Socket) -> Self {
        Client::new(socket.peer_addr().ip(), socket.is_loopback())
    }

    /// The virtual host in whose line this client's login waits. Clients that name their virtual host only after the
    /// login share one line.
    pub(crate) fn login_line(&self) -> &str {
        self.vhost.as_deref().unwrap_or_default()
    }

    /// The command line, or a client inside the node.
    pub fn local() -> Self {
        Client::new(Ipv4Addr::LOCALHOST.into(), true)
    }
}

/// What a permission is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Resource<'a> {
    /// A queue.
    Queue(&'a str),
    /// An exchange; the default one is matched as `amq.default`.
    Exchange(&'a str),
}

impl<'a> Resource<'a> {
    /// `queue` or `exchange`.
    pub fn kind(self) -> &'static str {
        match self {
            Resource::Queue(_) => "queue",
            Resource::Exchange(_) => "exchange",
        }
    }

    /// The name that permissions are matched against.
    pub fn name(self) -> &'a str {
        match self {
            Resource::Exchange("") => "amq.default",
            Resource::Queue(name) | Resource::Exchange(name) => name,
        }
    }
}

/// What a user wants to do in a virtual host.
#[derive(Debug, Clone, Copy)]
pub enum Question<'a> {
    /// Connect to it.
    Vhost,
    /// Use a queue or an exchange.
    Resource(Access, Resource<'a>),
    /// Use a key on a topic exchange.
    Topic {
        /// Write to publish, read to bind.
        permission: Access,
        /// The exchange.
        exchange: &'a str,
        /// The routing key or binding key.
        key: &'a str,
    },
}

/// A permission's name in scopes, requests and errors.
pub fn permission_name(permission: Access) -> &'static str {
    match permission {
        Access::Configure => "configure",
        Access::Write => "write",
        Access::Read => "read",
    }
}
