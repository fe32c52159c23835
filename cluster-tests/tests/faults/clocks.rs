//! Wall clocks that are wrong, or are set: nothing expires early, and timestamps follow the clock.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

use futures_util::StreamExt as _;
use lapin::types::AMQPValue;
use serde_json::Value;
use warren_cluster_tests::amqp::text;
use warren_cluster_tests::{
    Cluster, Host, Node, PortBlock, Setup, Stop, amqp, compile_preload, on_both_hosts, runtime, wait_for,
};

const SOON: Duration = Duration::from_secs(60);
const HOUR_MS: i64 = 3_600_000;
const STEP_NOTICED: &str = "the wall clock differs from cluster time";

/// Nodes whose clocks can be set, with MQTT on the claim's AMQP ports.
fn lay_out(setup: Setup, count: usize) -> (Cluster, PortBlock) {
    let mut cluster = setup.lay_out(count);
    let mqtt = PortBlock::new();
    let library = compile_preload("../jepsen/faults/clock.c", &cluster.directory());
    for (index, node) in cluster.iter_mut().enumerate() {
        node.configure(|text| format!("{text}mqtt.listeners.tcp.1 = 127.0.0.1:{}\n", mqtt.amqp(index)));
        node.set_variable("LD_PRELOAD", library.to_str().unwrap());
        node.set_variable("WRONG_CLOCK", node.log_path().with_extension("clock").to_str().unwrap());
    }
    (cluster, mqtt)
}

/// Puts the node's wall clock so many hours ahead of the host's. A node that runs has noticed it when this returns.
fn set_clock(node: &Node, hours: i64) {
    let file = node.log_path().with_extension("clock");
    let draft = node.log_path().with_extension("draft");
    let noticed = node.log().matches(STEP_NOTICED).count();
    fs::write(&draft, format!("{} 1000 0\n", hours * HOUR_MS)).unwrap();
    fs::rename(draft, file).unwrap();
    if node.pid().is_some() {
        wait_for("the step to be noticed", SOON, || (node.log().matches(STEP_NOTICED).count() > noticed).then_some(()));
    }
}

/// Stops a node, and makes its next start look like one after a reboot.
fn power_off(node: &mut Node) {
    node.stop(Stop::Terminate);
    let file = node.database("clock.json");
    let mut reading: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    reading["uptime"]["boot_id"] = "another boot".into();
    fs::write(file, reading.to_string()).unwrap();
}

/// Declares a queue of each type with limits of an hour, and publishes a message to each. It fills a segment of the
/// stream.
fn publish(node: &Node, number: u8) {
    let hour = || AMQPValue::LongLongInt(HOUR_MS);
    amqp::with_channel(node, async |channel| {
        for kind in ["classic", "quorum", "stream"] {
            let limits = match kind {
                "stream" => [("x-max-age", text("1h")), ("x-stream-max-segment-size-bytes", 500.into())],
                _ => [("x-message-ttl", hour()), ("x-expires", hour())],
            };
            amqp::declare(&channel, kind, kind, &limits).await;
            amqp::publish_confirmed(&channel, kind, &[number; 600]).await;
        }
    });
}

/// The number of the first message that the stream delivers from an offset.
fn first_from(node: &Node, offset: AMQPValue) -> u8 {
    amqp::with_channel(node, async |channel| {
        channel.basic_qos(1, Default::default()).await.unwrap();
        let arguments = amqp::table(&[("x-stream-offset", offset)]);
        let mut consumer =
            channel.basic_consume("stream".into(), "".into(), Default::default(), arguments).await.unwrap();
        tokio::time::timeout(SOON, consumer.next()).await.unwrap().unwrap().unwrap().data[0]
    })
}

fn half_an_hour_ago() -> AMQPValue {
    AMQPValue::Timestamp(SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() - 1800)
}

/// Publishes one more message, which applies all limits, and expects all of them from 0 to `last`.
fn expect_all(node: &Node, last: u8) {
    publish(node, last);
    assert_eq!(first_from(node, AMQPValue::LongString("first".into())), 0);
    amqp::with_channel(node, async |channel| {
        for queue in ["classic", "quorum"] {
            let numbers: Vec<u8> = amqp::drain(&channel, queue).await.unwrap().iter().map(|body| body[0]).collect();
            assert_eq!(numbers, Vec::from_iter(0..=last), "{queue}");
        }
    });
}

/// An MQTT 5 client whose session and retained message last an hour. All of its packets are shorter than 128 bytes.
struct Device(TcpStream);

impl Device {
    const AN_HOUR: [u8; 4] = 3600_u32.to_be_bytes();

    /// Also returns whether the session was present.
    fn connect(port: u16) -> (Device, bool) {
        let socket = wait_for("MQTT to listen", SOON, || TcpStream::connect(("127.0.0.1", port)).ok());
        socket.set_read_timeout(Some(SOON)).unwrap();
        let mut device = Device(socket);
        device.send(0x10, &[b"\0\x04MQTT\x05\xc0\0\0\x05\x11", &Self::AN_HOUR, b"\0\x01d\0\x05guest\0\x05guest"]);
        let connack = device.receive(0x20);
        assert_eq!(connack[1], 0, "the connection is accepted");
        (device, connack[0] == 1)
    }

    fn send(&mut self, kind: u8, parts: &[&[u8]]) {
        let body = parts.concat();
        self.0.write_all(&[&[kind, body.len() as u8], &body[..]].concat()).unwrap();
    }

