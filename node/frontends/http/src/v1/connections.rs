//! Connections, their channels, and the sessions of AMQP 1.0. A user without the monitoring tag sees only its own.

use serde_json::Value;
use warren_broker::CloseReason;
use warren_management::Actor;
use warren_management::connections::{self, Filter};
use warren_management::stats::{Kind, Query, Row, TRAFFIC};

use super::{consumers, flows};
use crate::Role::{Administrator, Management};
use crate::listing::Listing;
use crate::rates::{self, Rates};
use crate::{ApiError, Call, Result, Route, no_content};

/// The fields that `name` also matches with `match_client`.
const CLIENT_NAMES: &[&str] = &["user", "user_provided_name", "client_id", "container_id"];

pub fn routes() -> Vec<Route> {
    let list = |pattern, summary, kind| {
        Route::new(pattern, Management, summary, move |call| list(call, kind))
            .paged()
            .query(&["protocol:string?", "match_client:boolean?"])
    };
    let get = |pattern, summary, kind| {
        Route::new(pattern, Management, summary, move |call| get(call, kind)).query(rates::PARAMETERS)
    };
    vec![
        list("GET /connections", "List connections", Kind::Connections),
        list("GET /vhosts/{vhost}/connections", "List the connections to a virtual host", Kind::Connections),
        list("GET /connections/username/{user}", "List a user's connections", Kind::Connections),
        get("GET /connections/{client}", "Get a connection", Kind::Connections),
        Route::new(
            "DELETE /connections/{client}",
            Management,
            "Close a connection; the header X-Reason says why",
            close,
        )
        .recorded_as("close_connection"),
        Route::new("DELETE /connections/username/{user}", Management, "Close a user's connections", close_all)
            .recorded_as("close_all_user_connections"),
        Route::new("GET /connections/{client}/sessions", Management, "List AMQP 1.0 sessions and links", sessions),
        list("GET /connections/{client}/channels", "List a connection's channels", Kind::Channels),
        list("GET /channels", "List channels", Kind::Channels),
        list("GET /vhosts/{vhost}/channels", "List the channels in a virtual host", Kind::Channels),
        get("GET /channels/{client}", "Get a channel with its consumers", Kind::Channels),
    ]
}

/// Enough of every connection or channel to filter it, and one more field.
async fn outlines(call: &Call, kind: Kind, field: Option<&str>) -> Result<Vec<(String, Row)>> {
    let fields = [CLIENT_NAMES, &["name", "vhost", "protocol", "connection", field.unwrap_or("name")]].concat();
    Ok(call.gather(Query::all(kind).fields(&fields)).await?.into_iter().collect())
}

/// The key and outline of the connection or channel that the path names.
async fn named(call: &Call, kind: Kind) -> Result<(String, Row)> {
    let found = outlines(call, kind, None).await?.into_iter().find(|(_, row)| row.text("name") == call.param("client"));
    let (key, row) = found.ok_or_else(ApiError::not_found)?;
    if call.sees_user(row.text("user")) { Ok((key, row)) } else { Err(ApiError::refused("Access refused.")) }
}

fn view(rates: &Rates, kind: Kind, mut row: Row) -> Value {
    let mut view = Value::Object(std::mem::take(&mut row.fields));
    rates.add_message_stats(&mut view, &row);
    rates::add_idle_since(&mut view, &row);
    if kind == Kind::Connections {
        rates.add(&mut view, &row, TRAFFIC);
    }
    view
}

async fn list(call: Call, kind: Kind) -> Result {
    let mut listing = Listing::parse(&call)?;
    let rates = Rates::parse(&call)?;
    let mut all = outlines(&call, kind, listing.sort_field()).await?;
    if call.optional_param("client").is_some() {
        let (connection, _) = named(&call, Kind::Connections).await?;
        all.retain(|(_, row)| row.text("connection") == connection);
    }
    let protocol = call.query("protocol").unwrap_or_default().to_lowercase();
    all.retain(|(_, row)| {
        let selected = call.selects("vhost", row.text("vhost")) && call.selects("user", row.text("user"));
        selected && call.sees_user(row.text("user")) && row.text("protocol").to_lowercase().contains(&protocol)
    });
    all.sort_by(|(_, a), (_, b)| (a.text("vhost"), a.text("name")).cmp(&(b.text("vhost"), b.text("name"))));
    let names: Vec<&str> = all.iter().map(|(_, row)| row.text("name")).collect();
    let searched = if call.flag("match_client")? { CLIENT_NAMES } else { &[] };
    let aliases = |at: usize| searched.iter().filter_map(|field| all[at].1.fields.get(*field)?.as_str()).collect();
    let page = listing.select_with_aliases(&names, &aliases, &|at| view(&Rates::default(), kind, all[at].1.clone()))?;
    let keys: Vec<String> = page.into_iter().map(|at| all[at].0.clone()).collect();
    let mut rows = call.gather(rates.query(kind, keys.clone())?).await?;
    listing.respond(&mut keys.iter().filter_map(|key| Some(view(&rates, kind, rows.remove(key)?))))
}

async fn get(call: Call, kind: Kind) -> Result {
    let rates = Rates::parse(&call)?;
    let (key, _) = named(&call, kind).await?;
    let row = call.gather(rates.all(kind).only([key.clone()])).await?.remove(&key);
    let mut view = view(&rates, kind, row.ok_or_else(ApiError::not_found)?);
    if kind == Kind::Channels {
        let mut consumers = consumers::gather(&call, Query::all(Kind::Consumers)).await?;
        consumers.retain(|consumer| consumer["channel_pid"] == key);
        view["consumer_details"] = consumers::with_channels(&call, consumers).await?.into();
        flows::add(&call, &mut view, key, flows::OF_CHANNEL).await?;
    }
    call.item(view)
}

async fn sessions(call: Call) -> Result {
    let (key, connection) = named(&call, Kind::Connections).await?;
    if !connection.text("protocol").contains("AMQP 1") {
        return Err(ApiError::bad_request("the connection does not use AMQP 1.0"));
    }
    let row = call.gather(Query::all(Kind::Sessions).only([key.clone()])).await?.remove(&key);
    call.list(row.and_then(|row| row.fields.get("sessions")?.as_array().cloned()).ok_or_else(ApiError::not_found)?)
}

/// The reason for closing connections of `owner`, which only that user and administrators may do.
fn authorise_close(call: &Call, owner: &str) -> Result<String> {
    if *call.user.name != *owner && !call.has(Administrator) {
        return Err(ApiError::refused("Access refused."));
    }
    tracing::info!(actor = %call.actor(), user = owner, connection = call.optional_param("client"), "closing connections");
    Ok(call.header("x-reason").unwrap_or("Closed via management plugin").to_owned())
}

async fn close(call: Call) -> Result {
    let (pid, connection) = named(&call, Kind::Connections).await?;
    let reason = authorise_close(&call, connection.text("user"))?;
    connections::close(&call.broker, &Actor::Operator, &pid.parse()?, &reason).await?;
    no_content()
}

async fn close_all(call: Call) -> Result {
    let user = call.param("user");
    let reason = CloseReason::Operator(authorise_close(&call, user)?);
    connections::close_all(&call.broker, &Actor::Operator, Filter { vhost: None, user: Some(user) }, &reason).await?;
    no_content()
}
