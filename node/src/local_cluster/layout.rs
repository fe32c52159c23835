//! The names, ports and configuration of a local cluster's nodes.

use std::io;
use std::net::{Ipv4Addr, TcpListener};

use tokio::net::TcpSocket;

use super::Error;
use crate::config::environment;
use crate::config::settings::{AMQP_PORT, PEER_PORT};
use crate::frontends::{self, LocalListener};

/// One node's name and ports, all on 127.0.0.1.
#[derive(Clone)]
pub struct Layout {
    /// The part of its name before `@localhost`.
    pub name: String,
    pub amqp: u16,
    pub peer: u16,
    pub http: u16,
    pub metrics: u16,
    /// One for each of the [`local_listeners`].
    frontends: Vec<u16>,
}

/// Which ports the nodes get.
#[derive(Clone, Copy)]
pub enum Ports {
    /// The AMQP and peer ports of the `WARREN_RUN_` variables, else the default ones. These must be free; for the other
    /// protocols, any free port will do.
    FromEnvironment,
    /// The default ports of all client protocols, which must be free.
    Standard,
    /// Any that are free.
    Free,
}

/// The listeners that a node has beside AMQP, the web UI and the metrics.
pub fn local_listeners() -> impl Iterator<Item = &'static LocalListener> {
    frontends::listeners().filter_map(|kind| kind.local.as_ref())
}

/// Keeps the kernel from giving a port to an outgoing connection, or to a program that asks for any port, while its
/// node is down. The socket is bound and does not listen, so the node can.
pub struct Reservation(TcpSocket);

impl Reservation {
    /// Port 0 stands for any that is free.
    fn new(port: u16) -> io::Result<Self> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
        Ok(Reservation(socket))
    }
}

impl Layout {
    /// Lays out `count` nodes.
    pub fn choose(count: u16, choice: Ports) -> Result<(Vec<Layout>, Vec<Reservation>), Error> {
        let any = || vec![0; count.into()];
        let (mut amqp, mut peer) = match choice {
            Ports::FromEnvironment => (
                ports("WARREN_RUN_AMQP_PORTS", count, AMQP_PORT, 1)?,
                ports("WARREN_RUN_PEER_PORTS", count, PEER_PORT, 10)?,
            ),
            Ports::Standard => ((0..count).map(|index| AMQP_PORT + index).collect(), any()),
            Ports::Free => (any(), any()),
        };

        let mut reservations = Vec::new();
        // Each port stays reserved until all are chosen, so that no port is chosen twice.
        let mut held = Vec::new();
        let mut reserve = |port: u16| {
            let reservation = Reservation::new(port).map_err(|error| Error::Port(port, error))?;
            let address = reservation.0.local_addr()?;
            held.push(TcpListener::bind(address).map_err(|error| Error::Port(port, error))?);
            reservations.push(reservation);
            Ok::<_, Error>(address.port())
        };
        for port in amqp.iter_mut().chain(&mut peer) {
            *port = reserve(*port)?;
        }

        // Without the default AMQP port, avoid the other default ports too. They probably belong to another broker.
        let is_default = amqp.contains(&AMQP_PORT);
        let mut prefer = |port: u16| match choice {
            Ports::Standard => reserve(port),
            Ports::FromEnvironment if is_default => reserve(port).or_else(|_| reserve(0)),
            Ports::FromEnvironment | Ports::Free => reserve(0),
        };
        let mut nodes = Vec::new();
        for (index, (amqp, peer)) in (0..).zip(amqp.into_iter().zip(peer)) {
            nodes.push(Layout {
                name: format!("w{}", index + 1),
                amqp,
                peer,
                http: prefer(15672 + index)?,
                metrics: prefer(15692 + index)?,
                frontends: local_listeners()
                    .map(|listener| prefer((listener.first_port)(count) + index))
                    .collect::<Result<_, _>>()?,
            });
        }
        Ok((nodes, reservations))
    }

    /// Each of the [`local_listeners`] with its port.
    pub fn frontend_ports(&self) -> impl Iterator<Item = (&'static LocalListener, u16)> {
        local_listeners().zip(self.frontends.iter().copied())
    }

    /// The lines of configuration that set the node's listeners and peers.
    pub fn configuration(&self, cluster: &[Layout]) -> String {
        let Layout { amqp, peer, http, metrics, .. } = self;
        let mut text = format!(
            "listeners.tcp.1 = 127.0.0.1:{amqp}
peer.ip = 127.0.0.1
peer.port = {peer}
management.tcp.ip = 127.0.0.1
management.tcp.port = {http}
prometheus.tcp.ip = 127.0.0.1
prometheus.tcp.port = {metrics}
"
        );
        text.extend(self.frontend_ports().map(|(listener, port)| (listener.configuration)(port)));
        for Layout { name, peer, .. } in cluster {
            text += &format!("cluster_formation.classic_config.nodes.{name} = {name}@localhost:{peer}\n");
        }
        text
    }
}

fn ports(variable: &'static str, count: u16, first: u16, step: u16) -> Result<Vec<u16>, Error> {
    let Some(list) = environment::process(variable).filter(|list| !list.is_empty()) else {
        return Ok((0..count).map(|index| first + index * step).collect());
    };
    let words = list.split([' ', ',']).filter(|word| !word.is_empty()).take(count.into());
    let ports: Vec<u16> = words.filter_map(|word| word.parse().ok()).filter(|port| *port != 0).collect();
    if ports.len() == usize::from(count) { Ok(ports) } else { Err(Error::PortList(variable, count)) }
}
