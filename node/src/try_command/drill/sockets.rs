//! Whether a client has given up on a frozen node. The node cannot say so, but the kernel keeps its sockets going.

use std::collections::BTreeSet;

/// A socket's own port and that of its peer.
pub type Ports = (u16, u16);

/// The code of the state ESTABLISHED, which a socket leaves when its peer closes (see `proc_net(5)`).
const ESTABLISHED: &str = "01";

/// Whether the peers of all these IPv4 sockets have closed them. False if the kernel does not tell.
pub fn are_abandoned(sockets: &BTreeSet<Ports>) -> bool {
    std::fs::read_to_string("/proc/net/tcp").is_ok_and(|table| established(&table).is_disjoint(sockets))
}

fn established(table: &str) -> BTreeSet<Ports> {
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let ports = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, own, peer, ESTABLISHED, ..] = fields[..] else { return None };
        port(own).zip(port(peer))
    };
    table.lines().filter_map(ports).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_whose_peer_has_closed_is_not_established() {
        let table = "sl local_address rem_address st tx_queue\n\
                     0: 0100007F:1628 0100007F:A001 01 00000000:00000008\n\
                     1: 0100007F:1628 0100007F:A002 08 00000000:00000001\n";
        assert_eq!(established(table), BTreeSet::from([(5672, 0xA001)]));
    }
}
