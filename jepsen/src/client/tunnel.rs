//! Carries one connection of the AMQP library to a broker's URI.
//!
//! The library takes only TCP sockets. Through a pair of them on loopback it gets Warren's own dialler, so a URI has
//! the same TLS options here as in every other tool.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{copy, split};
use tokio::net::TcpListener;
use warren_client::Uri;

/// The loopback end of a tunnel that is not connected yet.
pub(super) struct Tunnel {
    listener: TcpListener,
    broker: Uri,
}

impl Tunnel {
    pub(super) async fn to(broker: &Uri) -> io::Result<Self> {
        Ok(Tunnel { listener: TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?, broker: broker.clone() })
    }

    /// Where the library connects to.
    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Joins the connection from `client` to the broker, until either of them ends it.
    pub(super) async fn join(&self, client: SocketAddr) -> io::Result<()> {
        // No other process may get a connection that the operator's certificate has authenticated.
        let mut near = loop {
            let (stream, peer) = self.listener.accept().await?;
            if peer == client {
                break stream;
            }
        };
        near.set_nodelay(true)?;
        let far = self.broker.dial().await?;

        tokio::spawn(async move {
            let (mut from_client, mut to_client) = near.split();
            let (mut from_broker, mut to_broker) = split(far);
            // Waiting for both directions would keep the socket of a broker that is cut off.
            tokio::select! {
                _ = copy(&mut from_client, &mut to_broker) => {}
                _ = copy(&mut from_broker, &mut to_client) => {}
            }
        });
        Ok(())
    }
}
