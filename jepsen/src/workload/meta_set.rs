//! Queues, exchanges and bindings declared and deleted by way of all nodes; at the end every node lists what it knows.
//!
//! Each name is declared once, and deleted at most once, after its declaration got a reply.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lapin::options::{
    ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::FieldTable;
use lapin::{Channel, ExchangeKind};
use rand::Rng;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::caller::{Caller, Failure};
use super::session::{self, Session, texts};
use super::{Broken, OperationError, Workload, hosts};
use crate::check::set_full;
use crate::context::Context;
use crate::host::NodeIndex;
use crate::options::Options;
use crate::run::stalls::Limit;

const PREFIX: &str = "jepsen.set.";
/// What bindings bind.
const SOURCE: &str = "jepsen.set-source";
const TARGET: &str = "jepsen.set-target";
/// Most objects at one time: no bigger than what every node lists quickly.
const MOST: usize = 3000;
/// Most quorum queues in a run: each is a group of its own.
const QUORUM_QUEUES: usize = 40;
/// Most classic queues with the default replicas in a run, for the same reason. Further ones have one copy.
const DEFAULT_QUEUES: usize = 100;
/// Ends the names of the classic queues that a policy keeps on one node.
const LOCAL_SUFFIX: &str = "-local";
/// Longest time for the lists of a node.
const LIST_LIMIT: Duration = Duration::from_secs(10);
/// How long lists may differ after the recovery gate: what nobody knows of may be carried out until then.
const SETTLE_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Queue,
    Exchange,
    Binding,
}

impl Kind {
    const ALL: [Kind; 3] = [Kind::Queue, Kind::Exchange, Kind::Binding];

    fn word(self) -> &'static str {
        match self {
            Kind::Queue => "queue",
            Kind::Exchange => "exchange",
            Kind::Binding => "binding",
        }
    }
}

/// The kinds of queue, which differ in what becomes of them when their node leaves the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueKind {
    Quorum,
    /// A classic queue of a client that asks for nothing.
    Default,
    /// A classic queue with one copy. It lives on the node that is asked, and goes with it.
    Local,
}

/// Sets of queues, exchanges and bindings.
#[derive(Debug)]
pub struct MetaSet {
    /// What certainly is there, and nobody is about to delete.
    there: Mutex<Vec<(Kind, String)>>,
    quorum_queues: AtomicUsize,
    default_queues: AtomicUsize,
    has_default_replicas: bool,
}

/// The names that a node lists, by kind, sorted.
type Lists = BTreeMap<Kind, Vec<String>>;

impl MetaSet {
    /// An empty set.
    pub fn new(options: &Options) -> Self {
        MetaSet {
            there: Mutex::default(),
            quorum_queues: AtomicUsize::new(0),
            default_queues: AtomicUsize::new(0),
            has_default_replicas: hosts::has_default_replicas(options),
        }
    }

    fn there(&self) -> std::sync::MutexGuard<'_, Vec<(Kind, String)>> {
        self.there.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn draw_queue_kind(&self, caller: &mut Caller) -> QueueKind {
        match caller.below(8) {
            0 if self.quorum_queues.fetch_add(1, Ordering::Relaxed) < QUORUM_QUEUES => QueueKind::Quorum,
            1..6 if self.default_queues.fetch_add(1, Ordering::Relaxed) < DEFAULT_QUEUES => QueueKind::Default,
            _ => QueueKind::Local,
        }
    }

    async fn declare(&self, session: &mut Session, mut name: String) {
        let kind = Kind::ALL[session.caller.below(3) as usize];
        let queue_kind = (kind == Kind::Queue).then(|| self.draw_queue_kind(&mut session.caller));
        if queue_kind == Some(QueueKind::Local) {
            name.push_str(LOCAL_SUFFIX);
        }

        let mut value = json!({"kind": kind.word(), "name": name});
        if let Some(queue_kind) = queue_kind {
            value["type"] = json!(match queue_kind {
                QueueKind::Quorum => "quorum",
                QueueKind::Default if self.has_default_replicas => set_full::REPLICATED_CLASSIC,
                QueueKind::Default => set_full::CONFIGURED_CLASSIC,
                QueueKind::Local => set_full::LOCAL_CLASSIC,
            });
        }

        let quorum = queue_kind == Some(QueueKind::Quorum);
        let declared = session.call("declare", value, |channel| declare(channel, kind, name.clone(), quorum)).await;
        if declared.is_ok() {
            self.there().push((kind, name));
        }
    }

    async fn delete(&self, session: &mut Session) {
        // Drawn whether there is something to delete or not: what others do does not shift what this client does.
        let choice = session.caller.random.next_u32() as usize;
        let chosen = {
            let mut there = self.there();
            let count = there.len();
            (count > 0).then(|| there.swap_remove(choice % count))
        };
        let Some((kind, name)) = chosen else { return };
        let value = json!({"kind": kind.word(), "name": name});
        let deleted = session.call("delete", value, |channel| delete(channel, kind, name.clone())).await;
        if deleted.is_err_and(|failure| failure.certain) {
            self.there().push((kind, name));
        }
    }
}

