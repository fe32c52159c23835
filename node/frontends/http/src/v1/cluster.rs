//! The cluster's name, its Raft groups, and the migration of its metadata.

use serde_json::json;
use warren_management::health::{self, Health};
use warren_management::{cluster, raft};
use warren_metastore::records::Cluster;

use crate::Role::{Administrator, Management, Monitoring};
use crate::listing::Listing;
use crate::{Call, Result, Route, no_content};

/// Replicas that the summary lists as catching up.
const MAX_CATCHING_UP: usize = 100;

pub fn routes() -> Vec<Route> {
    vec![
        Route::new("GET /cluster-name", Management, "The cluster's name", name),
        Route::new("PUT /cluster-name", Administrator, "Rename the cluster", rename)
            .recorded_as("set_cluster_name")
            .body(&["name:string"]),
        Route::new(
            "GET /cluster",
            Monitoring,
            "Findings, links, leaders, lag, and which nodes are safe to stop",
            summary,
        ),
        Route::new("GET /cluster/groups", Monitoring, "All Raft groups with their members, worst first", groups)
            .paged(),
        Route::new("GET /raft", Monitoring, "Log positions of this node's Raft members", members)
            .paged()
            .query(&["digest:boolean?"]),
        Route::new("GET /migration", Management, "Progress of the migration from the legacy store", migration),
    ]
}

async fn name(call: Call) -> Result {
    call.item(json!({"name": Cluster::name(&call.broker.metadata().tree())?}))
}

async fn rename(call: Call) -> Result {
    let body = call.json()?;
    cluster::set_name(&call.broker, &call.actor(), body.text("name").and(body.short_text("name"))?).await?;
    no_content()
}

async fn summary(call: Call) -> Result {
    let health = Health::survey(&*call.process).await?;
    let findings = health.findings();
    let catching_up = health.catching_up();
    call.item(json!({
        "name": Cluster::name(&call.broker.metadata().tree())?,
        "metadata_leader": health.groups.iter().find(|group| group.id.vhost.is_none()).map(|group| &group.leader),
        "nodes": health.node_summaries(),
        "status": health::status_of(&findings),
        "findings": findings,
        "links": health.links(),
        "catching_up": catching_up.iter().take(MAX_CATCHING_UP).collect::<Vec<_>>(),
        "catching_up_count": catching_up.len(),
    }))
}

async fn groups(call: Call) -> Result {
    let mut listing = Listing::parse(&call)?;
    let groups = Health::survey(&*call.process).await?.groups;
    let names: Vec<&str> = groups.iter().map(|group| group.id.name.as_str()).collect();
    let view = |at: usize| json!(groups[at]);
    let page = listing.select(&names, &view)?;
    listing.respond(&mut page.into_iter().map(view))
}

async fn members(call: Call) -> Result {
    call.list(raft::local_members(&call.broker, call.flag("digest")?).await)
}

async fn migration(call: Call) -> Result {
    call.item(json!(call.broker.legacy().migration_status().await))
}
