//! Feature flags are enabled by way of all nodes; what nodes say is enabled may never be disabled again, and is the
//! same on all in the end.
//!
//! The nodes' own flags are all enabled from their first start on. So they are started once more with definitions of
//! others.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::caller::{Caller, Failure};
use super::command::command;
use super::{Broken, OperationError, Workload};
use crate::cluster::Node;
use crate::context::Context;
use crate::host::NodeIndex;
use crate::run::stalls::Limit;

const PREFIX: &str = "jepsen_flag_";
/// Flags of a run.
const FLAGS: u32 = 200;
/// Of so many flags one is chosen, so that several clients enable the same one at a time.
const CHOICE: u32 = 3;
/// Pause between two operations of a client: a flag is enabled once in a run, however long it is.
const PAUSE: Duration = Duration::from_millis(500);
/// Longest time for a call.
const CALL_LIMIT: Duration = Duration::from_secs(70);
/// Longest time for a list.
const LIST_LIMIT: Duration = Duration::from_secs(5);
/// Longest time for a start or an orderly stop.
const START_LIMIT: Duration = Duration::from_secs(60);
/// How long a change may take after the recovery gate.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

/// Feature flags.
#[derive(Debug, Default)]
pub struct FlagEnable {
    /// Flags up to this one are enabled.
    first: AtomicU32,
}

/// The state of each of this workload's flags, as a node says.
type States = BTreeMap<String, String>;

async fn states(node: &Node) -> Result<States, Failure> {
    let rows = node.rows("ctl", &["list_feature_flags"], LIST_LIMIT).await?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let all = rows.iter().map(|row| (text(&row["name"]), text(&row["state"])));
    Ok(all.filter(|(name, _)| name.starts_with(PREFIX)).collect())
}

fn in_state<'a>(states: &'a States, wanted: &str) -> Vec<&'a str> {
    states.iter().filter(|(_, state)| *state == wanted).map(|(name, _)| name.as_str()).collect()
}

/// Gives a node the flags, from its next start on.
fn define(node: &Node) -> std::io::Result<()> {
    let flags: Vec<Value> = (0..FLAGS).map(|flag| json!({"name": format!("{PREFIX}{flag}")})).collect();
    let file = node.directory().join("flags.json");
    std::fs::write(&file, json!({"flags": flags}).to_string())?;
    let mut configuration = std::fs::OpenOptions::new().append(true).open(node.directory().join("warren.conf"))?;
    writeln!(configuration, "feature_flags.test_definitions = {}", file.display())
}

impl FlagEnable {
    async fn enable(&self, caller: &mut Caller) {
        let number = (self.first.load(Ordering::Relaxed) + caller.below(CHOICE)).min(FLAGS - 1);
        let flag = format!("{PREFIX}{number}");
        let node = caller.context.cluster.node(caller.node).clone();
        let value = json!({"flag": flag});
        caller.invoke("enable", &value);
        match command(&node, "ctl", &["enable_feature_flag", &flag], CALL_LIMIT).await {
            Ok(()) => {
                caller.ok("enable", value);
                self.first.fetch_max(number + 1, Ordering::Relaxed);
            }
            Err(failure) => caller.failed("enable", value, &failure),
        }
    }

    async fn list(&self, caller: &mut Caller) {
        let node = caller.context.cluster.node(caller.node).clone();
        let value = json!({"node": caller.node, "enabled": null});
        caller.invoke("flags", &value);
        match states(&node).await {
            Ok(states) => shown(caller, &states, false),
            Err(failure) => caller.failed("flags", value, &Failure::certain(failure.why)),
        }
    }
}

fn shown(caller: &Caller, states: &States, last: bool) {
    let enabled = in_state(states, "enabled");
    let changing = in_state(states, "state_changing");
    caller.ok("flags", json!({"node": caller.node, "enabled": enabled, "changing": changing, "final": last}));
}

impl Workload for FlagEnable {
    fn name(&self) -> &'static str {
        "flag-enable"
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let broken = |error: std::io::Error| Broken::SetUp { workload: "flag-enable", reason: error.to_string() };
            for node in &context.cluster.nodes {
                define(node).map_err(broken)?;
            }
            let members: Vec<Arc<Node>> =
                context.cluster.members().into_iter().map(|node| context.cluster.node(node).clone()).collect();
            for node in &members {
                node.terminate(START_LIMIT).await;
            }
            for node in &members {
                node.start().map_err(broken)?;
            }
            for node in &members {
                node.wait_ready(START_LIMIT).await.map_err(broken)?;
                let states = states(node).await.map_err(|failure| Broken::Command { reason: failure.why })?;
                if in_state(&states, "disabled").len() != FLAGS as usize {
                    return Err(Broken::FlagsNotDisabled { node: node.name().to_owned(), states });
                }
            }
            Ok(())
        })
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut caller = Caller::new(&context, self.name(), slot);
            while caller.pace().await {
                match caller.below(2) {
                    0 => self.enable(&mut caller).await,
                    _ => self.list(&mut caller).await,
                }
                caller.move_on();
                tokio::select! {
                    () = context.stop.cancelled() => return,
                    () = sleep(PAUSE) => {}
                }
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { states(context.cluster.node(node)).await.map(drop).map_err(OperationError::from) })
    }

    /// Enables one more by way of one node, which is to make all nodes agree.
    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let mut caller = Caller::new(context, self.name(), 0);
            self.enable(&mut caller).await;
            let mut limit = Limit::start(context, SETTLE_LIMIT);
            loop {
                let mut all: Vec<(NodeIndex, States)> = Vec::new();
                for node in context.cluster.members() {
                    let states = states(context.cluster.node(node)).await;
                    all.push((
                        node,
                        states.map_err(|failure| Broken::FinalRead { what: "list", reason: failure.why })?,
                    ));
                }
                let calm = |states: &States| in_state(states, "state_changing").is_empty();
                let agree = all.iter().all(|(_, states)| *states == all[0].1 && calm(states));
                if agree || limit.is_used_up().await? {
                    for (node, states) in all {
                        caller.node = node;
                        shown(&caller, &states, true);
                    }
                    return Ok(());
                }
                sleep(PAUSE).await;
            }
        })
    }
}
