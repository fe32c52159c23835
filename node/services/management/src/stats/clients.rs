//! Rows of this node's connections and channels.

use serde_json::json;
use warren_broker::stats::Subject;
use warren_broker::{Broker, Channel, Connection};

use super::{MESSAGES, Query, Row, TRAFFIC};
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
    if let Some(name) = &connection.info.client_name {
        view["user_provided_name"] = name.as_str().into();
    }
    let mut row = query.row(key, view);
    if let Some(meter) = broker.stats().find(&Subject::Connection(connection.id)) {
        query.read(broker, &meter, TRAFFIC, &mut row);
    }
    Some(row)
}

/// The HTTP API writes versions with dashes, except those of STOMP.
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
    let (info, peer) = (channel_info(broker, connection, channel), connection.info.peer);
    let key = Some(info.pid.to_string()).filter(|key| query.wants(key))?;
    let mut view = json!(info);
    view["node"] = broker.name().into();
    view["global_prefetch_count"] = channel.stats().global_prefetch.into();
    view["state"] = if connection.state(broker.alarms().now()) == "flow" { "flow" } else { "running" }.into();
    view["protocol"] = protocol(connection).into();
    view["user_who_performed_action"] = connection.info.user.as_str().into();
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
