//! Nodes join the cluster and are forgotten, and the members of a quorum queue move, one change at a time; at the end
//! the members must be those that were asked for.
//!
//! Only nodes that the run has beyond the cluster's first ones come and go. A node that was forgotten is emptied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lapin::options::QueueDeclareOptions;
use lapin::types::AMQPValue;
use rand::Rng;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::caller::{Caller, Failure};
use super::command::command;
use super::session::{self, texts};
use super::{Broken, OperationError, Workload};
use crate::cluster::{Node, PEER_PORT};
use crate::context::Context;
use crate::run::stalls::Limit;

const QUEUE: &str = "jepsen.members";
/// The name under which the cluster's own members are recorded.
const CLUSTER: &str = "cluster";
/// Fewest members of the queue between two changes.
const FEWEST: usize = 2;
/// Pause between two changes.
const PAUSE: Duration = Duration::from_secs(1);
/// Longest time for a command: longer than a node's own limits.
const COMMAND_LIMIT: Duration = Duration::from_secs(60);
const LIST_LIMIT: Duration = Duration::from_secs(5);
/// Longest time for a start or an orderly stop.
const START_LIMIT: Duration = Duration::from_secs(60);
/// How long the members may differ from what was asked for after the recovery gate.
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

/// Members that come and go.
#[derive(Debug, Default)]
pub struct Members {
    wanted: Mutex<BTreeMap<&'static str, Wanted>>,
}

/// Who is to be a member, by name.
#[derive(Debug, Clone, Default)]
struct Wanted {
    members: BTreeSet<String>,
    /// Of whom nobody knows: a command ended without a reply.
    unclear: BTreeSet<String>,
}

