//! What the workloads of a run share.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use warren_broker::Broker;
use warren_broker::feature_flags::catalogue::KHEPRI_DB;
use warren_broker::queue_rpc::protocol::QueueStats;
use warren_net::tcp::simulation::Network;
use warren_proto::ids::GroupId;

use crate::faults::Order;
use crate::grey::Disks;
use crate::health::{Health, NEVER, Needs};
use crate::impact::Impact;
use crate::ledger::Ledger;
use crate::node::{HOSTS, Node};
use crate::placements::Placements;
use crate::plan::{self, Plan};
use crate::system::now;
use crate::trace::{note, violation};
use crate::upgrade::Upgrade;

pub const CLIENTS_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100));
/// A client that has what it needs makes progress within this time after the last fault began or ended.
pub const PROGRESS_BOUND_MS: u64 = 4_000;
/// How often a client that waits checks whether it has waited too long.
pub const TICK: Duration = Duration::from_millis(250);
/// How long an operator waits for a node.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(90);

/// A client's attempt failed, as faults make it do. This is no violation.
pub type Attempt<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Workloads declare what they need, and no fault happens.
    SetUp,
    Faults,
    /// Faults are over, and clients go on.
    Recovery,
    /// Only consumers go on.
    Drain,
}

pub struct World {
    pub plan: Plan,
    pub nodes: Vec<RefCell<Node>>,
    pub network: Network,
    pub health: RefCell<Health>,
    pub impact: RefCell<Impact>,
    pub disks: Disks,
    pub placements: Placements,
    pub phase: Cell<Phase>,
    pub ledgers: RefCell<Vec<Rc<Ledger>>>,
    /// Until then clients hurry, because a fault is about to strike.
    pub rush_ends_at: Cell<u64>,
    /// When that fault will be repaired.
    pub fault_ends_at: Cell<u64>,
    /// The fault that a script wants next.
    pub order: Cell<Option<Order>>,
    /// The feature flags that the cluster started without, and when each was enabled. Until then, that is [`NEVER`].
    pub late_flags: RefCell<BTreeMap<&'static str, u64>>,
    /// The node that has lost its disk, or has left for good. A run loses at most one.
    pub lost_node: Cell<Option<usize>>,
    /// The queues of which the operator has asked to remove a member.
    pub shrunk: RefCell<BTreeSet<String>>,
    /// Tasks that must end before the run may.
    pub duties: Cell<usize>,
    /// The messages of bystanders that were served while a fault was in effect.
    pub probes_amid_faults: Cell<u64>,
    rng: RefCell<Rng>,
    last_id: Cell<u64>,
}

impl World {
    pub fn new(plan: Plan, rng: Rng) -> Self {
        let late_flags = plan.upgrade.into_iter().flat_map(Upgrade::flags).map(|flag| (flag, NEVER));
        World {
            nodes: (0..plan.nodes)
                .map(|number| RefCell::new(Node::new(number, plan.disk_sizes.disk(number))))
                .collect(),
            late_flags: RefCell::new(late_flags.collect()),
            placements: Placements::default(),
            plan,
            network: Network::default(),
            health: RefCell::default(),
            impact: RefCell::default(),
            disks: Disks::default(),
            phase: Cell::new(Phase::SetUp),
            ledgers: RefCell::default(),
            rush_ends_at: Cell::new(0),
            fault_ends_at: Cell::new(0),
            order: Cell::new(None),
            lost_node: Cell::new(None),
            shrunk: RefCell::default(),
            duties: Cell::new(0),
            probes_amid_faults: Cell::new(0),
            rng: RefCell::new(rng),
            last_id: Cell::new(0),
        }
    }

    pub fn pick<T: Copy>(&self, choices: &[T]) -> T {
        plan::pick(&mut self.rng.borrow_mut(), choices)
    }

    pub fn number(&self, range: Range<u64>) -> u64 {
        self.rng.borrow_mut().u64(range)
    }

    pub fn fork_rng(&self) -> Rng {
        self.rng.borrow_mut().fork()
    }

    /// A stream of random numbers that takes none from the world's, so that its user shifts no other client's draws.
    pub fn independent_rng(&self) -> Rng {
        Rng::with_seed(!self.rng.borrow().get_seed())
    }

    pub fn one_in(&self, n: u64) -> bool {
        self.number(0..n) == 0
    }

    /// Once the faults are over, nobody tries a node that has left for good.
    pub fn any_node(&self) -> usize {
        loop {
            let node = self.number(0..self.plan.nodes as u64) as usize;
            if !self.has_departed(node) {
                return node;
            }
        }
    }

    /// Whether the faults are over, and have taken this node for good.
    pub fn has_departed(&self, node: usize) -> bool {
        self.phase.get() > Phase::Faults && self.plan.departure.is_some() && self.lost_node.get() == Some(node)
    }

