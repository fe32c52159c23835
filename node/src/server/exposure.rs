//! The address of the peer port, and a report of the ports that other listeners' settings have narrowed or closed.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use procfs::net::TcpState;
use warren_broker::membership::contacts::contacts;
use warren_broker::membership::identity_file::NodeIdentity;
use warren_broker::plugins::Plugin;

use super::listeners::any_address;
use crate::config::Configuration;
use crate::config::settings::{AMQP_PORT, Settings};
use crate::config::value::Listen;
use crate::{data_dir, frontends};

/// The address of the peer port; `None` is all addresses. A node without peers or discovery takes an address of AMQP,
/// by preference one that other hosts can reach.
pub fn peer_ip(configuration: &Configuration) -> Option<IpAddr> {
    let Settings { peer, listeners, .. } = &configuration.settings;
    let of_amqp = || listeners.amqp_ips().into_iter().min_by_key(IpAddr::is_loopback);
    peer.ip.or_else(|| of_amqp().filter(|_| is_alone(configuration)))
}

/// Whether neither the configuration nor the node's directory knows of another node.
fn is_alone(Configuration { data_dir: dir, node, settings, .. }: &Configuration) -> bool {
    let cluster = &settings.cluster;
    if cluster.dns.is_some() || cluster.registry.is_some() || !cluster.pods.is_empty() {
        return false;
    }

    let own = data_dir::node_dir(dir, node);
    let mut names: Vec<String> = contacts(&own).into_iter().map(|peer| peer.name).collect();
    // The contacts are first saved once the node is up, so until then the founders of its cluster stand in.
    if names.is_empty()
        && let Ok(NodeIdentity { cluster: Some(formed), .. }) = NodeIdentity::load(&own, node.as_str())
    {
        names.extend(formed.initial_members.into_iter().map(|member| member.name));
    }
    names.iter().all(|name| name == node.as_str()) && cluster.seeds.iter().all(|seed| seed.node == *node)
}

/// A port that is closed, or not open on all addresses, although no line says so. Its text names the remedy.
#[derive(Debug, Clone)]
pub struct NarrowedPort {
    port: u16,
    protocol: &'static str,
    /// Empty if the port is closed.
    ips: Vec<IpAddr>,
    /// The line that opens it: on all addresses, or if it is closed, on an address of AMQP.
    line: String,
}

impl NarrowedPort {
    /// Whether a node that listens on `held` now has this port open on a further address.
    pub fn is_wider_in(&self, held: &[SocketAddr]) -> bool {
        held.iter().any(|address| address.port() == self.port && !self.ips.contains(&address.ip()))
    }

    /// How many of the connections with these local addresses could not be made again.
    pub fn count_cut_off(&self, connections: &[SocketAddr]) -> usize {
        let covers =
            |open: &IpAddr, ip: IpAddr| *open == ip || open.is_unspecified() && (open.is_ipv6() || ip.is_ipv4());
        let ips = connections.iter().filter(|local| local.port() == self.port).map(|local| local.ip().to_canonical());
        ips.filter(|ip| !self.ips.iter().any(|open| covers(open, *ip))).count()
    }
}

impl fmt::Display for NarrowedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NarrowedPort { port, protocol, ips, line } = self;
        if ips.is_empty() {
            return write!(
                f,
                "port {port} ({protocol}) is closed, since its TLS listener has fail_if_no_peer_cert = true; \
                 `{line}` opens it"
            );
        }
        let ips: Vec<String> = ips.iter().map(IpAddr::to_string).collect();
        write!(
            f,
            "port {port} ({protocol}) is open only on {}, like the configured AMQP listeners; `{line}` opens it to all",
            ips.join(", ")
        )
    }
}

/// The local addresses of this machine's TCP connections. The kernel's tables cover every protocol, also those whose
/// connections a node does not list.
pub fn connected_addresses() -> Vec<SocketAddr> {
    let sockets = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    sockets.filter(|socket| socket.state == TcpState::Established).map(|socket| socket.local_address).collect()
}

