//! One run: nodes, network, disks, clients and time, in one thread, from one seed.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use parking_lot::Mutex;
use warren_proto::ids::{GroupId, MachineVersion, NodeId};
use warren_raft::driver::{Driver, EntryCache, Event, GroupSpec, GroupStatus, Output, Work, WorkDone};
use warren_raft::log_store::LogStore;
use warren_raft::machine::Role;

use crate::client::{Client, Next, Reading, StepContext};
use crate::crash_points::{CrashPoints, Point};
use crate::directory::Directory;
use crate::installs::{InstallMessage, Installs, stages};
use crate::journal::Journal;
use crate::liveness::{SLOW_DISK, Service};
use crate::member::{Desk, Member, Said};
use crate::message::{Envelope, ShelfReply};
use crate::network::{Arrivals, Network, Packet};
use crate::node::{Node, Process};
use crate::oracle::{Oracle, SharedOracle};
use crate::plan::{Defect, Plan, node_id};
use crate::random::Random;
use crate::shelf;

/// Time between two ticks of a driver.
pub(crate) const TICK_US: u64 = 100_000;
/// Time within the node that hosts both ends.
const LOCAL_US: u64 = 20;

/// Something that is due.
pub(crate) enum Happening {
    /// A packet reaches its receiver.
    Arrives(Box<Packet>),
    /// Something within a node's process.
    Local { node: usize, life: u64, envelope: Box<Envelope> },
    /// The disk finished writing up to this number.
    Synced { node: usize, life: u64, number: u64 },
    /// Raft's clock.
    Tick { node: usize, life: u64 },
    /// A piece of a snapshot transfer is read or staged.
    Work { node: usize, life: u64, work: Box<Work> },
    /// A client's turn.
    Turn { client: usize, turn: u64 },
    /// A client connects to some node.
    Connect { client: usize },
    /// The sender of lost messages notices.
    Lost { node: usize, life: u64, to: usize },
    /// A fault begins.
    Fault,
    /// Cuts end.
    Heal,
    /// A dead node comes back.
    Restart { node: usize },
    /// A node dies at a chosen moment, while faults happen.
    Strike { node: usize },
    /// A point is chosen at which the next node dies.
    Arm,
    /// A read index is asked for.
    Read,
    /// Groups are brought closer to the members that they should have.
    Tend,
}

struct Due {
    at_us: u64,
    seq: u64,
    happening: Happening,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at_us, self.seq).cmp(&(other.at_us, other.seq))
    }
}

pub(crate) struct ClientSlot {
    pub client: Client,
    /// The node that it is connected to.
    pub node: Option<usize>,
    turn: u64,
}

struct PendingRead {
    group: GroupId,
    /// Of the metadata: all registers are read.
    registers: Option<Reading>,
    node: usize,
    life: u64,
    least: u64,
}

/// The whole state of one simulated run.
pub struct World {
    pub(crate) plan: Plan,
    pub(crate) now_us: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) faults: Random,
    pub(crate) finishing: bool,
    /// Nodes that stay dead for now.
    pub(crate) left_dead: Vec<usize>,
    /// Until when each node stays dead that lost its disk.
    pub(crate) away_until_us: Vec<u64>,
    pub(crate) clients: Vec<ClientSlot>,
    pub(crate) oracle: SharedOracle,
    pub(crate) journal: Journal,
    pub(crate) directory: Directory,
    /// Number of the newest member of any group.
    pub(crate) next_member: u64,
    /// How many disks were lost.
    pub(crate) wipes: u64,
    pub(crate) service: Service,
    pub(crate) installs: Installs,
    pub(crate) crash_points: CrashPoints,
    /// The longest time until everything was at rest.
    pub(crate) slowest_rest_us: u64,
    disks: Random,
    lies: Random,
    /// How often a disk forgot something, and how often a member found that out.
    pub(crate) lies_told: u64,
    pub(crate) lost_writes: u64,
    chance: Random,
    queue: BinaryHeap<Reverse<Due>>,
    seq: u64,
    reads: BTreeMap<u64, PendingRead>,
    next_read: u64,
    /// Reads that got a reply.
    pub(crate) reads_done: u64,
    output: Output,
}

