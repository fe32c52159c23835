//! What a newcomer reads once the cluster is up.

use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;

use comfy_table::Table;

use super::layout::local_listeners;
use super::{Directory, Layout, Node};

/// Prints the addresses and what to try.
pub fn print(nodes: &[&Node], directory: &Directory, program: &Path) {
    let Some(first) = nodes.first() else { return };
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    let headings = ["node", "AMQP 0-9-1 and 1.0", "web UI and HTTP API", "Prometheus"];
    table.set_header(headings.into_iter().chain(local_listeners().map(|listener| listener.heading)));
    for layout in nodes.iter().map(|node| &node.layout) {
        let Layout { name, amqp, http, metrics, .. } = layout;
        let mut row = vec![
            format!("{name}@localhost"),
            format!("amqp://127.0.0.1:{amqp}"),
            if_open(*http, format!("http://127.0.0.1:{http}")),
            if_open(*metrics, format!(":{metrics}/metrics")),
        ];
        row.extend(layout.frontend_ports().map(|(listener, port)| if_open(port, format!(":{port}{}", listener.path))));
        table.add_row(row);
    }
    let port = first.layout.amqp;
    let ctl = if is_default(directory) {
        format!("{} ctl", quoted(program))
    } else {
        format!(
            "WARREN_DATA_DIR={} {} ctl -n {}@localhost",
            quoted(&directory.data()),
            quoted(program),
            first.layout.name
        )
    };
    say!(
        "
Warren is running. Clients connect to any node, as user guest with password guest:

{table}

Try it from Python (pip install 'pika<1.5'):

    import pika
    channel = pika.BlockingConnection(pika.ConnectionParameters('127.0.0.1', {port})).channel()
    channel.queue_declare('hello', durable=True, arguments={{'x-queue-type': 'quorum'}}); \
    channel.confirm_delivery(); channel.basic_publish('', 'hello', 'Hello, Warren!')
    print(next(channel.consume('hello', auto_ack=True))[2])

Look at it:      {ctl} cluster_status"
    );
    if let [_, second, _, ..] = nodes {
        let name = &second.layout.name;
        say!("Lose a node:     kill -9 {}     (that is {name}; the others carry on)", second.pid());
        say!("Bring it back:   {}", start_command(program, directory, name));
    }
    if env!("WARREN_OPT_LEVEL") == "0" {
        say!("Measure it:      not with this build, which is unoptimised: run `make bench`, or use `make release`");
    }
    // `make run` takes the last line as the sign that the nodes serve.
    say!("Logs and data:   {}\nStop:            Ctrl-C\n", directory.path().display());
}

/// The command that starts a node again.
pub fn start_command(program: &Path, directory: &Directory, name: &str) -> String {
    let option = if is_default(directory) { String::new() } else { format!(" --dir {}", quoted(directory.path())) };
    format!("{} local-cluster{option} --start {name}", quoted(program))
}

/// Whether another shell in this working directory finds the cluster, without this one's variables.
fn is_default(directory: &Directory) -> bool {
    std::path::absolute("run").is_ok_and(|default| default == directory.path())
}

/// A plugin may have been disabled in an earlier run.
fn if_open(port: u16, address: String) -> String {
    if TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok() { address } else { "off".to_owned() }
}

/// A path as one word for a shell.
fn quoted(path: &Path) -> String {
    format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"))
}