async fn declare(channel: Channel, kind: Kind, name: String, quorum: bool) -> lapin::Result<()> {
    match kind {
        Kind::Queue => {
            let kind = if quorum { "quorum" } else { "classic" };
            let arguments = texts(&[("x-queue-type", kind), ("x-queue-leader-locator", "client-local")]);
            channel.queue_declare(name.into(), QueueDeclareOptions::durable(), arguments).await.map(drop)
        }
        Kind::Exchange => {
            let options = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
            channel.exchange_declare(name.into(), ExchangeKind::Direct, options, FieldTable::default()).await
        }
        Kind::Binding => {
            let options = QueueBindOptions::default();
            channel.queue_bind(TARGET.into(), SOURCE.into(), name.into(), options, FieldTable::default()).await
        }
    }
}

async fn delete(channel: Channel, kind: Kind, name: String) -> lapin::Result<()> {
    match kind {
        Kind::Queue => channel.queue_delete(name.into(), QueueDeleteOptions::default()).await.map(drop),
        Kind::Exchange => channel.exchange_delete(name.into(), ExchangeDeleteOptions::default()).await,
        Kind::Binding => channel.queue_unbind(TARGET.into(), SOURCE.into(), name.into(), FieldTable::default()).await,
    }
}

async fn lists(context: &Context, node: NodeIndex) -> Result<Lists, Failure> {
    let node = context.cluster.node(node);
    let mut lists = Lists::new();
    for (kind, verb, column) in [
        (Kind::Queue, "list_queues", "name"),
        (Kind::Exchange, "list_exchanges", "name"),
        (Kind::Binding, "list_bindings", "routing_key"),
    ] {
        // Every queue has a binding of its own name from the default exchange too.
        let columns: &[&str] = if kind == Kind::Binding { &[verb, "source_name", column] } else { &[verb, column] };
        let rows = node.rows("ctl", columns, LIST_LIMIT).await?;
        let rows = rows.iter().filter(|row| kind != Kind::Binding || row["source_name"] == SOURCE);
        let names = rows.filter_map(|row| row[column].as_str()).filter(|name| name.starts_with(PREFIX));
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort();
        lists.insert(kind, names);
    }
    Ok(lists)
}

/// Asks all nodes until they agree or so much time has passed.
async fn settled(context: &Context) -> Vec<(NodeIndex, Result<Lists, Failure>)> {
    let mut limit = Limit::start(context, SETTLE_LIMIT);
    loop {
        let mut all = Vec::new();
        for node in context.cluster.members() {
            all.push((node, lists(context, node).await));
        }
        let agree = all.iter().all(|(_, lists)| lists.is_ok() && *lists == all[0].1);
        // The nodes have had the recovery gate to catch up, so stalls extend this wait but excuse no difference.
        if agree || limit.has_passed().await {
            return all;
        }
        sleep(Duration::from_millis(500)).await;
    }
}

impl Workload for MetaSet {
    fn name(&self) -> &'static str {
        "meta-set"
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let broken = |reason: String| Broken::SetUp { workload: "meta-set", reason };
            let node = context.cluster.members().first().copied().unwrap_or_default();
            let pattern = format!(r"^jepsen\.set\..*{LOCAL_SUFFIX}$");
            let policy = hosts::keep_on_one_node(context.cluster.node(node), "/", "jepsen.set-local", &pattern);
            policy.await.map_err(|error| broken(error.to_string()))?;

            let (_connection, channel) =
                session::connect(context, node).await.map_err(|failure| broken(failure.why))?;
            let exchange = ExchangeDeclareOptions { durable: true, ..Default::default() };
            let queue = TARGET;
            let source = channel.exchange_declare(SOURCE.into(), ExchangeKind::Direct, exchange, FieldTable::default());
            source.await.map_err(|error| broken(error.to_string()))?;
            let arguments = texts(&[("x-queue-type", "quorum")]);
            let target = channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments);
            target.await.map_err(|error| broken(error.to_string()))?;
            Ok(())
        })
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut session = Session::new(&context, self.name(), slot);
            for count in 0u64.. {
                if session.next().await.is_none() {
                    return;
                }
                let full = self.there().len() >= MOST;
                match session.caller.below(10) {
                    0..7 if !full => {
                        let name = format!("{PREFIX}{slot}-{count}");
                        self.declare(&mut session, name).await;
                    }
                    _ => self.delete(&mut session).await,
                }
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { session::probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            for (node, lists) in settled(context).await {
                let mut caller = Caller::new(context, self.name(), 0);
                caller.node = node;
                for kind in Kind::ALL {
                    let mut value: Value = json!({"node": node, "kind": kind.word(), "names": null, "final": true});
                    caller.invoke("list", &value);
                    match &lists {
                        Ok(lists) => {
                            value["names"] = json!(lists[&kind]);
                            caller.ok("list", value);
                        }
                        Err(failure) => caller.failed("list", value, &Failure::certain(&failure.why)),
                    }
                }
            }
            Ok(())
        })
    }
}