impl World {
    /// The cluster of a plan, with all nodes running and every group created and durable.
    pub fn new(plan: Plan, trace: bool, looks_inside: bool) -> Self {
        let seed = plan.seed;
        let forgets = |node| if plan.disk.lying.contains(&node) { plan.disk.forgets } else { 0 };
        let nodes: Vec<Node> = (0..plan.nodes).map(|n| Node::new(node_id(n), forgets(n))).collect();
        let disks = nodes.iter().map(|n| (n.id, n.disk.clone())).collect();
        let mut world = World {
            now_us: 0,
            network: Network::new(plan.network.clone(), seed),
            faults: Random::part(seed, "faults"),
            finishing: false,
            left_dead: Vec::new(),
            away_until_us: vec![0; plan.nodes],
            clients: Vec::new(),
            oracle: Arc::new(Mutex::new(Oracle::new(disks, looks_inside))),
            journal: Journal::new(trace),
            directory: Directory::new(&plan.groups, plan.nodes),
            next_member: plan.nodes as u64,
            wipes: 0,
            service: Service::default(),
            installs: Installs::new(seed),
            crash_points: CrashPoints::new(seed),
            slowest_rest_us: 0,
            disks: Random::part(seed, "disks"),
            lies: Random::part(seed, "lies told"),
            lies_told: 0,
            lost_writes: 0,
            chance: Random::part(seed, "world"),
            queue: BinaryHeap::new(),
            seq: 0,
            reads: BTreeMap::new(),
            next_read: 0,
            reads_done: 0,
            output: Output::default(),
            nodes,
            plan,
        };
        for node in 0..world.nodes.len() {
            world.start(node);
        }
        world.create_groups();
        world
    }

    fn create_groups(&mut self) {
        for g in 0..self.plan.groups.len() {
            let plan = self.plan.groups[g].clone();
            for (n, member) in plan.members.iter().enumerate() {
                let Some(node) = self.nodes.iter().position(|node| node.id == member.node) else { continue };
                let Some(desk) = self.desk(node) else { continue };
                let spec = GroupSpec {
                    group: plan.group,
                    me: member.uid,
                    members: plan.members.clone(),
                    version: MachineVersion(plan.version),
                    init: bytes::Bytes::new(),
                    machine: Member::new(plan.group, desk),
                    campaign: n == 0,
                };
                if let Some(driver) = self.nodes[node].driver()
                    && let Err(error) = driver.create_group(spec)
                {
                    self.wrong(|| format!("cannot create a group: {error}"));
                }
                self.settle(node);
            }
        }
        while !self.is_created() && self.now_us < 5_000_000 {
            self.run_until(self.now_us + 10_000);
        }
    }

    fn is_created(&self) -> bool {
        let on_disk = |group, node| self.nodes.iter().any(|n| n.id == node && n.disk.has(group));
        self.plan.groups.iter().all(|g| g.members.iter().all(|m| on_disk(g.group, m.node)))
    }

    /// Adds a client, which connects soon.
    pub(crate) fn add_client(&mut self, client: Client) {
        self.clients.push(ClientSlot { client, node: None, turn: 0 });
        let client = self.clients.len() - 1;
        let soon = self.chance.below(100_000);
        self.after(soon, Happening::Connect { client });
    }

    pub(crate) fn wrong(&self, what: impl FnOnce() -> String) {
        self.oracle.lock().wrong(what);
    }

    /// What was wrong first.
    pub fn verdict(&self) -> Option<String> {
        self.oracle.lock().verdict().map(str::to_owned)
    }

    fn life(&self, node: usize) -> u64 {
        self.nodes[node].lives
    }

    pub(crate) fn index_of(&self, node: NodeId) -> Option<usize> {
        self.nodes.iter().position(|n| n.id == node)
    }

    pub(crate) fn after(&mut self, us: u64, happening: Happening) {
        self.at(self.now_us + us, happening);
    }

