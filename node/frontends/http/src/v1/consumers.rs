//! Consumers.

use serde_json::{Value, json};
use warren_management::stats::{self, Kind, Query, Row};

use crate::Role::Management;
use crate::listing::Listing;
use crate::{ApiError, Call, Result, Route, rates};

/// What `name` filters by with `match_client`, beside the queue's name, as JSON pointers.
const SEARCHED: [&str; 6] = [
    "/consumer_tag",
    "/client/name",
    "/client/user",
    "/client/user_provided_name",
    "/client/client_id",
    "/client/container_id",
];

pub fn routes() -> Vec<Route> {
    let route =
        |pattern, summary| Route::new(pattern, Management, summary, list).paged().query(&["match_client:boolean?"]);
    vec![
        route("GET /consumers", "List consumers"),
        route("GET /consumers/{vhost}", "List the consumers of a virtual host"),
    ]
}

async fn list(call: Call) -> Result {
    if rates::are_disabled(&call)? {
        return Err(ApiError::bad_request("consumers are not listed while statistics are disabled"));
    }
    let consumers = gather(&call, Query::all(Kind::Consumers)).await?;
    let mut consumers = with_channels(&call, consumers).await?;
    if !call.flag("match_client")? {
        return call.list(consumers);
    }

    let mut listing = Listing::parse(&call)?;
    let all = consumers.as_slice();
    let names: Vec<&str> = all.iter().map(|consumer| queue_of(consumer)[1]).collect();
    let page = listing.select_with_aliases(&names, &|at| aliases(&all[at]), &|at| all[at].clone())?;
    listing.respond(&mut page.into_iter().map(|at| consumers[at].take()))
}

fn aliases(consumer: &Value) -> Vec<&str> {
    SEARCHED.iter().filter_map(|field| consumer.pointer(field)?.as_str()).collect()
}

/// The consumers that the user may see, by virtual host and queue.
pub async fn gather(call: &Call, query: Query) -> Result<Vec<Value>> {
    let vhosts = call.vhosts().await;
    let mut all = Vec::new();
    for mut row in call.gather(query).await?.into_values() {
        if let Some(Value::Array(consumers)) = row.fields.remove("consumer_details") {
            all.extend(consumers);
        }
    }
    all.retain(|consumer| vhosts.binary_search_by(|vhost| (**vhost).cmp(queue_of(consumer)[0])).is_ok());
    all.sort_by(|a, b| queue_of(a).cmp(&queue_of(b)));
    Ok(all)
}

pub fn queue_of(consumer: &Value) -> [&str; 2] {
    ["vhost", "name"].map(|key| consumer["queue"][key].as_str().unwrap_or_default())
}

/// Adds `client` to the items whose `channel_pid` belongs to a connection that the user may see.
pub async fn add_clients(call: &Call, items: &mut [Value]) -> Result<()> {
    let pids: Vec<String> = items.iter().filter_map(|item| item["channel_pid"].as_str().map(str::to_owned)).collect();
    if pids.is_empty() {
        return Ok(());
    }
    // Ignore nodes that do not reply: the list of consumers is complete without the client details.
    let clients = stats::gather(&*call.process, Query::all(Kind::Clients).only(pids)).await?.rows;
    for item in items {
        let client = item["channel_pid"].as_str().and_then(|pid| clients.get(pid));
        if let Some(client) = client.filter(|client| call.sees_user(client.text("user"))) {
            item["client"] = client.fields.clone().into();
        }
    }
    Ok(())
}

/// Adds `client` and `channel_details`.
pub async fn with_channels(call: &Call, mut consumers: Vec<Value>) -> Result<Vec<Value>> {
    if consumers.is_empty() {
        return Ok(consumers);
    }
    let pid = |consumer: &Value| consumer["channel_pid"].as_str().unwrap_or_default().to_owned();
    let query = Query::all(Kind::Channels).only(consumers.iter().map(pid));
    let query = query.fields(&["name", "number", "node", "user", "connection_details"]);
    let (channels, ()) = tokio::try_join!(call.gather(query), add_clients(call, &mut consumers))?;
    for consumer in &mut consumers {
        consumer["channel_details"] =
            channels.get(&pid(consumer)).map_or_else(|| details_without_channel(&consumer["client"]), channel_details);
    }
    Ok(consumers)
}

/// The details of a consumer whose protocol has no channels, in RabbitMQ's form.
fn details_without_channel(client: &Value) -> Value {
    // The client may be unknown or hidden from this user, and typed clients would fail on a null.
    if client["peer_port"].is_null() {
        return json!({});
    }
    json!({
        "name": "", "number": 0, "connection_name": client["name"], "node": client["node"], "user": client["user"],
        "peer_host": client["peer_host"], "peer_port": client["peer_port"],
    })
}

fn channel_details(channel: &Row) -> Value {
    let mut details = channel.fields.clone();
    let connection = details.remove("connection_details").unwrap_or_default();
    for (to, from) in [("connection_name", "name"), ("peer_host", "peer_host"), ("peer_port", "peer_port")] {
        details.insert(to.to_owned(), connection[from].clone());
    }
    details.into()
}
