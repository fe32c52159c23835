//! The HTTP API. The cases are in `clients/python/http_api`.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, PortBlock, Pytest, Setup, wait_for, warren_binary};

use crate::network::pki::Pki;

/// What Python cases need to reach each node.
pub fn describe(cluster: &Cluster) -> Value {
    let nodes = cluster.iter().enumerate().map(|(index, node)| {
        let secret = format!("WARREN_ERLANG_COOKIE={}", node.secret());
        let data = format!("WARREN_DATA_DIR={}", node.data_dir().display());
        json!({
            "name": node.name(), "pid": node.pid(), "amqp": node.amqp_port(), "http": cluster.http_port(index),
            "warren": ["env", secret, data, warren_binary()],
        })
    });
    nodes.collect()
}

/// The cases of these modules, to be run against the cluster.
pub fn suite(cluster: &Cluster, modules: &str) -> Pytest {
    Pytest::new("http_api", modules).arg("--ports", cluster.ports()).arg("--nodes", describe(cluster))
}

#[test]
fn the_api_replies_as_rabbitmqs_clients_expect() {
    // The API lists login attempts by their source only with this key.
    let cluster = Setup::new().http().line("track_auth_attempt_source = true").start(3);
    suite(&cluster, "access,bad_input,listings,topology,messages,clients,administration,definitions,quota,v2").pass();
    suite(&cluster, "attention").pass();
    assert!(cluster.iter().all(|node| !node.log().contains("panicked")));
}

#[test]
fn every_column_of_every_listing_has_a_value() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let listeners = [
        ("amqps", "listeners.ssl.1"),
        ("mqtts", "mqtt.listeners.ssl.1"),
        ("web_mqtts", "web_mqtt.ssl.listener"),
        ("stomps", "stomp.listeners.ssl.1"),
        ("stream", "stream.listeners.tcp.1"),
    ];
    let mut setup = Setup::new()
        .http()
        .shovels()
        .line(&pki.options("ssl_options", "server"))
        .line(&pki.options("web_mqtt.ssl", "server"))
        .line("ssl_options.verify = verify_peer\ntrack_auth_attempt_source = true")
        .line("mqtt.listeners.tcp = none\nweb_mqtt.tcp.listener = none\nstomp.listeners.tcp = none");
    for (at, (_, key)) in listeners.iter().enumerate() {
        setup = setup.line(&format!("{key} = 127.0.0.1:{}", ports.amqp(at)));
    }
    let cluster = setup.start(1);

    let mut nodes = describe(&cluster);
    nodes[0]["pki"] = pki.path("").into();
    for (at, (name, _)) in listeners.iter().enumerate() {
        nodes[0][name] = ports.amqp(at).into();
    }
    Pytest::new("http_api", "columns").arg("--ports", cluster.ports()).arg("--nodes", nodes).pass();
}

#[test]
fn statistics_follow_the_rates_mode() {
    let setup = Setup::new().http().line("collect_statistics_interval = 1000\nmanagement.rates_mode = detailed");
    let mut cluster = setup.lay_out(3);
    let plain = "= none\nmanagement.disable_stats = true\nmanagement.enable_queue_totals = true";
    cluster[2].configure(|text| text.replace("= detailed", plain));
    cluster.start_all();
    suite(&cluster, "statistics").pass();
}

#[test]
fn the_api_shows_and_survives_lost_nodes() {
    let cluster = Setup::new().http().line("metadata_store.khepri.default_timeout = 5000").start(3);
    suite(&cluster, "operations").pass();
}

#[test]
fn migrate_takes_a_url_as_its_target() {
    let [source, target] = [(); 2].map(|()| Setup::new().http().start(1));
    suite(&source, "migrate").arg("--other-port", target.http_port(0)).pass();
}

#[test]
fn a_taken_port_stops_the_boot_only_if_the_configuration_names_it() {
    // If this fails, the port is taken anyway.
    let _default = TcpListener::bind("127.0.0.1:15672");
    let mut cluster = Setup::new().http().lay_out(1);
    let _named = TcpListener::bind(("127.0.0.1", cluster.http_port(0))).unwrap();
    assert_eq!(cluster[0].refused_start(Duration::from_secs(60)).0, Some(69));
    cluster[0].configure(|text| text.replace("management.", "# management."));
    cluster.start_all();
    assert!(cluster[0].log().contains("not serving HTTP API"));
}

#[test]
fn a_client_that_stops_reading_is_disconnected() {
    let cluster = Setup::new().http().line("management.tcp.idle_timeout = 2000").start(1);
    let mut client = TcpStream::connect(("127.0.0.1", cluster.http_port(0))).unwrap();
    client.set_write_timeout(Some(Duration::from_secs(120))).unwrap();
    let requests = b"GET /vendor/uplot/dist/uPlot.esm.js HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(1000);
    let error = (0..10_000).find_map(|_| client.write_all(&requests).err()).expect("the socket's buffers are full");
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
}

#[test]
fn a_listener_keeps_to_its_max_connections() {
    let metrics = PortBlock::new();
    let cluster = Setup::new()
        .http()
        .line(&format!("prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = {}", metrics.amqp(0)))
        .line("management.tcp.max_connections = 2\nprometheus.tcp.max_connections = 1")
        .start(1);
    for (port, limit) in [(cluster.http_port(0), 2), (metrics.amqp(0), 1)] {
        let served = || {
            let mut client = TcpStream::connect(("127.0.0.1", port)).ok()?;
            client.write_all(b"GET /absent HTTP/1.1\r\nhost: localhost\r\n\r\n").ok()?;
            client.read_exact(&mut [0; 4]).ok().map(|()| client)
        };
        let connect = || wait_for("a free place", Duration::from_secs(60), served);
        let mut open: Vec<TcpStream> = (0..limit).map(|_| connect()).collect();
        assert!(served().is_none(), "{port}");
        open.pop();
        connect();
    }
    assert!(cluster[0].log().contains("max_connections reached"));
}

#[test]
fn a_shovel_into_a_full_queue_makes_no_copies() {
    suite(&Setup::new().http().shovels().start(3), "full_targets").pass();
}
