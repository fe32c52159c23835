//! Whether a client has given up on a frozen node. The node cannot say so, but the kernel keeps its sockets going.

use std::collections::BTreeSet;

use procfs::net::{TcpNetEntry, TcpState};

/// A socket's own port and that of its peer.
pub type Ports = (u16, u16);

/// Whether the peers of all these IPv4 sockets have closed them. False if the kernel does not tell.
pub fn are_abandoned(sockets: &BTreeSet<Ports>) -> bool {
    // A socket leaves the state ESTABLISHED when its peer closes.
    let is_in_use = |socket: &TcpNetEntry| {
        socket.state == TcpState::Established
            && sockets.contains(&(socket.local_address.port(), socket.remote_address.port()))
    };
    procfs::net::tcp().is_ok_and(|table| !table.iter().any(is_in_use))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_socket_is_abandoned_once_its_peer_has_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = TcpStream::connect(address).unwrap();
        let (mut server, peer) = listener.accept().unwrap();
        let sockets = BTreeSet::from([(address.port(), peer.port())]);
        assert!(!are_abandoned(&sockets));

        drop(client);
        assert_eq!(server.read(&mut [0]).unwrap(), 0);
        assert!(are_abandoned(&sockets));
    }
}
