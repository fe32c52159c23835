//! The PROXY protocol, Unix sockets, TCP options and the descriptor limit.

use std::io::{ErrorKind, Read};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use lapin::{Connection, ConnectionProperties};
use warren_cluster_tests::{PortBlock, Program, Setup, Stop, amqp, runtime, wait_for};

use super::pki::Pki;
use super::tap::Tap;
use super::{TIMEOUT, assert_exit, await_log};

#[test]
fn behind_a_proxy_the_client_has_the_address_in_the_header() {
    let pki = Pki::new();
    let tap = Tap::default();
    let ports = PortBlock::new();
    let tls = format!("listeners.ssl.1 = 127.0.0.1:{}\n{}", ports.amqp(0), pki.options("ssl_options", "server"));
    let cluster = Setup::new().line("proxy_protocol = true").line(&tls).start(1);
    let node = &cluster[0];
    let runtime = runtime();
    node.ctl_ok(&["add_user", "app", "app"]);
    node.ctl_ok(&["set_permissions", "app", ".*", ".*", ".*"]);
    let header = b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 5672\r\n";
    let proxy = tap.relay(node.amqp_port(), header);
    let connect = |user: &str, port: u16| {
        let uri = format!("amqp://{user}:{user}@127.0.0.1:{port}/%2f");
        runtime.block_on(async { Connection::connect(&uri, ConnectionProperties::default()).await })
    };
    let _connection = connect("app", proxy).unwrap();
    let row = wait_for("the connection", TIMEOUT, || node.ctl_rows(&["list_connections", "name"])?.pop());
    assert_eq!(row["name"], "192.0.2.7:4711 -> 192.0.2.1:5672");
    assert!(connect("guest", proxy).is_err());
    await_log(node, "can only connect via localhost");
    node.ctl_ok(&["change_password", "app", "guest"]);
    let uri = format!("amqp://app:guest@127.0.0.1:{proxy}/%2f");
    assert!(runtime.block_on(async { Connection::connect(&uri, ConnectionProperties::default()).await }).is_err());
    await_log(node, "or set loopback_users.app = false");
    assert_exit(&pki.s_client(tap.relay(ports.amqp(0), header), ""), 0, "AMQP");
    assert!(!pki.s_client(ports.amqp(0), "").status.success());
    await_log(node, "invalid PROXY header");
}

#[test]
fn a_tls_listener_replaces_the_plain_port_only_if_the_file_requires_certificates() {
    let pki = Pki::new();
    let cluster = Setup::new().lay_out(1);
    let file = pki.path("checked.conf");
    let closed_ports = |more: &str| {
        let listeners = "listeners.ssl.1 = 5671\nmqtt.listeners.ssl.1 = 8883\nssl_options.verify = verify_peer";
        std::fs::write(&file, format!("{listeners}\n{}\n{more}", pki.options("ssl_options", "server"))).unwrap();
        let report = cluster[0].ctl_ok(&["check_config", &file]);
        ["5672 (amqp)", "1883 (mqtt)"].map(|port| report.contains(&format!("port {port} is closed")))
    };

    // The cluster operator writes only `verify_peer`, and probes the plain port.
    assert_eq!(closed_ports(""), [false, false]);
    assert_eq!(closed_ports("ssl_options.fail_if_no_peer_cert = true"), [true, true]);
    assert_eq!(closed_ports("ssl_options.fail_if_no_peer_cert = true\nlisteners.tcp.default = 5672"), [false, true]);
}

#[test]
fn the_stream_protocol_can_be_behind_a_proxy_alone() {
    let tap = Tap::default();
    let ports = PortBlock::new();
    let listener = format!("stream.listeners.tcp.1 = 127.0.0.1:{}", ports.amqp(0));
    let cluster = Setup::new().line("stream.proxy_protocol = true").line(&listener).start(1);
    let node = &cluster[0];
    node.ctl_ok(&["await_startup"]);

    // A heartbeat before the login is refused, and the log then names the client's address.
    let proxy = tap.relay(ports.amqp(0), b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 5552\r\n");
    for (port, logged) in [(proxy, "192.0.2.7:4711"), (ports.amqp(0), "invalid PROXY header")] {
        let mut client = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        std::io::Write::write_all(&mut client, &[0, 0, 0, 4, 0, 23, 0, 1].repeat(4)).unwrap();
        await_log(node, logged);
    }

    let uri = format!("amqp://127.0.0.1:{}/%2f", node.amqp_port());
    runtime().block_on(async { Connection::connect(&uri, ConnectionProperties::default()).await.map(drop) }).unwrap();
}

#[test]
fn a_load_balancers_checks_are_not_logged() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let keys = ["listeners.ssl.1", "mqtt.listeners.tcp.1", "web_mqtt.tcp.listener", "stream.listeners.tcp.1"];
    let lines: String = (0..).zip(keys).map(|(at, key)| format!("{key} = 127.0.0.1:{}\n", ports.amqp(at))).collect();
    let cluster = Setup::new().http().line(&(lines + &pki.options("ssl_options", "server"))).start(1);
    let node = &cluster[0];
    node.ctl_ok(&["await_startup"]);
    let before = node.log().len();
    runtime().block_on(async {
        for port in (0..keys.len()).map(|at| ports.amqp(at)).chain([node.amqp_port(), cluster.http_port(0)]) {
            for resets in [false, true] {
                let check = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
                // A reset before the node has accepted the connection would not reach the protocol's code.
                tokio::time::sleep(Duration::from_millis(50)).await;
                if resets {
                    check.set_zero_linger().unwrap();
                }
            }
        }
        amqp::connect(node).await.unwrap().close(200, "".into()).await.unwrap();
    });
    await_log(node, "connection closed");
    let log = node.log();
    let is_of_a_check = |line: &&str| !line.contains("connection opened") && !line.contains("connection closed peer");
    let logged: Vec<_> = log[before..].lines().filter(|line| line.contains("peer=")).filter(is_of_a_check).collect();
    assert!(logged.is_empty(), "{logged:#?}");
}