    pub(crate) fn at(&mut self, at_us: u64, happening: Happening) {
        self.seq += 1;
        self.queue.push(Reverse(Due { at_us, seq: self.seq, happening }));
    }

    pub(crate) fn arrivals(&mut self, arrivals: Arrivals) {
        for (at, packet) in arrivals {
            self.at(at, Happening::Arrives(Box::new(packet)));
        }
    }

    /// Lets time pass, unless something is wrong already.
    pub fn run_until(&mut self, until_us: u64) {
        while let Some(Reverse(due)) = self.queue.peek() {
            if due.at_us > until_us || self.oracle.lock().verdict().is_some() {
                break;
            }
            let Some(Reverse(due)) = self.queue.pop() else { break };
            self.now_us = due.at_us;
            self.happen(due.happening);
        }
        self.now_us = self.now_us.max(until_us);
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Arrives(packet) => {
                if self.network.arrives(self.now_us, &packet) {
                    let Packet { from, to, envelope, .. } = *packet;
                    self.receive(to, from, envelope);
                }
            }
            Happening::Local { node, life, envelope } => {
                if self.life(node) == life {
                    self.receive(node, node, *envelope);
                }
            }
            Happening::Synced { node, life, number } => self.synced(node, life, number),
            Happening::Tick { node, life } => self.tick(node, life),
            Happening::Work { node, life, work } => self.work(node, life, *work),
            Happening::Turn { client, turn } => self.turn(client, turn),
            Happening::Connect { client } => self.connect(client),
            Happening::Lost { node, life, to } => {
                let to = self.nodes[to].id;
                if self.life(node) == life
                    && let Some(driver) = self.nodes[node].driver()
                {
                    driver.peer_lost(to);
                    self.settle(node);
                }
            }
            Happening::Fault => self.fault(),
            Happening::Heal => self.heal(),
            Happening::Restart { node } => self.revive(node),
            Happening::Strike { node } => {
                if !self.finishing && self.nodes[node].is_up() {
                    self.kill(node);
                }
            }
            Happening::Arm => self.arm(),
            Happening::Read => self.ask_read(),
            Happening::Tend => self.tend_members(),
        }
    }

    fn receive(&mut self, to: usize, from: usize, envelope: Envelope) {
        if !self.nodes[to].is_up() {
            return;
        }
        match envelope {
            Envelope::Raft(_, message) => {
                let parts =
                    [1, to as u64, from as u64, message.group, message.kind as u64, message.term, message.index];
                self.journal.note(self.now_us, &parts, || {
                    let m = &message;
                    let kind = m.kind();
                    let group = m.group;
                    let more = (m.entries.len(), m.commit, m.reject);
                    format!("{from}->{to} group {group} {kind:?} term {} index {} {more:?}", m.term, m.index)
                });
                let from = self.nodes[from].id;
                let clock = self.nodes[to].clock_ms(self.now_us);
                let install = InstallMessage::of(&message);
                let group = GroupId(message.group);
                if let Some(driver) = self.nodes[to].driver() {
                    driver.set_clock(clock);
                    // Copies, as from a socket: the sender counts its buffers for as long as they live.
                    let mut message = *message;
                    for entry in &mut message.entries {
                        entry.data = entry.data.to_vec().into();
                    }
                    driver.step(from, message);
                }
                if let Some(install) = install {
                    self.install_arrived(to, from, &install);
                }
                if !self.dies_before_applying(to, group) {
                    self.settle(to);
                }
            }
            Envelope::ToGroup(group, ask) => {
                self.journal.note(self.now_us, &[2, to as u64, from as u64, group.0], || {
                    format!("{from}->{to} group {group} is asked {ask:?}")
                });
                let clock = self.nodes[to].clock_ms(self.now_us);
                if let Some(driver) = self.nodes[to].driver() {
                    driver.set_clock(clock);
                    driver.requests(group, [ask]);
                }
                self.settle(to);
            }
            Envelope::ToClient(client, reply) => self.tell_client(to, client, reply),
        }
    }

    fn tell_client(&mut self, node: usize, number: u64, reply: ShelfReply) {
        self.journal
            .note(self.now_us, &[3, node as u64, number], || format!("client {number} on {node} hears {reply:?}"));
        let waits = |slot: &ClientSlot| {
            slot.node == Some(node) && matches!(&slot.client, Client::Shelf(c) if c.number() == number)
        };
        let Some(client) = self.clients.iter().position(waits) else { return };
        self.with_client(client, |client, turn| {
            if let Client::Shelf(client) = client {
                client.hear(reply, turn);
            }
        });
    }

    /// Lets a client do something, and sends what it says.
    fn with_client<R>(&mut self, client: usize, f: impl FnOnce(&mut Client, &mut StepContext<'_>) -> R) -> Option<R> {
        let slot = &mut self.clients[client];
        let node = slot.node?;
        let mut out = Vec::new();
        let mut turn = StepContext {
            now_us: self.now_us,
            node: self.nodes[node].id,
            oracle: &self.oracle,
            finishing: self.finishing,
            out: &mut out,
        };
        let result = f(&mut slot.client, &mut turn);
        for (to, group, ask) in out {
            self.send(node, to, Envelope::ToGroup(group, ask));
        }
        Some(result)
    }

    pub(crate) fn send(&mut self, from: usize, to: NodeId, envelope: Envelope) {
        let Some(to) = self.index_of(to) else { return };
        if to == from {
            let life = self.life(from);
            self.after(LOCAL_US, Happening::Local { node: from, life, envelope: Box::new(envelope) });
            return;
        }
        let mut arrivals = Arrivals::new();
        self.network.send(self.now_us, from, to, envelope, &mut arrivals);
        self.arrivals(arrivals);
    }

    fn turn(&mut self, client: usize, turn: u64) {
        if self.clients[client].turn != turn {
            return;
        }
        let Some(node) = self.clients[client].node else { return };
        self.journal.note(self.now_us, &[4, client as u64], || format!("client {client}'s turn"));
        let now_ms = self.nodes[node].clock_ms(self.now_us);
        let process = self.nodes[node].process.as_ref();
        let tree = process
            .and_then(|p| p.driver.machine(GroupId::METADATA))
            .and_then(|m| Some((m.tree()?.tree(), process?.driver.status(GroupId::METADATA)?.leader)));
        let member = self.directory.uid(GroupId::METADATA, node).is_some();
        let next = self.with_client(client, |client, turn| match client {
            Client::Shelf(c) => c.step(turn),
            Client::Metadata(c) => match &tree {
                Some((tree, leader)) => c.step(tree, *leader, now_ms, turn),
                None if member => Next::After(TICK_US),
                None => Next::Close,
            },
            Client::Registers(c) => match &tree {
                Some((tree, leader)) => c.step(tree, *leader, now_ms, turn),
                None if member => Next::After(TICK_US),
                None => Next::Close,
            },
        });
        match next {
            Some(Next::After(us)) => self.after(us, Happening::Turn { client, turn }),
            Some(Next::Close) => self.close(client),
            None => {}
        }
    }

    /// A client loses its connection, and connects again later.
    fn close(&mut self, client: usize) {
        let slot = &mut self.clients[client];
        slot.turn += 1;
        let Some(node) = slot.node.take() else { return };
        self.journal.note(self.now_us, &[5, client as u64], || format!("client {client} leaves {node}"));
        let gone = self.chance.between(20_000, 600_000);
        self.after(gone, Happening::Connect { client });
    }

    fn connect(&mut self, client: usize) {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|n| self.nodes[*n].is_up()).collect();
        if up.is_empty() || self.clients[client].node.is_some() {
            if self.clients[client].node.is_none() {
                self.after(200_000, Happening::Connect { client });
            }
            return;
        }
        let node = up[self.chance.index(up.len())];
        self.journal
            .note(self.now_us, &[6, client as u64, node as u64], || format!("client {client} connects to {node}"));
        let slot = &mut self.clients[client];
        slot.node = Some(node);
        slot.turn += 1;
        let turn = slot.turn;
        slot.client.connected();
        let soon = self.chance.below(20_000);
        self.after(soon, Happening::Turn { client, turn });
    }

    /// Whether the node's process does not know the newest machine version. Its next one does.
    pub(crate) fn is_old(&self, node: usize) -> bool {
        self.nodes[node].lives == 1 && self.plan.old_nodes.contains(&node)
    }

    pub(crate) fn desk(&self, node: usize) -> Option<Desk> {
        let process = self.nodes[node].process.as_ref()?;
        Some(Desk {
            node: self.nodes[node].id,
            out: process.out.clone(),
            oracle: self.oracle.clone(),
            max_version: if self.is_old(node) { MachineVersion(1) } else { shelf::LATEST },
            compare_every: self.plan.compare_every,
            defect: self.plan.defect,
        })
    }

    /// Starts a node's process with what its disk holds.
    pub(crate) fn start(&mut self, node: usize) {
        let clock = self.nodes[node].clock_ms(self.now_us);
        let count = self.nodes.len();
        let n = &mut self.nodes[node];
        n.lives += 1;
        let life = n.lives;
        let mut config = self.plan.driver.clone();
        config.node = n.id;
        config.seed = crate::random::mix(&[config.seed, life]);
        let cache = Arc::new(EntryCache::new(n.disk.clone(), self.plan.cache_bytes, 1));
        let mut driver = Driver::new(config, n.disk.clone(), cache.clone());
        driver.set_clock(clock);
        n.process = Some(Process {
            life,
            driver,
            cache,
            out: Arc::default(),
            down: Vec::new(),
            heard_us: vec![self.now_us; count],
            timed: None,
            disk_report: Default::default(),
        });
        self.journal.note(self.now_us, &[7, node as u64], || format!("node {node} starts, life {life}"));
        self.recover(node);
        let phase = self.chance.below(TICK_US);
        self.after(phase, Happening::Tick { node, life });
        self.settle(node);
    }

    fn recover(&mut self, node: usize) {
        let records = match self.nodes[node].disk.groups() {
            Ok(records) => records,
            Err(error) => {
                self.wrong(|| format!("node {node} cannot read its disk: {error}"));
                return;
            }
        };
        for record in records {
            let group = record.group;
            let Some(desk) = self.desk(node) else { return };
            let machine = Member::new(group, desk);
            if let Some(driver) = self.nodes[node].driver()
                && let Err(error) = driver.recover(record, machine)
            {
                self.wrong(|| format!("node {node} cannot recover group {group}: {error}"));
            }
        }
    }

    /// A node's process dies, and what its disk had not synced is lost, but for a prefix.
    pub(crate) fn crash(&mut self, node: usize) {
        if !self.nodes[node].is_up() {
            return;
        }
        self.nodes[node].process = None;
        let pending = self.nodes[node].disk.pending();
        let survive = self.faults.index(pending + 1);
        self.journal.note(self.now_us, &[8, node as u64, survive as u64], || {
            format!("node {node} dies; {survive} of {pending} writes survive")
        });
        if let Err(error) = self.nodes[node].disk.crash(survive) {
            self.wrong(|| format!("node {node} wrote what no store can take: {error}"));
        }
        self.lie(node);
        self.installs_cut(node);
        self.nodes[node].syncing = None;
        self.nodes[node].stalled_until_us = self.now_us;
        self.network.died(self.now_us, node);
        for client in 0..self.clients.len() {
            if self.clients[client].node == Some(node) {
                self.close(client);
            }
        }
    }

    /// A lying disk forgets some of what it said was synced, as far as honest disks have it, and none of them is about
    /// to leave.
    fn lie(&mut self, node: usize) {
        let could = self.nodes[node].disk.could_forget();
        let planned = self.plan.groups.iter().any(|g| self.directory.has_plans(g.group));
        if could > 0 && !planned {
            let most = self.lies.between(1, could as u64) as usize;
            let forgotten = self.oracle.lock().forget(node, most);
            self.lies_told += u64::from(forgotten > 0);
            self.journal.note(self.now_us, &[25, node as u64, forgotten as u64], || {
                format!("node {node}'s disk forgets {forgotten} of {could} writes, {most} were drawn")
            });
        }
        self.oracle.lock().died(node);
    }

    /// A member has found out that its disk lied. Often its leader dies then, so that votes are asked for.
    fn found_loss(&mut self, node: usize, group: GroupId, commit: u64, last_index: u64) {
        self.lost_writes += 1;
        self.journal.note(self.now_us, &[13, node as u64, group.0, commit], || {
            format!("node {node} finds that it lost entries {last_index}..{commit} of group {group}")
        });
        let Some(status) = self.status(node, group) else { return };
        self.oracle.lock().found_loss(node, group, status.me, commit, status.term);
        let leader = status.leader.and_then(|leader| self.index_of(leader));
        if let Some(leader) = leader.filter(|leader| *leader != node)
            && self.lies.chance(500)
        {
            let soon = self.lies.below(20_000);
            self.after(soon, Happening::Strike { node: leader });
        }
    }

    fn synced(&mut self, node: usize, life: u64, number: u64) {
        if self.life(node) != life || !self.nodes[node].is_up() || self.nodes[node].syncing != Some(number) {
            return;
        }
        let stalled = self.nodes[node].stalled_until_us;
        if self.now_us < stalled {
            self.at(stalled, Happening::Synced { node, life, number });
            return;
        }
        self.nodes[node].syncing = None;
        self.time_sync(node);
        if self.dies_at(node, Point::Sync) {
            return;
        }
        self.journal.note(self.now_us, &[9, node as u64, number], || format!("node {node} synced {number}"));
        if let Err(error) = self.nodes[node].disk.sync(number) {
            self.wrong(|| format!("node {node} wrote what no store can take: {error}"));
            return;
        }
        if self.dies_after(node, number) {
            return;
        }
        let clock = self.nodes[node].clock_ms(self.now_us);
        if let Some(driver) = self.nodes[node].driver() {
            driver.set_clock(clock);
            driver.persisted(number);
        }
        self.install_synced(node, number);
        self.begin_sync(node);
        self.settle(node);
    }

    fn tick(&mut self, node: usize, life: u64) {
        if self.life(node) != life || !self.nodes[node].is_up() {
            return;
        }
        self.journal.note(self.now_us, &[10, node as u64], || format!("node {node} ticks"));
        self.look_around(node);
        self.compare_disks(node);
        let clock = self.nodes[node].clock_ms(self.now_us);
        if let Some(driver) = self.nodes[node].driver() {
            driver.tick(clock);
        }
        self.after(TICK_US, Happening::Tick { node, life });
        self.settle(node);
    }

    /// The node's failure detector: who can still be heard.
    fn look_around(&mut self, node: usize) {
        let mut verdicts = Vec::new();
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let heard = self.nodes[other].is_up() && self.network.is_open(other, node);
            let id = self.nodes[other].id;
            let Some(process) = &mut self.nodes[node].process else { return };
            if heard {
                process.heard_us[other] = self.now_us;
            }
            let silent = self.now_us - process.heard_us[other] > self.plan.down_after_ms * 1000;
            let down = &mut process.down;
            let known = down.contains(&id);
            if silent && !known {
                down.push(id);
                verdicts.push((id, false));
            } else if heard && known {
                down.retain(|d| *d != id);
                verdicts.push((id, true));
            }
        }
        for (id, up) in verdicts {
            let Some(driver) = self.nodes[node].driver() else { return };
            if up {
                driver.peer_up(id);
            } else {
                driver.peer_down(id);
            }
        }
    }

    fn work(&mut self, node: usize, life: u64, work: Work) {
        if self.life(node) != life || !self.nodes[node].is_up() {
            return;
        }
        let (group, transfer) = work.whose();
        self.journal.note(self.now_us, &[11, node as u64, group.0, transfer], || {
            format!("node {node} works on transfer or snapshot {transfer} of group {group}")
        });
        let disk = self.nodes[node].disk.clone();
        let staged = stages(&work);
        let done = warren_raft::runtime::perform(&*disk, work).unwrap_or_else(|e| WorkDone::Failed(e.to_string()));
        if let Some(driver) = self.nodes[node].driver() {
            driver.work_done(group, transfer, done);
        }
        self.install_worked(node, staged);
        self.settle(node);
    }

    /// Asks a member for a read index, and remembers what it must cover.
    fn ask_read(&mut self) {
        let node = self.chance.index(self.nodes.len());
        let group = self.chance.index(self.plan.groups.len());
        let group = self.plan.groups[group].group;
        let least = self.oracle.lock().acknowledged_index(group);
        let life = self.life(node);
        if !self.finishing {
            let pause = self.chance.between(50_000, 500_000);
            self.after(pause, Happening::Read);
        }
        self.next_read += 1;
        let ctx = self.next_read;
        if let Some(driver) = self.nodes[node].driver()
            && driver.status(group).is_some()
        {
            let registers = (group == GroupId::METADATA && self.plan.register_clients > 0)
                .then(|| Reading::begin(self.oracle.lock().registers(), self.now_us));
            driver.read_index(group, ctx);
            self.reads.insert(ctx, PendingRead { group, registers, node, life, least });
            if self.plan.defect == Defect::UnfencedReads {
                self.read_done(node, ctx, Some(0));
            }
            self.settle(node);
        }
    }

    fn read_done(&mut self, node: usize, ctx: u64, index: Option<u64>) {
        let Some(read) = self.reads.remove(&ctx) else { return };
        let Some(index) = index else { return };
        if (read.node, read.life) != (node, self.life(node)) {
            return;
        }
        self.reads_done += 1;
        if let Some(reading) = read.registers
            && let Some(tree) = self.nodes[node].member(GroupId::METADATA).and_then(Member::tree)
        {
            reading.end(&tree.tree(), self.oracle.lock().registers(), self.now_us);
        }
        let applied = self.status(node, read.group).map_or(0, |s| s.applied);
        if (index < read.least || applied < index) && self.plan.defect != Defect::UnfencedReads {
            let PendingRead { group, least, .. } = read;
            self.wrong(|| {
                format!("group {group}: a read on node {node} covers {index}, applied {applied}, of {least}")
            });
        }
    }

    /// A group's member on a node.
    pub(crate) fn status(&self, node: usize, group: GroupId) -> Option<GroupStatus> {
        self.nodes[node].process.as_ref()?.driver.status(group)
    }

    /// The node that leads a group, of the highest term, and is ready to.
    pub(crate) fn leader(&self, group: GroupId) -> Option<(usize, GroupStatus)> {
        (0..self.nodes.len())
            .filter_map(|n| Some((n, self.status(n, group)?)))
            .filter(|(_, s)| s.role == Role::Leader)
            .max_by_key(|(_, s)| s.term)
    }

    /// Collects what a driver wants done until it wants nothing more, and has the oracle look at it.
    pub(crate) fn settle(&mut self, node: usize) {
        let mut out = std::mem::take(&mut self.output);
        loop {
            let life = self.life(node);
            let Some(driver) = self.nodes[node].driver() else { break };
            let more = driver.poll(&mut out);
            driver.check_invariants(&out);
            if let Some(batch) = out.write.take() {
                if self.dies_before(node, &batch) {
                    break;
                }
                self.submit(node, batch);
            }
            if self.dies_at(node, Point::Append) || (!out.messages.is_empty() && self.dies_at(node, Point::Send)) {
                break;
            }
            for outgoing in out.messages.drain(..) {
                self.oracle.lock().sent(node, &outgoing.message);
                self.send(node, outgoing.to, Envelope::Raft(outgoing.lane, Box::new(outgoing.message)));
            }
            for work in out.work.drain(..) {
                let takes = self.disks.below(5_000);
                self.after(takes, Happening::Work { node, life, work: Box::new(work) });
            }
            for event in out.events.drain(..) {
                self.event(node, event);
            }
            // Before clients hear of what was applied: the oracle needs to know with which members it was committed.
            for group in &out.touched {
                if let Some(status) = self.status(node, *group) {
                    self.oracle.lock().status(node, life, &status);
                }
            }
            if self.dies_before_saying(node, &out.touched) {
                break;
            }
            out.touched.clear();
            self.say(node);
            if !more {
                break;
            }
        }
        if !self.nodes[node].is_up() {
            // What it was about to do is not done.
            out.clear();
        }
        self.output = out;
    }

    fn submit(&mut self, node: usize, batch: warren_raft::driver::WriteBatch) {
        self.install_submitted(node, &batch);
        self.nodes[node].disk.submit(batch.number, batch.writes);
        self.begin_sync(node);
    }

    /// One sync at a time covers everything that was handed over before it began.
    fn begin_sync(&mut self, node: usize) {
        if self.nodes[node].syncing.is_some() {
            return;
        }
        let Some(newest) = self.nodes[node].disk.newest_pending() else { return };
        let disk = &self.plan.disk;
        let factor = if disk.slow == Some(node) && !self.finishing { SLOW_DISK } else { 1 };
        let takes = factor * (disk.least_us + self.disks.below(disk.jitter_us));
        let life = self.life(node);
        self.nodes[node].syncing = Some(newest);
        self.delay_sync(node);
        self.time_sync(node);
        self.after(takes, Happening::Synced { node, life, number: newest });
    }

    /// A disk that stood still goes on: what it was about to write is written now.
    pub(crate) fn end_stall(&mut self, node: usize) {
        let stalled = self.now_us < self.nodes[node].stalled_until_us;
        self.nodes[node].stalled_until_us = self.now_us;
        if let Some(number) = self.nodes[node].syncing.filter(|_| stalled) {
            let life = self.life(node);
            self.after(0, Happening::Synced { node, life, number });
        }
    }

    fn event(&mut self, node: usize, event: Event) {
        match event {
            Event::Read { ctx, index, .. } => self.read_done(node, ctx, index),
            Event::LostWrites { group, commit, last_index } => self.found_loss(node, group, commit, last_index),
            Event::Malformed { .. } | Event::SnapshotSent { .. } | Event::SnapshotFailed { .. } => {}
            Event::Undecodable { group, index } => {
                self.wrong(|| format!("node {node} cannot read entry {index} of group {group}"));
            }
            Event::Stopped { group, reason } => {
                self.wrong(|| format!("group {group} stopped on node {node}: {reason:?}"));
            }
            Event::Role { group, term, role, leader } => {
                let parts = [12, node as u64, group.0, term, role as u64];
                self.journal.note(self.now_us, &parts, || {
                    format!("node {node} is {role:?} of group {group} in term {term}, leader {leader:?}")
                });
            }
            Event::Membership { .. } | Event::Changed { .. } => {}
        }
    }

    /// Carries what members said to whom it concerns.
    fn say(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let said = std::mem::take(&mut *process.out.lock());
        for said in said {
            match said {
                Said::ToClient { node: to, client, reply } => self.send(node, to, Envelope::ToClient(client, reply)),
                Said::Replied { origin, seq, index, reply } => {
                    let waits = |slot: &ClientSlot| match &slot.client {
                        Client::Metadata(c) => c.origin() == origin && slot.node == Some(node),
                        Client::Registers(c) => c.origin() == origin && slot.node == Some(node),
                        Client::Shelf(_) => false,
                    };
                    let Some(client) = self.clients.iter().position(waits) else { continue };
                    let Some(tree) = self.nodes[node].member(GroupId::METADATA).and_then(Member::tree) else {
                        continue;
                    };
                    let tree = tree.tree();
                    let replied = self.with_client(client, |client, turn| match client {
                        Client::Metadata(c) => c.replied(seq, &reply, &tree, turn),
                        Client::Registers(c) => c.replied(seq, &reply, turn),
                        Client::Shelf(_) => false,
                    });
                    if replied == Some(true) {
                        self.oracle.lock().acknowledged(GroupId::METADATA, index);
                    }
                }
            }
        }
    }
}
