//! `check_port_connectivity`: whether the ports that the node says it listens on can be reached from here.

use serde_json::{Value, json};
use tokio::net::{TcpStream, UnixStream};

use super::{Call, format};
use crate::process::exit::Exit;

/// Connects to each port.
pub async fn check(call: &Call) -> Exit {
    let reply = match call.call("status", call.timeout).await {
        Ok(reply) => reply,
        Err(failure) => return call.failed(&failure),
    };
    // `status` fails on a node that does not serve clients, but still sends its document with the reasons. Give up only
    // if there is no document.
    if let Some(refusal) = reply.refusal.as_ref().filter(|_| reply.value.is_null()) {
        return call.refused(refusal);
    }
    let node = &call.target.node;
    let obstacles = reply.value["connection_obstacles"].as_array().into_iter().flatten();
    let obstacles: Vec<&str> = obstacles.filter_map(Value::as_str).collect();
    if !obstacles.is_empty() {
        return fail(call, &format!("Clients cannot connect to node {node}: {}", obstacles.join("; ")), &[]);
    }
    let mut reached = Vec::new();
    let mut missed = Vec::new();
    for listener in reply.value["listeners"].as_array().into_iter().flatten() {
        let Some(port) = listener["port"].as_u64().and_then(|port| u16::try_from(port).ok()) else { continue };
        let interface = listener["interface"].as_str().unwrap_or_default();
        if interface.starts_with('/') {
            // A Unix socket has no port, and can be reached only on the node's own machine.
            if call.target.is_local() && UnixStream::connect(interface).await.is_err() {
                missed.push(listener.clone());
            }
            continue;
        }

        let host = match (call.text("address"), interface) {
            ("", "" | "[::]" | "0.0.0.0") => node.host(),
            ("", interface) => interface.trim_matches(['[', ']']),
            (address, _) => address,
        };
        let connected = tokio::time::timeout(call.timeout, TcpStream::connect((host, port))).await;
        match connected {
            Ok(Ok(_)) => reached.push(port),
            Ok(Err(_)) | Err(_) => missed.push(listener.clone()),
        }
    }
    if missed.is_empty() {
        let ports: Vec<String> = reached.iter().map(ToString::to_string).collect();
        let text = format!("Successfully connected to ports {} on node {node}.", ports.join(", "));
        if !call.globals.silent {
            super::print(&format::text(call.formatter(), &text));
        }
        return Exit::Ok;
    }
    let line = |listener: &Value| {
        let text = |key: &str| format::cell("", &listener[key]);
        format!("Interface: {}, port: {}, protocol: {}", text("interface"), text("port"), text("protocol"))
    };
    let lines: Vec<String> = missed.iter().map(line).collect();
    let text = format!("Connection to ports of the following listeners on node {node} failed:\n{}", lines.join("\n"));
    fail(call, &text, &missed)
}

fn fail(call: &Call, text: &str, missed: &[Value]) -> Exit {
    if call.formatter().is_for_programs() {
        let document = json!({"result": "error", "message": text, "listeners": missed});
        say!("{document}");
        call.repeat_failure(&document);
    }
    if !call.formatter().is_json() {
        complain!("Error:\n{text}");
    }
    Exit::Unavailable
}