    /// A number that the run has not used yet.
    pub fn new_id(&self) -> u64 {
        self.last_id.set(self.last_id.get() + 1);
        self.last_id.get()
    }

    /// Sleeps for a random number of ms.
    pub async fn sleep(&self, ms: Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.number(ms))).await;
    }

    /// Since when `khepri_db` is enabled, with which the guarantees apply in full. The lack of another flag excuses
    /// nothing.
    pub fn baseline_at(&self) -> u64 {
        self.late_flags.borrow().get(KHEPRI_DB).copied().unwrap_or(0)
    }

    pub fn has_baseline(&self) -> bool {
        self.baseline_at() != NEVER
    }

    pub fn is_rush(&self) -> bool {
        now() < self.rush_ends_at.get()
    }

    pub fn is_publishing(&self) -> bool {
        self.phase.get() < Phase::Drain
    }

    /// The identity of the queue that `node` knows by this name.
    pub fn group_at(&self, node: usize, queue: &str) -> Option<GroupId> {
        let (broker, _) = self.nodes[node].borrow().broker()?;
        broker.metadata().queue_target("/", queue).map(|target| target.group)
    }

    /// Since when a client of `node` has had what it needs.
    pub fn stable_since(&self, node: usize, needs: Needs) -> Option<u64> {
        // The legacy store holds writes back for some seconds while a node is silent.
        let is_legacy = !self.has_baseline();
        self.health.borrow().stable_since(node, if is_legacy { Needs::AllNodes } else { needs })
    }

    /// Whether what a client of `node` began at `began` has had all the time that it may take.
    pub fn is_overdue(&self, node: usize, needs: Needs, began: u64) -> bool {
        self.stable_since(node, needs).is_some_and(|since| now() > since.max(began) + PROGRESS_BOUND_MS)
    }

    /// Whether `node` had recovered from all faults by `began`, and none has come since.
    pub fn was_calm(&self, node: usize, needs: Needs, began: u64) -> bool {
        self.stable_since(node, needs).is_some_and(|since| since + PROGRESS_BOUND_MS < began)
    }

    /// Runs what a client of `node` does. It is a violation if that fails or lasts although the client has what it
    /// needs.
    pub async fn expect<T>(
        &self,
        what: &str,
        node: usize,
        needs: Option<Needs>,
        attempt: impl Future<Output = Attempt<T>>,
    ) -> Attempt<T> {
        let began = now();
        let overdue = async {
            while !needs.is_some_and(|needs| self.is_overdue(node, needs, began)) {
                tokio::time::sleep(TICK).await;
            }
        };
        let result = tokio::select! {
            biased;
            result = attempt => result,
            () = overdue => Err("it makes no progress".into()),
        };
        result.inspect_err(|error| self.report_failure(what, node, needs, &**error))
    }

    /// A client of `node` has failed. It is a violation unless a fault explains it.
    pub fn report_failure(&self, what: &str, node: usize, needs: Option<Needs>, error: &dyn Error) {
        if needs.is_some_and(|needs| self.was_calm(node, needs, now())) {
            violation!("{what} failed at {}, which is stable: {error}", HOSTS[node]);
        } else {
            note!("{what} failed at {}: {error}", HOSTS[node]);
        }
    }

    /// Runs an operator's command on a node.
    pub async fn operate<T, E, F>(&self, node: usize, command: impl FnOnce(Arc<Broker>) -> F) -> Attempt<T>
    where
        T: Send + 'static,
        E: Error + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let (broker, runtime) = self.nodes[node].borrow().broker().ok_or("the node is not running")?;
        Ok(tokio::time::timeout(OPERATOR_TIMEOUT, runtime.spawn(command(broker))).await???)
    }

    /// A queue's counts, as a listing on the first node has them.
    pub async fn queue_stats(&self, name: &str) -> Attempt<QueueStats> {
        let (broker, _) = self.nodes[0].borrow().broker().ok_or("the node is not running")?;
        let queue = broker.metadata().queue_target("/", name).ok_or("no such queue")?;
        self.operate(0, |broker| async move { broker.router().queue_stats(&queue, OPERATOR_TIMEOUT).await }).await
    }

    /// The messages that the running nodes have counted as dropped for a reason.
    pub fn dropped(&self, reason: &str) -> u64 {
        let brokers = self.nodes.iter().filter_map(|node| node.borrow().broker());
        let drops = brokers.flat_map(|(broker, _)| broker.sessions().queue_drops().list());
        drops.filter(|(_, why, _)| *why == reason).map(|(_, _, count)| count.messages).sum()
    }

    /// Starts a task that has to end before the run may.
    pub fn spawn_duty(self: &Rc<Self>, duty: impl Future<Output = ()> + 'static) {
        let world = Rc::clone(self);
        world.duties.set(world.duties.get() + 1);
        tokio::task::spawn_local(async move {
            duty.await;
            world.duties.set(world.duties.get() - 1);
        });
    }
}
