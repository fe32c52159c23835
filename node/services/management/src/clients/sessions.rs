//! Who is behind the sessions that consume from queues.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::stats::{self, Kind, Query};
use crate::{Process, Result};

/// The client of a session of any protocol. All fields are empty if the session has no open connection, as for a local
/// shovel, or if its node does not reply.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Client {
    /// The name that the program gave its connection.
    pub user_provided_name: Option<String>,
    /// The user that it logged in as.
    pub user: Option<String>,
    /// The address that it connects from.
    pub peer_host: Option<String>,
    /// The pid of its connection, which `close_connection` takes.
    pub connection: Option<String>,
}

impl Client {
    /// The names of its fields in a listing.
    pub const COLUMNS: [&str; 4] = ["user_provided_name", "user", "peer_host", "connection"];
}

/// A row of a listing, followed by the columns of its client.
#[derive(Debug, Clone, Serialize)]
pub struct WithClient<T> {
    /// The row's own columns.
    #[serde(flatten)]
    pub item: T,
    /// The client of the row's session.
    #[serde(flatten)]
    pub client: Client,
}

/// Adds the client to each item. `session_of` gives the pid of an item's session, if it has one.
pub async fn with_clients<T>(
    process: &dyn Process,
    items: Vec<T>,
    session_of: fn(&T) -> Option<String>,
) -> Result<Vec<WithClient<T>>> {
    let query = Query::all(Kind::Clients).only(items.iter().filter_map(session_of)).fields(&Client::COLUMNS);
    let rows = stats::gather(process, query).await?.rows;

    let client = |pid: String| serde_json::from_value(Value::Object(rows.get(&pid)?.fields.clone())).ok();
    let add = |item: T| WithClient { client: session_of(&item).and_then(client).unwrap_or_default(), item };
    Ok(items.into_iter().map(add).collect())
}
