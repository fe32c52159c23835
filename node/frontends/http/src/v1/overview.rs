//! Totals of the cluster, as far as the user may see it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use warren_broker::identity;
use warren_management::node::NOT_APPLICABLE;
use warren_management::stats::{CHURN, DEPTHS, Kind, Query, Row};
use warren_metastore::records::Cluster;

use crate::Role::{Anyone, Management, Monitoring};
use crate::rates::{self, Rates};
use crate::{Call, Result, Route, ok, openapi};

const EXCHANGE_TYPES: [(&str, &str); 12] = [
    ("direct", "Routes by equal keys"),
    ("fanout", "Routes to every binding"),
    ("headers", "Routes by message headers"),
    ("topic", "Routes by key patterns"),
    ("x-consistent-hash", "Spreads keys over weighted bindings"),
    ("x-delayed-message", "Routes by x-delayed-type once the x-delay of a message has passed"),
    ("x-jms-topic", "Routes by JMS message selectors"),
    ("x-local-random", "Routes to a random queue on the publisher's node"),
    ("x-message-deduplication", "Routes to every binding, once for each key"),
    ("x-modulus-hash", "Spreads keys evenly over bindings"),
    ("x-random", "Routes to a random binding"),
    ("x-recent-history", "Routes to every binding, and gives new ones the latest messages"),
];

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /overview", Management, "Versions, totals and rates", overview).query(rates::PARAMETERS),
        Route::new("GET /init", Management, "Settings, virtual hosts and nodes in one reply", init),
        Route::new("GET /version", Management, "The RabbitMQ version served", |call: Call| async move {
            ok(call.broker.feature_flags().client_version().into())
        }),
        Route::new("GET /extensions", Management, "Scripts of UI plugins; Warren has none", |_| async {
            ok(json!([]))
        }),
        Route::new("GET /openapi.json", Anyone, "This document", openapi::document),
    ]
}

async fn overview(call: Call) -> Result {
    let rates = Rates::parse(&call)?;
    let vhosts = call.vhosts().await;
    let of_vhosts = rates.all(Kind::Vhosts).only(vhosts.iter().map(|name| name.to_string()));
    let of_clients = match call.has(Monitoring) {
        true => rates.all(Kind::Nodes).fields(&["listeners", "connections", "channels"]),
        false => Query::all(Kind::Connections).fields(&["user", "channels"]),
    };
    let (traffic, clients) = tokio::try_join!(call.gather(of_vhosts), call.gather(of_clients))?;
    let traffic = sum(traffic);
    let mut view = facts(&call)?;
    view["message_stats"] = rates.message_stats(&traffic);
    rates.add(&mut view["queue_totals"], &traffic, DEPTHS);
    view["object_totals"] = object_totals(&call, &vhosts, &traffic, &clients);
    if call.has(Monitoring) {
        let listeners = || clients.values().filter_map(|node| node.fields.get("listeners")?.as_array()).flatten();
        view["listeners"] = listeners().cloned().collect();
        view["contexts"] = listeners().filter_map(|listener| context(&call, listener)).collect();
        rates.add(&mut view["churn_rates"], &sum(clients), CHURN);
    }
    call.item(view)
}

/// What RabbitMQ's web UI loads first. Only a monitoring user gets the nodes.
async fn init(call: Call) -> Result {
    let vhosts = super::vhosts::views(&call).await?;
    let nodes = if call.has(Monitoring) { Some(super::nodes::views(&call).await?) } else { None };
    let settings = facts(&call)?;
    call.item(json!({"settings": settings, "vhosts": vhosts, "nodes": nodes}))
}

fn sum(rows: BTreeMap<String, Row>) -> Row {
    let mut total = Row::default();
    rows.into_values().for_each(|row| total.merge(row));
    total
}

/// `clients` are nodes for a monitoring user, and connections for others.
fn object_totals(call: &Call, vhosts: &[Arc<str>], traffic: &Row, clients: &BTreeMap<String, Row>) -> Value {
    let view = call.broker.metadata().projections().load();
    let vhosts = || vhosts.iter().filter_map(|name| view.vhost(name));
    let exchanges = vhosts().flat_map(|vhost| vhost.exchanges()).filter(|exchange| !exchange.record().name.is_empty());
    let count = |field: &str| -> u64 {
        let visible = clients.values().filter(|row| call.sees_user(row.text("user")));
        visible.map(|row| row.fields.get(field).and_then(Value::as_u64).unwrap_or(1)).sum()
    };
    json!({
        "queues": vhosts().map(|vhost| vhost.queue_count()).sum::<usize>(),
        "exchanges": exchanges.count() + vhosts().count(),
        "consumers": traffic.readings.get("consumers").map_or(0, |reading| reading.value),
        "connections": count("connections"),
        "channels": count("channels"),
    })
}

pub fn context(call: &Call, listener: &Value) -> Option<Value> {
    matches!(listener["protocol"].as_str()?, "http" | "https").then(|| {
        json!({
            "description": "HTTP API and web UI", "path": format!("{}/", call.api.settings.path_prefix),
            "node": listener["node"], "ip": listener["ip_address"], "port": listener["port"].to_string(),
            "tls": listener["tls"], "ssl_opts": [],
        })
    })
}

pub fn exchange_types() -> Value {
    let view = |(name, description): (&str, &str)| json!({"name": name, "description": description, "enabled": true});
    EXCHANGE_TYPES.into_iter().map(view).collect()
}

fn facts(call: &Call) -> Result<Value> {
    let tree = call.broker.metadata().tree();
    let version = call.broker.feature_flags().client_version();
    Ok(json!({
        "cluster_name": Cluster::name(&tree)?.unwrap_or_default(),
        "cluster_tags": Cluster::tags(&tree).unwrap_or_default(),
        "node": call.broker.name(),
        "node_tags": call.broker.config().node_tags,
        "product_name": identity::PRODUCT,
        "product_version": identity::VERSION,
        "rabbitmq_version": version,
        "management_version": version,
        "erlang_version": NOT_APPLICABLE,
        "erlang_full_version": NOT_APPLICABLE,
        "release_series_support_status": "supported",
        "crypto_lib_version": "rustls",
        "rates_mode": call.broker.stats().rates_mode().name(),
        "sample_retention_policies": {"global": [600, 3600, 28_800, 86_400], "basic": [600, 3600], "detailed": [600]},
        "statistics_db_event_queue": 0,
        "disable_stats": call.api.settings.disable_stats,
        "enable_queue_totals": call.api.settings.enable_queue_totals,
        "exchange_types": exchange_types(),
        "default_queue_type": call.broker.config().queues.default_type.name(),
        "is_op_policy_updating_enabled": !call.api.settings.restrict_operator_policies,
        "require_definition_json_extension": call.api.settings.require_json_extension,
    }))
}
