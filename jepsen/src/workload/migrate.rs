//! Starts the cluster on the legacy store and enables `khepri_db` until that succeeds.
//!
//! Run it with workloads such as `meta-set` and `queue`, whose checkers tell whether the migration lost anything.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::sleep;
use warren_proto::test_service::FailpointRequest;

use super::caller::{Caller, Failure};
use super::command::command;
use super::{Broken, OperationError, Workload};
use crate::check::migration::PRELOADED;
use crate::cluster::Node;
use crate::context::Context;
use crate::run::stalls::Limit;

const FLAG: &str = "khepri_db";
const PREFIX: &str = "jepsen.migrate.";
const FIRST_ATTEMPT_AFTER: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(60);
/// A migration of this size takes a fraction of a second. These stretch it, so that faults hit the copy and the freeze.
const DELAYS: [(&str, &str); 2] = [("mig.catch_up", "1*sleep(2000)"), ("mig.switch", "1*sleep(2000)")];

/// The online migration.
#[derive(Debug)]
pub struct Migrate;

async fn enable(caller: &mut Caller) -> bool {
    let node = caller.context.cluster.node(caller.node).clone();
    let value = json!({"flag": FLAG});
    caller.invoke("enable", &value);
    let result = command(&node, "ctl", &["enable_feature_flag", FLAG], TIMEOUT).await;
    match &result {
        Ok(()) => caller.ok("enable", value),
        Err(failure) => caller.failed("enable", value, failure),
    }
    result.is_ok()
}

async fn slow_down(node: &Node) -> Option<()> {
    let mut service = node.meta_kv().await.ok()?;
    for (name, action) in DELAYS {
        service.failpoint(FailpointRequest { name: name.to_owned(), action: action.to_owned() }).await.ok()?;
    }
    Some(())
}

/// A node's store, the state of its flag, and how many preloaded objects it has.
async fn state(node: &Node) -> Result<Value, Failure> {
    let output = node.tool("ctl", &["migration_status", "--formatter", "json"], TIMEOUT).await?;
    let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let flags = node.rows("ctl", &["list_feature_flags"], TIMEOUT).await?;
    let flag = flags.iter().find(|row| row["name"] == FLAG).map(|row| &row["state"]);
    let exchanges = node.rows("ctl", &["list_exchanges", "name"], TIMEOUT).await?;
    let objects = exchanges.iter().filter_map(|row| row["name"].as_str()).filter(|name| name.starts_with(PREFIX));
    Ok(json!({"store": status["store"], "flag": flag, "objects": objects.count()}))
}

impl Workload for Migrate {
    fn name(&self) -> &'static str {
        "migrate"
    }

    fn settings(&self) -> Vec<String> {
        // A new cluster would start on the store that this workload migrates to.
        vec![format!("feature_flags.forced_on_init = -{FLAG}")]
    }

    fn processes(&self, _: usize) -> usize {
        1
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let node = context.cluster.node(0);
            let exchange = |n| json!({"vhost": "/", "name": format!("{PREFIX}{n}"), "type": "direct", "durable": true});
            let file = node.directory().join("migrate.json");
            let preload = async {
                std::fs::write(
                    &file,
                    json!({"exchanges": (0..PRELOADED).map(exchange).collect::<Vec<_>>()}).to_string(),
                )?;
                command(node, "ctl", &["import_definitions", &file.to_string_lossy()], TIMEOUT).await?;
                state(node).await
            };
            match preload.await {
                Ok(state) if state["store"] == "legacy" => Ok(()),
                Ok(state) => Err(Broken::NotOnLegacyStore { state }),
                Err(failure) => Err(Broken::Preload { reason: failure.why }),
            }
        })
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut caller = Caller::new(&context, self.name(), slot);
            sleep(FIRST_ATTEMPT_AFTER).await;
            while caller.pace().await {
                // Fails on a node that is down, or that has no failpoints.
                let _ = tokio::time::timeout(RETRY_DELAY, slow_down(context.cluster.node(caller.node))).await;
                if enable(&mut caller).await {
                    return;
                }
                caller.move_on();
                sleep(RETRY_DELAY).await;
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { super::session::probe(context, node).await })
    }

    /// Whatever earlier attempts left, one on the healed cluster must succeed.
    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let mut caller = Caller::new(context, self.name(), 0);
            let mut limit = Limit::start(context, TIMEOUT);
            while !enable(&mut caller).await && !limit.is_used_up().await? {
                sleep(RETRY_DELAY).await;
            }
            for node in context.cluster.members() {
                caller.node = node;
                caller.invoke("store", &Value::Null);
                match state(context.cluster.node(node)).await {
                    Ok(state) => caller.ok("store", state),
                    Err(failure) => caller.failed("store", Value::Null, &failure),
                }
            }
            Ok(())
        })
    }
}
