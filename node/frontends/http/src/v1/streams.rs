//! Super streams, and the clients of the stream protocol.

use serde_json::{Value, json};
use warren_broker::access::{Permission, Resource};
use warren_broker::operations::stream::Partition;
use warren_management::stats::{Kind, Query};
use warren_management::streams::{self, Client, Side};

use crate::Role::Management;
use crate::{ApiError, Call, Result, Route, no_content};

pub fn routes() -> Vec<Route> {
    let list =
        |pattern, summary, side| Route::new(pattern, Management, summary, move |call| clients(call, side)).paged();
    vec![
        Route::new("GET /stream/connections", Management, "List stream connections", list_connections).paged(),
        Route::new(
            "GET /stream/connections/{vhost}",
            Management,
            "List a virtual host's stream connections",
            list_connections,
        )
        .paged(),
        Route::new("GET /stream/connections/{vhost}/{client}", Management, "Get a stream connection", get_connection),
        list("GET /stream/connections/{vhost}/{client}/publishers", "List a connection's publishers", Side::Publishers),
        list(
            "GET /stream/connections/{vhost}/{client}/consumers",
            "List a connection's subscriptions",
            Side::Consumers,
        ),
        list("GET /stream/publishers", "List stream publishers", Side::Publishers),
        list("GET /stream/publishers/{vhost}", "List a virtual host's stream publishers", Side::Publishers),
        list("GET /stream/publishers/{vhost}/{queue}", "List a stream's publishers", Side::Publishers),
        list("GET /stream/consumers", "List stream subscriptions", Side::Consumers),
        list("GET /stream/consumers/{vhost}", "List a virtual host's stream subscriptions", Side::Consumers),
        Route::new(
            "GET /stream/{vhost}/{queue}/tracking",
            Management,
            "Get stored offsets and publishing ids",
            tracking,
        ),
        Route::new("PUT /stream/super-streams/{vhost}/{name}", Management, "Create a super stream", create)
            .recorded_as("add_super_stream")
            .body(&["partitions:integer?", "binding-keys:string?", "arguments:object?"]),
    ]
}

fn shows(call: &Call, vhost: &str, connection: &str, user: &str) -> bool {
    call.selects("vhost", vhost) && call.selects("client", connection) && call.sees_user(user)
}

async fn connections(call: &Call) -> Result<Vec<Value>> {
    let mut outlines =
        call.gather(Query::all(Kind::Connections).fields(&["name", "vhost", "user", "protocol"])).await?;
    outlines.retain(|_, row| {
        row.text("protocol").contains("stream") && shows(call, row.text("vhost"), row.text("name"), row.text("user"))
    });
    let query = Query::all(Kind::Connections).only(outlines.into_keys());
    Ok(call.gather(query).await?.into_values().map(|row| Value::Object(row.fields)).collect())
}

async fn list_connections(call: Call) -> Result {
    call.list(connections(&call).await?)
}

async fn get_connection(call: Call) -> Result {
    call.only(connections(&call).await?)
}

async fn clients(call: Call, side: Side) -> Result {
    let (mut clients, silent) = streams::clients(&call.broker, side).await;
    call.mark_missing(silent);
    clients.retain(|Client { info, .. }| {
        call.selects("queue", &info.stream) && shows(&call, &info.vhost, &info.connection_name, &info.user)
    });
    call.list(clients.iter().map(view).collect())
}

fn view(client: &Client) -> Value {
    let mut view = json!(client);
    let info = &client.info;
    view["queue"] = json!({"name": info.stream, "vhost": info.vhost});
    view["connection_details"] = json!({
        "name": info.connection_name, "node": info.node, "user": info.user,
        "peer_host": info.peer_host, "peer_port": info.peer_port,
    });
    view
}

async fn tracking(call: Call) -> Result {
    let vhost = call.param("vhost");
    let name = call.param("queue");
    call.broker.access().check(&call.user, vhost, Permission::Read, Resource::Queue(name)).await?;
    let stream = call.broker.topology().stream(vhost, name).await?;
    call.item(json!(streams::tracking(&call.broker, &stream).await?))
}

async fn create(call: Call) -> Result {
    let body = call.json()?;
    let name = call.param("name");
    let keys = body.optional_text("binding-keys")?;
    let count = body.integer("partitions")?;
    if keys.is_some() == count.is_some() {
        return Err(ApiError::bad_request("give either partitions or binding-keys"));
    }
    let partitions = Partition::conventional(name, keys, count.unwrap_or(0).max(0) as usize)?;
    match call
        .broker
        .topology()
        .super_stream_create(&call.context(), name, &partitions, body.table("arguments")?)
        .await?
    {
        true => no_content(),
        false => Err(ApiError::bad_request("the exchange or one of the streams exists already")),
    }
}
