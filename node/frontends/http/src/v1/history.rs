//! The history of the cluster.

use serde_json::json;
use warren_broker::events::Category;
use warren_management::history::{self, Filter};

use crate::{ApiError, Call, Result, Role, Route, ok};

pub fn routes() -> Vec<Route> {
    vec![Route::new("GET /history", Role::Monitoring, "List what happened and who changed what", list).query(&[
        "category:cluster|admin|deletion|drop|topology|login|routine?",
        "event:string?",
        "user:string?",
        "vhost:string?",
        "node:string?",
        "search:string?",
        "since:string?",
        "until:string?",
        "limit:integer?",
    ])]
}

async fn list(call: Call) -> Result {
    let mut filter = Filter::parse(|name| call.query(name))?;
    if !call.has(Role::Administrator) {
        // Other users see only the category `Cluster`, since the other categories reveal users and their permissions.
        filter = filter.within(Category::Cluster).ok_or_else(|| ApiError::refused("Not administrator user"))?;
    }

    let found = history::list(&call.broker, &filter).await;
    call.mark_missing(found.unresponsive.clone());
    ok(json!({"items": found.items, "missing_nodes": found.unresponsive}))
}
