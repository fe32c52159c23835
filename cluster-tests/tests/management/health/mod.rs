//! A cluster says what is wrong with it, and mends what it can.

mod attention;
mod dead_ends;
mod faults;
mod firewall;
mod link_history;
mod self_repair;
mod surfaces;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use warren_cluster_tests::{Cluster, Node, amqp};

const LIMIT: Duration = Duration::from_secs(120);

/// The status and the body of the response to a request by `guest`.
fn http(port: u16, request: &str, body: &str) -> (u16, String) {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    let headers = "Host: localhost\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\nContent-Type: application/json";
    let text = format!("{request} HTTP/1.0\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(text.as_bytes()).unwrap();

    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

/// Creates something through a node's HTTP API.
fn put(cluster: &Cluster, node: usize, path: &str, body: Value) {
    let (status, text) = http(cluster.http_port(node), &format!("PUT /api/{path}"), &body.to_string());
    assert_eq!(status, 201, "{path}: {text}");
}

/// Declares a queue with its leader on a node.
fn declare(cluster: &Cluster, node: usize, name: &str, kind: &str) {
    put(cluster, node, &format!("queues/%2F/{name}"), json!({"durable": true, "arguments": {"x-queue-type": kind}}));
}

fn publish(node: &Node, queue: &str, body: &[u8], count: usize) {
    amqp::with_channel(node, async |channel| {
        for _ in 0..count {
            assert_eq!(amqp::publish(&channel, queue, body, LIMIT).await.unwrap(), Some(true));
        }
    });
}

fn document(node: &Node, arguments: &[&str]) -> Value {
    let output = node.ctl(&[arguments, &["--formatter", "json"]].concat());
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Replaces a peer port in a node's configuration.
fn replace_port(node: &Node, old: u16, new: u16) {
    node.configure(|text| {
        text.replace(&format!(":{old}\n"), &format!(":{new}\n"))
            .replace(&format!("port = {old}\n"), &format!("port = {new}\n"))
    });
}
