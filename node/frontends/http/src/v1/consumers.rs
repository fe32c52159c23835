//! Consumers.

use serde_json::{Value, json};
use warren_management::stats::{self, Kind, Query, Row};

use crate::Role::Management;
use crate::{ApiError, Call, Result, Route, rates};

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /consumers", Management, "List consumers", list).paged(),
        Route::new("GET /consumers/{vhost}", Management, "List the consumers of a virtual host", list).paged(),
    ]
}

async fn list(call: Call) -> Result {
    if rates::are_disabled(&call)? {
        return Err(ApiError::bad_request("consumers are not listed while statistics are disabled"));
    }
    let consumers = gather(&call, Query::all(Kind::Consumers)).await?;
    call.list(with_channels(&call, consumers).await?)
}

/// The consumers that the user may see, by virtual host and queue.
pub async fn gather(call: &Call, query: Query) -> Result<Vec<Value>> {
    let (vhosts, mut all) = (call.vhosts(), Vec::new());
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
    // A node of 0.2 cannot answer this, which does not make the list incomplete.
    let clients = stats::gather(&*call.process, Query::all(Kind::Clients).only(pids)).await?.rows;
    for item in items {
        let client = item["channel_pid"].as_str().and_then(|pid| clients.get(pid));
        if let Some(client) = client.filter(|client| call.sees_user(client.text("user"))) {
            item["client"] = client.fields.clone().into();
        }
    }
    Ok(())
}

/// Adds `client` and `channel_details`, which are empty for protocols without channels.
pub async fn with_channels(call: &Call, mut consumers: Vec<Value>) -> Result<Vec<Value>> {
    if consumers.is_empty() {
        return Ok(consumers);
    }
    let pid = |consumer: &Value| consumer["channel_pid"].as_str().unwrap_or_default().to_owned();
    let query = Query::all(Kind::Channels).only(consumers.iter().map(pid));
    let query = query.fields(&["name", "number", "node", "user", "connection_details"]);
    let (channels, ()) = tokio::try_join!(call.gather(query), add_clients(call, &mut consumers))?;
    for consumer in &mut consumers {
        consumer["channel_details"] = channels.get(&pid(consumer)).map_or_else(|| json!({}), channel_details);
    }
    Ok(consumers)
}

fn channel_details(channel: &Row) -> Value {
    let mut details = channel.fields.clone();
    let connection = details.remove("connection_details").unwrap_or_default();
    for (to, from) in [("connection_name", "name"), ("peer_host", "peer_host"), ("peer_port", "peer_port")] {
        details.insert(to.to_owned(), connection[from].clone());
    }
    details.into()
}