async fn queue_members(node: &Node) -> Result<BTreeSet<String>, Failure> {
    let rows = node.rows("queues", &["quorum_status", QUEUE], LIST_LIMIT).await?;
    let names = rows.iter().filter_map(|row| row["Node Name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

async fn cluster_members(node: &Node) -> Result<BTreeSet<String>, Failure> {
    let rows = node.rows("ctl", &["cluster_status"], LIST_LIMIT).await?;
    let names = rows.iter().flat_map(|row| row["disk_nodes"].as_array().into_iter().flatten());
    Ok(names.filter_map(Value::as_str).map(str::to_owned).collect())
}

impl Members {
    fn wanted<T>(&self, of: &'static str, change: impl FnOnce(&mut Wanted) -> T) -> T {
        change(self.wanted.lock().unwrap_or_else(PoisonError::into_inner).entry(of).or_default())
    }

    /// A recorded command that makes a node a member, or no member.
    async fn change(&self, caller: &mut Caller, what: Change, node: &Node, by: &Node, arguments: &[&str]) -> bool {
        let value = json!({"what": what.word(), "node": node.index()});
        caller.invoke("member", &value);
        let done = command(by, what.tool(), arguments, COMMAND_LIMIT).await;
        self.wanted(what.of(), |wanted| {
            match (&done, what.adds()) {
                (Ok(()), true) => drop(wanted.members.insert(node.name().to_owned())),
                (Ok(()), false) => drop(wanted.members.remove(node.name())),
                (Err(failure), _) if !failure.certain => drop(wanted.unclear.insert(node.name().to_owned())),
                (Err(_), _) => {}
            };
        });
        match &done {
            Ok(()) => caller.ok("member", value),
            Err(failure) => caller.failed("member", value, failure),
        }
        done.is_ok()
    }

    /// One change, chosen by what is possible.
    async fn turn(&self, caller: &mut Caller) -> Result<(), Failure> {
        let cluster = caller.context.clone();
        let cluster = &cluster.cluster;
        let by = cluster.node(caller.node).clone();
        let inside = cluster_members(&by).await?;
        let here = queue_members(&by).await?;
        let spare: Vec<Arc<Node>> = cluster.nodes[cluster.initial..].to_vec();
        let (joined, outside): (Vec<_>, Vec<_>) = spare.into_iter().partition(|node| inside.contains(node.name()));
        let without: Vec<&String> = inside.iter().filter(|name| !here.contains(*name)).collect();
        let choice = caller.random.next_u32() as usize;
        match caller.below(4) {
            0 if !outside.is_empty() => self.join(caller, &outside[choice % outside.len()], &by).await,
            1 if !joined.is_empty() => {
                let node = &joined[choice % joined.len()];
                self.leave(caller, node, &by, here.contains(node.name())).await
            }
            2 if here.len() > FEWEST => {
                let name = here.iter().nth(choice % here.len()).cloned().unwrap_or_default();
                self.take_off(caller, &name, &by).await;
                Ok(())
            }
            _ if !without.is_empty() => {
                let name = without[choice % without.len()].clone();
                let Some(node) = cluster.index_of(&name) else { return Ok(()) };
                let node = cluster.node(node).clone();
                self.change(caller, Change::Add, &node, &by, &["add_member", QUEUE, &name]).await;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn take_off(&self, caller: &mut Caller, name: &str, by: &Node) -> bool {
        let Some(node) = caller.context.cluster.index_of(name) else { return false };
        let node = caller.context.cluster.node(node).clone();
        self.change(caller, Change::Remove, &node, by, &["delete_member", QUEUE, name]).await
    }

    async fn join(&self, caller: &mut Caller, node: &Node, by: &Node) -> Result<(), Failure> {
        if !node.is_running() {
            node.disk.wipe().await?;
            node.start()?;
            node.wait_ready(START_LIMIT).await?;
        }
        let address = caller.context.cluster.network.between(node.index(), by.index(), PEER_PORT);
        let target = format!("{}:{}", by.name(), address.port());
        self.change(caller, Change::Join, node, node, &["join_cluster", &target]).await;
        // Without a reply too: it is a member, or becomes one.
        node.set_member(cluster_members(by).await.map_or(true, |inside| inside.contains(node.name())));
        Ok(())
    }

    /// A node without a member of the queue is stopped and forgotten, unless another workload's queue needs it for its
    /// majority: that queue could not let its member go.
    async fn leave(&self, caller: &mut Caller, node: &Node, by: &Node, with_queue: bool) -> Result<(), Failure> {
        if by.name() == node.name() || (with_queue && !self.take_off(caller, node.name(), by).await) {
            return Ok(());
        }
        command(node, "queues", &["check_if_node_is_quorum_critical"], LIST_LIMIT).await?;
        node.set_member(false);
        node.terminate(START_LIMIT).await;
        caller.context.note("forgetting", json!({"node": node.index()}));
        if self.change(caller, Change::Forget, node, by, &["forget_cluster_node", node.name()]).await {
            caller.context.note("forgotten", json!({"node": node.index()}));
        } else {
            node.set_member(true);
            node.start()?;
        }
        Ok(())
    }

    /// Takes a member off the queue and starts its node again: what is left of the member on its disk must not work.
    /// Whether it does is for the look at all groups at the end.
    async fn restart_removed(&self, caller: &mut Caller) -> Result<(), Failure> {
        let context = caller.context.clone();
        let by = context.cluster.node(caller.node).clone();
        let here = queue_members(&by).await?;
        let Some(name) = here.iter().find(|name| *name != by.name()).filter(|_| here.len() > 1) else { return Ok(()) };
        let Some(node) = context.cluster.index_of(name).map(|index| context.cluster.node(index)) else { return Ok(()) };
        if self.take_off(caller, name, &by).await {
            node.terminate(START_LIMIT).await;
            node.start()?;
            if node.wait_ready(START_LIMIT).await.is_err() {
                context.note("healed", json!({"not_ready": [node.name()]}));
            }
        }
        Ok(())
    }

    /// The members of both kinds, as a node says, and who they ought to be.
    async fn compared(&self, node: &Node) -> Result<[(&'static str, BTreeSet<String>, BTreeSet<String>); 2], Failure> {
        let found = [(CLUSTER, cluster_members(node).await?), (QUEUE, queue_members(node).await?)];
        Ok(found.map(|(of, found)| {
            let Wanted { members, unclear } = self.wanted(of, |wanted| wanted.clone());
            let mut wanted: BTreeSet<String> = members.difference(&unclear).cloned().collect();
            wanted.extend(found.intersection(&unclear).cloned());
            (of, found, wanted)
        }))
    }
}

/// What is changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Join,
    Forget,
    Add,
    Remove,
}

impl Change {
    fn word(self) -> &'static str {
        match self {
            Change::Join => "join",
            Change::Forget => "forget",
            Change::Add => "add",
            Change::Remove => "remove",
        }
    }

    fn tool(self) -> &'static str {
        match self {
            Change::Join | Change::Forget => "ctl",
            Change::Add | Change::Remove => "queues",
        }
    }

    fn of(self) -> &'static str {
        match self {
            Change::Join | Change::Forget => CLUSTER,
            Change::Add | Change::Remove => QUEUE,
        }
    }

    fn adds(self) -> bool {
        matches!(self, Change::Join | Change::Add)
    }
}

impl Workload for Members {
    fn name(&self) -> &'static str {
        "members"
    }

    fn group(&self) -> String {
        format!("//{QUEUE}")
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let broken = |reason: String| Broken::SetUp { workload: "members", reason };
            let node = context.cluster.node(0);
            let (_connection, channel) = session::connect(context, 0).await.map_err(|failure| broken(failure.why))?;
            let mut arguments = texts(&[("x-queue-type", "quorum")]);
            let size = context.cluster.initial as i32;
            arguments.insert("x-quorum-initial-group-size".into(), AMQPValue::LongInt(size));
            let declare = channel.queue_declare(QUEUE.into(), QueueDeclareOptions::durable(), arguments);
            declare.await.map_err(|error| broken(error.to_string()))?;
            let found = (cluster_members(node).await, queue_members(node).await);
            let (Ok(inside), Ok(here)) = found else { return Err(broken(format!("{found:?}"))) };
            self.wanted(CLUSTER, |wanted| wanted.members = inside);
            self.wanted(QUEUE, |wanted| wanted.members = here);
            Ok(())
        })
    }

    /// One client: no two changes are under way at once.
    fn processes(&self, _: usize) -> usize {
        1
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut caller = Caller::new(&context, self.name(), slot);
            while caller.pace().await {
                // What was not possible is tried again by way of another node.
                let _ = self.turn(&mut caller).await;
                caller.move_on();
                tokio::select! {
                    () = context.stop.cancelled() => return,
                    () = sleep(PAUSE) => {}
                }
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { queue_members(context.cluster.node(node)).await.map(drop).map_err(OperationError::from) })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let mut caller = Caller::new(context, self.name(), 0);
            let restarted = self.restart_removed(&mut caller).await;
            restarted.map_err(|failure| Broken::Restart { reason: failure.why })?;
            let mut limit = Limit::start(context, SETTLE_LIMIT);
            let all = loop {
                let mut all = Vec::new();
                for node in context.cluster.members() {
                    let compared = self.compared(context.cluster.node(node)).await;
                    let compared =
                        compared.map_err(|failure| Broken::FinalRead { what: "members", reason: failure.why })?;
                    all.extend(compared.map(|compared| (node, compared)));
                }
                if all.iter().all(|(_, (_, found, wanted))| found == wanted) || limit.is_used_up().await? {
                    break all;
                }
                sleep(PAUSE).await;
            };
            for (node, (of, found, wanted)) in all {
                caller.node = node;
                caller.ok("members", json!({"queue": of, "members": found, "desired": wanted, "final": true}));
            }
            Ok(())
        })
    }
}