/// The narrowed ports of the enabled protocols.
pub fn narrowed_ports(configuration: &Configuration) -> Vec<NarrowedPort> {
    let settings = &configuration.settings;
    let Settings { listeners, management, prometheus, plugins, peer, .. } = settings;
    let amqp_ips = listeners.amqp_ips();
    let any = any_address();
    let mut ports = Vec::new();
    let mut add =
        |port, protocol, ips: &[IpAddr], line| ports.push(NarrowedPort { port, protocol, ips: ips.to_vec(), line });
    let like_amqp = |port: u16| amqp_ips.first().map_or(port.to_string(), |ip| SocketAddr::new(*ip, port).to_string());
    let confined_port = |listen: Listen| match listen {
        Listen::Tcp { ip: None, port } if !amqp_ips.is_empty() => Some(port),
        Listen::Tcp { .. } | Listen::Unix(_) => None,
    };

    if listeners.tcp.is_none() {
        if listeners.amqp().is_empty() {
            add(AMQP_PORT, "amqp", &[], format!("listeners.tcp.default = {}", like_amqp(AMQP_PORT)));
        } else if !amqp_ips.is_empty() {
            add(AMQP_PORT, "amqp", &amqp_ips, format!("listeners.tcp.default = {AMQP_PORT}"));
        }
    }

    for kind in frontends::listeners().filter(|kind| kind.is_enabled(settings)) {
        let line = |port: u16| format!("{} = {}", kind.key, SocketAddr::new(any, port));
        if let Some(port) = kind.default_port.filter(|_| listeners.replaced.contains(&kind.protocol)) {
            add(port, kind.protocol, &[], format!("{} = {}", kind.key, like_amqp(port)));
        }
        for port in (kind.addresses)(settings).into_iter().filter_map(confined_port) {
            add(port, kind.protocol, &amqp_ips, line(port));
        }
    }

    for (plugin, protocol, key, listen) in [
        (Plugin::Management, "http", "management.tcp.ip", management.http()),
        (Plugin::Management, "https", "management.ssl.ip", management.https()),
        (Plugin::Prometheus, "http/prometheus", "prometheus.tcp.ip", prometheus.http()),
        (Plugin::Prometheus, "https/prometheus", "prometheus.ssl.ip", prometheus.https()),
    ] {
        if let Some(port) = listen.and_then(confined_port).filter(|_| plugins.is_enabled(plugin)) {
            add(port, protocol, &amqp_ips, format!("{key} = {any}"));
        }
    }

    if let Some(ip) = peer_ip(configuration).filter(|_| peer.ip.is_none()) {
        add(peer.port, "clustering", &[ip], format!("peer.ip = {any}"));
    }

    ports
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::load_text;

    const LOOPBACK: &str = "listeners.tcp.1 = 127.0.0.1:5672";

    fn load(lines: &str) -> Configuration {
        load_text(lines, &[("WARREN_ENABLED_PLUGINS", "ALL")]).unwrap()
    }

    fn addresses(configuration: &Configuration, protocol: &str) -> Vec<String> {
        let kind = frontends::listeners().find(|kind| kind.protocol == protocol).unwrap();
        kind.bound_addresses(&configuration.settings).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_listener_without_an_address_takes_those_of_amqp() {
        for (lines, expected) in [
            ("", "[::]:1883"),
            ("listeners.tcp = none", "[::]:1883"),
            ("listeners.tcp.1 = /run/amqp", "127.0.0.1:1883"),
            ("listeners.tcp.1 = 127.0.0.1:5672\nmqtt.listeners.tcp.1 = 1884", "127.0.0.1:1884"),
            ("listeners.tcp.1 = 127.0.0.1:5672\nmqtt.listeners.tcp.1 = 0.0.0.0:1883", "0.0.0.0:1883"),
            ("listeners.tcp.1 = 127.0.0.1:5672\nlisteners.tcp.2 = 5673", "[::]:1883"),
            ("listeners.tcp.1 = 127.0.0.1:5672\nlisteners.tcp.2 = 0.0.0.0:5673", "0.0.0.0:1883"),
            ("listeners.tcp.1 = 192.0.2.1:5672\nlisteners.tcp.2 = [::1]:5672", "192.0.2.1:1883 [::1]:1883"),
        ] {
            assert_eq!(addresses(&load(lines), "mqtt").join(" "), expected, "{lines}");
        }
    }

    #[test]
    fn only_a_lone_node_confines_its_peer_port() {
        let ip = |more: &str| peer_ip(&load(&format!("{LOOPBACK}\n{more}"))).map(|ip| ip.to_string());
        assert_eq!(ip("").as_deref(), Some("127.0.0.1"));
        assert_eq!(ip("listeners.tcp.2 = 192.0.2.1:5672").as_deref(), Some("192.0.2.1"));
        assert_eq!(ip("peer.ip = 192.0.2.2").as_deref(), Some("192.0.2.2"));
        assert_eq!(ip("cluster_formation.classic_config.nodes.1 = w2@localhost"), None);

        let directory = tempfile::tempdir().unwrap();
        let joined = Configuration { data_dir: directory.path().to_owned(), ..load(LOOPBACK) };
        let own = data_dir::node_dir(&joined.data_dir, &joined.node);
        std::fs::create_dir_all(&own).unwrap();
        std::fs::write(own.join("contacts.json"), r#"[{"name": "w2@localhost", "address": "localhost:25673"}]"#)
            .unwrap();
        assert_eq!(peer_ip(&joined), None);
    }

    #[test]
    fn only_connections_to_an_address_that_closes_are_cut_off() {
        let connections = ["127.0.0.1:1883", "[::ffff:127.0.0.1]:1883", "192.0.2.1:1883", "[::1]:1883", "192.0.2.1:22"]
            .map(|address| address.parse().unwrap());
        let cut_off = |lines: &str| {
            let narrowed = narrowed_ports(&load(lines));
            narrowed.iter().find(|narrowed| narrowed.port == 1883).unwrap().count_cut_off(&connections)
        };
        assert_eq!(cut_off(LOOPBACK), 2);
        assert_eq!(cut_off("listeners.tcp.1 = 0.0.0.0:5672"), 1);
    }

    #[test]
    fn the_reported_lines_open_every_narrowed_port() {
        assert!(narrowed_ports(&load("")).is_empty());

        let narrowed = narrowed_ports(&load(LOOPBACK));
        for port in [1883, 5552, 15672, 15675, 15692, 25672, 61613] {
            let found = narrowed.iter().find(|narrowed| narrowed.port == port).unwrap();
            assert!(found.is_wider_in(&[([0, 0, 0, 0], port).into()]));
            assert!(!found.is_wider_in(&[([127, 0, 0, 1], port).into()]));
        }
        let lines: Vec<&str> = narrowed.iter().map(|port| port.line.as_str()).collect();
        assert!(narrowed_ports(&load(&format!("{LOOPBACK}\n{}", lines.join("\n")))).is_empty());
    }
}