#[test]
fn clients_cannot_take_the_descriptors_of_storage_and_the_command_line() {
    let mut cluster = Setup::new().line("handshake_timeout = infinity").lay_out(1);
    cluster[0].start_with_descriptors(256);
    cluster.wait_ready();
    let node = &cluster[0];
    let runtime = runtime();
    let (_connection, channel) = runtime.block_on(amqp::confirm_channel(node)).unwrap();
    let mut flood: Vec<_> = (0..300).map(|_| TcpStream::connect(("127.0.0.1", node.amqp_port())).unwrap()).collect();
    flood[299].set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(flood[299].read(&mut [0]).unwrap(), 0);
    await_log(node, "socket limit reached");

    runtime.block_on(async {
        amqp::declare_quorum(&channel, "q").await.unwrap();
        for _ in 0..40 {
            amqp::publish_confirmed(&channel, "q", &vec![7; 2 << 20]).await;
        }
    });
    assert_exit(&node.ctl(&["check_port_connectivity"]), 69, "file descriptors for clients are in use");
    drop(flood);
    wait_for("room for clients", TIMEOUT, || node.ctl(&["check_port_connectivity"]).status.success().then_some(()));
    runtime.block_on(amqp::confirm_channel(node)).unwrap();
    node.ctl_ok(&["suspend_listeners"]);
    assert_exit(&node.ctl(&["check_port_connectivity"]), 69, "no client listener is open");
}

#[test]
fn only_a_linger_time_of_zero_resets_a_closed_connection() {
    for (seconds, expected) in [(0, Err(ErrorKind::ConnectionReset)), (5, Ok(0))] {
        let linger = format!("tcp_listen_options.linger.on = true\ntcp_listen_options.linger.timeout = {seconds}");
        let cluster = Setup::new().line(&linger).line("handshake_timeout = infinity").start(1);
        let mut client = TcpStream::connect(("127.0.0.1", cluster[0].amqp_port())).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(client.read(&mut [0]).map_err(|error| error.kind()), expected);
    }
}

#[test]
fn a_unix_socket_serves_clients_and_outlasts_a_drain_and_a_crash() {
    // The path of a socket must be short.
    let directory = tempfile::tempdir_in("/tmp").unwrap();
    let path = directory.path().join("amqp");
    let mut cluster = Setup::new().http().line(&format!("listeners.tcp.2 = unix:{}:0", path.display())).start(1);
    assert_exit(&cluster[0].ctl(&["listeners"]), 0, &format!("Interface: {}, port: 0, protocol: amqp", path.display()));
    cluster[0].ctl_ok(&["check_port_connectivity"]);

    cluster[0].ctl_ok(&["drain"]);
    assert!(!path.exists());
    cluster[0].ctl_ok(&["revive"]);
    cluster[0].stop(Stop::Kill);
    assert!(path.exists());

    cluster.start_all();
    let program = Program::python("unix_socket.py").arg("--ports", cluster.ports());
    program.arg("--socket", path.display()).arg("--http", cluster.http_port(0)).pass();
    std::fs::remove_file(&path).unwrap();
    assert_exit(&cluster[0].ctl(&["check_port_connectivity"]), 69, "port: 0");

    let file = directory.path().join("other.conf");
    std::fs::write(&file, format!("listeners.tcp.1 = unix:{}/amqp:0", path.display())).unwrap();
    assert_exit(&cluster[0].ctl(&["check_config", file.to_str().unwrap()]), 0, "its directory does not exist");
}