    fn receive(&mut self, kind: u8) -> Vec<u8> {
        let mut header = [0; 2];
        self.0.read_exact(&mut header).unwrap();
        let mut body = vec![0; header[1].into()];
        self.0.read_exact(&mut body).unwrap();
        assert_eq!(header[0], kind, "{body:?}");
        body
    }

    fn retain_and_leave(port: u16) {
        let (mut device, _) = Device::connect(port);
        device.send(0x33, &[b"\0\x01t\0\x01\x05\x02", &Self::AN_HOUR, b"kept"]);
        device.receive(0x40);
        device.send(0xe0, &[]);
        device.0.read_to_end(&mut Vec::new()).unwrap();
    }

    fn expect_session_and_retained(port: u16) {
        let (mut device, present) = Device::connect(port);
        assert!(present, "the session has expired");
        device.send(0x82, &[b"\0\x01\0\0\x01t\0"]);
        device.receive(0x90);
        assert!(device.receive(0x31).ends_with(b"kept"));
    }
}

#[test]
fn steps_of_a_nodes_clock_expire_nothing_early_and_timestamps_follow_them() {
    let (mut cluster, mqtt) = lay_out(Setup::new(), 1);
    set_clock(&cluster[0], -2);
    cluster.start_all();
    publish(&cluster[0], 0);
    Device::retain_and_leave(mqtt.amqp(0));
    let quarantined = cluster[0].database("quarantine").join("file");
    fs::create_dir_all(cluster[0].database("quarantine")).unwrap();
    fs::File::create(&quarantined).unwrap().set_modified(SystemTime::now() - Duration::from_secs(7200)).unwrap();
    set_clock(&cluster[0], 0);
    wait_for("a quarantined file to stay young", SOON, || {
        (quarantined.metadata().ok()?.modified().ok()?.elapsed().ok()?.as_secs() < 3600).then_some(())
    });
    publish(&cluster[0], 1);
    assert_eq!(first_from(&cluster[0], half_an_hour_ago()), 1);
    cluster[0].ctl_ok(&["force_checkpoint"]);
    power_off(&mut cluster[0]);
    cluster.restart(0);
    publish(&cluster[0], 2);

    // While the node is down, and back again while it runs.
    cluster[0].stop(Stop::Kill);
    set_clock(&cluster[0], 5);
    cluster.restart(0);
    publish(&cluster[0], 3);
    set_clock(&cluster[0], 0);
    expect_all(&cluster[0], 4);
    Device::expect_session_and_retained(mqtt.amqp(0));

    // Limits still apply after a boot with a clock that is years behind.
    runtime().block_on(async {
        let (_connection, channel) = amqp::confirm_channel(&cluster[0]).await.unwrap();
        amqp::try_declare(&channel, "brief", &[("x-message-ttl", 2000.into())]).await.unwrap();
        amqp::publish_confirmed(&channel, "brief", b"m").await;
    });
    power_off(&mut cluster[0]);
    set_clock(&cluster[0], -20_000);
    cluster.restart(0);
    wait_for("the message to expire", SOON, || {
        let rows = cluster[0].ctl_rows(&["list_queues", "name", "messages"])?;
        rows.iter().any(|row| row["name"] == "brief" && row["messages"] == 0).then_some(())
    });
}

on_both_hosts!(nodes_that_boot_with_a_fast_clock_expire_nothing_early_when_they_lead);

fn nodes_that_boot_with_a_fast_clock_expire_nothing_early_when_they_lead(host: Host) {
    let (mut cluster, mqtt) = lay_out(Setup::new().host(host), 3);
    cluster.start_all();
    publish(&cluster[0], 0);
    Device::retain_and_leave(mqtt.amqp(0));

    // The node with the wrong clock is the first of all to return, and has declared the queues.
    cluster.iter_mut().for_each(power_off);
    set_clock(&cluster[0], 2);
    cluster[0].start();
    wait_for("its peer port to open", SOON, || TcpStream::connect(cluster[0].peer_address()).ok());
    cluster[1].start();
    cluster[2].start();
    cluster.wait_ready();
    publish(&cluster[0], 1);

    // Whichever node leads after this has a wrong clock.
    power_off(&mut cluster[1]);
    set_clock(&cluster[1], 4);
    cluster.restart(1);
    cluster[2].stop(Stop::Terminate);
    for queue in ["classic", "quorum", "stream"] {
        wait_for("a node that runs to lead", SOON, || cluster.leader_of(queue).filter(|leader| *leader != 2));
    }
    expect_all(&cluster[1], 2);
    Device::expect_session_and_retained(mqtt.amqp(1));
}

#[test]
fn a_node_with_a_slow_clock_and_no_saved_time_takes_no_cluster_into_the_past() {
    let saved_ms = |node: &Node| {
        let reading: Value = serde_json::from_slice(&fs::read(node.database("clock.json")).unwrap()).unwrap();
        reading["cluster_ms"].as_i64().unwrap()
    };
    let (mut cluster, _mqtt) = lay_out(Setup::new(), 2);
    cluster.start_all();
    cluster.iter_mut().for_each(power_off);
    let stopped_ms = saved_ms(&cluster[1]);
    fs::remove_file(cluster[0].database("clock.json")).unwrap();
    set_clock(&cluster[0], -2);
    cluster.start_all();
    cluster.iter_mut().for_each(power_off);
    for node in cluster.iter() {
        assert!(saved_ms(node) > stopped_ms - HOUR_MS, "{}", node.name());
    }
}
