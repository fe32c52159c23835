//! Rows of this node's connections and channels.

use serde_json::{Value, json};
use warren_broker::stats::Subject;
use warren_broker::{Broker, Channel, Connection};
use warren_proto::table::TableRef;

use super::{MESSAGES, Query, Row, TRAFFIC};
use crate::Pid;
use crate::connections::{channel_info, connection_info, pid};

pub fn connections(broker: &Broker, query: &Query) -> Vec<Row> {
    broker.connections().list().iter().filter_map(|open| connection(broker, query, open)).collect()
}

fn connection(broker: &Broker, query: &Query, connection: &Connection) -> Option<Row> {
    let key = Some(pid(broker, connection).to_string()).filter(|key| query.wants(key))?;
    let mut view = json!(connection_info(broker, connection));
    view["node"] = broker.name().into();
    view["protocol"] = protocol(connection).into();
    view["type"] = "network".into();
    view["user_who_performed_action"] = connection.info.user.as_str().into();
    add_names(&mut view, connection);
    let mut row = query.row(key, view);
    if let Some(meter) = broker.stats().find(&Subject::Connection(connection.id)) {
        query.read(broker, &meter, TRAFFIC, &mut row);
    }
    Some(row)
}

/// Adds what the client calls itself.
fn add_names(view: &mut Value, connection: &Connection) {
    let info = &connection.info;
    let client_id = TableRef::new(&info.client_properties).get("client_id").and_then(|id| id.to_value().ok());
    let client_id = client_id.as_ref().and_then(|id| id.as_str());
    let names = [
        ("user_provided_name", info.client_name.as_deref()),
        ("client_id", client_id),
        ("container_id", info.container_id.as_deref()),
    ];
    for (field, name) in names.into_iter().filter(|(_, name)| name.is_some()) {
        view[field] = name.into();
    }
}

pub fn of_sessions(broker: &Broker, query: &Query) -> Vec<Row> {
    let is_local = |pid: &Pid| pid.node == broker.name() && pid.incarnation == broker.sessions().incarnation();
    let row = |key: &String| {
        let session = key.parse().ok().filter(is_local)?.number;
        let connection = broker.connections().get(broker.sessions().connection_of(session)?)?;
        let peer = connection.info.peer;
        let mut view = json!({
            "name": connection.name(), "user": connection.info.user, "protocol": protocol(&connection),
            "node": broker.name(), "peer_host": peer.ip().to_canonical(), "peer_port": peer.port(),
            "connection": pid(broker, &connection),
        });
        add_names(&mut view, &connection);
        Some(query.row(key.clone(), view))
    };
    query.keys.iter().flatten().filter_map(row).collect()
}

/// The connection's protocol name. The HTTP API writes versions with dashes, except those of STOMP.
fn protocol(connection: &Connection) -> String {
    let name = connection.info.protocol;
    if name.contains("STOMP") { name.to_owned() } else { name.replace('.', "-") }
}

pub fn channels(broker: &Broker, query: &Query) -> Vec<Row> {
    let mut rows = Vec::new();
    for connection in broker.connections().list() {
        rows.extend(connection.channels().iter().filter_map(|open| channel(broker, query, &connection, open)));
    }
    rows
}

fn channel(broker: &Broker, query: &Query, connection: &Connection, channel: &Channel) -> Option<Row> {
    let info = channel_info(broker, connection, channel);
    let peer = connection.info.peer;
    let key = Some(info.pid.to_string()).filter(|key| query.wants(key))?;
    let mut view = json!(info);
    view["node"] = broker.name().into();
    view["global_prefetch_count"] = channel.stats().global_prefetch.into();
    view["state"] =
        if connection.state(broker.blockers(&connection.info.vhost)) == "flow" { "flow" } else { "running" }.into();
    view["protocol"] = protocol(connection).into();
    view["user_who_performed_action"] = connection.info.user.as_str().into();
    add_names(&mut view, connection);
    view["connection_details"] =
        json!({"name": connection.name(), "peer_host": peer.ip().to_canonical(), "peer_port": peer.port()});
    let mut row = query.row(key, view);
    if let Some(meter) = broker.stats().find(&Subject::Session(channel.session.id)) {
        query.read(broker, &meter, MESSAGES, &mut row);
    }
    Some(row)
}

pub fn sessions(broker: &Broker, query: &Query) -> Vec<Row> {
    let row = |connection: &Connection| {
        let key = Some(pid(broker, connection).to_string()).filter(|key| query.wants(key))?;
        let sessions: Vec<_> = connection.channels().iter().filter_map(|channel| channel.session_state()).collect();
        Some(query.row(key, json!({"sessions": sessions})))
    };
    broker.connections().list().iter().filter_map(|open| row(open)).collect()
}
