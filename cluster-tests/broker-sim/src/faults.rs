//! Breaks the cluster at random times, and repairs it again.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use fastrand::Rng;

use crate::aim;
use crate::departure::Departure;
use crate::grey;
use crate::health::{Condition, Incident, NEVER};
use crate::impact::Machine;
use crate::ledger::{Loss, body};
use crate::node::{HOSTS, Space, Status, Unsynced, ip};
use crate::plan::pick;
use crate::system::now;
use crate::trace::note;
use crate::world::{CLIENTS_IP, Phase, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Kill,
    PowerLoss,
    /// All nodes lose power at once.
    Blackout,
    Stop,
    /// The nodes are stopped or killed one after another, so the last goes down with work that no majority could take.
    Cascade,
    Pause,
    /// At most once in a run: two could hold the only copies of a message.
    DiskLoss,
    Isolate,
    /// Two groups of random size.
    Split,
    CutLink,
    /// Each direction of each link is cut or not: bridges, rings, chains and one-way links.
    CutAtRandom,
    ResetLink,
    Delay,
    NarrowLinks,
    ClockStep,
    MemoryAlarm,
    DiskAlarm,
    /// Writes fail. The node may exit, and starts again when there is space.
    FullDisk,
    SlowDisk,
    ResetClients,
    /// No write of one disk ends before the fault does. Like the next two, only [grey plans](crate::grey) draw it.
    StalledDisk,
    /// All disks are equally slow.
    AllDisksSlow,
    AllDisksStall,
}

impl Fault {
    pub const ALL: &[Fault] = &[
        Fault::Kill,
        Fault::PowerLoss,
        Fault::Blackout,
        Fault::Stop,
        Fault::Cascade,
        Fault::Pause,
        Fault::DiskLoss,
        Fault::Isolate,
        Fault::Split,
        Fault::CutLink,
        Fault::CutAtRandom,
        Fault::ResetLink,
        Fault::Delay,
        Fault::NarrowLinks,
        Fault::ClockStep,
        Fault::MemoryAlarm,
        Fault::DiskAlarm,
        Fault::FullDisk,
        Fault::SlowDisk,
        Fault::ResetClients,
    ];

    /// Whether two running nodes may take each other for down.
    pub fn can_split_the_cluster(self) -> bool {
        use Fault::*;
        matches!(self, Pause | Isolate | Split | CutLink | CutAtRandom | Delay | NarrowLinks)
    }
}

/// A fault to inject. Those of links and partitions choose their other nodes at random.
#[derive(Debug, Clone, Copy)]
pub struct Order {
    pub fault: Fault,
    pub node: usize,
    /// [`NEVER`] for a [`Departure`].
    pub lasts_ms: u64,
}

/// What lasts until it is repaired.
#[derive(Debug, PartialEq, Eq)]
enum Effect {
    /// The process is gone, and its machine resets connections.
    Down(usize),
    /// The machine is off, and its peers hear nothing.
    Off(Vec<usize>),
    Paused(usize),
    Cut(Vec<(usize, usize)>),
    /// Links, and their delay in ms.
    Slow(Vec<(usize, usize)>, u64),
    /// Links, and the bytes per second of each of their connections.
    Narrow(Vec<(usize, usize)>, u32),
    MemoryFull(usize),
    DiskLow(usize),
    DiskFull(usize),
    /// With the ms that a write takes.
    DiskSlow(usize, u64),
    AllDisksSlow(u64),
    DisksStalled(Vec<usize>),
}

pub struct Faults {
    rng: Rng,
    /// With the time of their repair.
    active: Vec<(Effect, u64)>,
    /// With the times of their beginning and their repair.
    scheduled: Vec<(u64, Effect, u64)>,
    next_at: Option<u64>,
    aimed: Option<(Order, u64)>,
    /// Faults that an earlier one brings about, with the time when each strikes.
    consequences: Vec<(u64, Order)>,
    /// Each directed link's delay without a fault, in ms.
    latency: [[u64; HOSTS.len()]; HOSTS.len()],
    /// The nodes whose clients have [filled their disks](crate::disks).
    filled: Vec<bool>,
    pub count: u64,
    /// How often each fault has struck, by its name.
    pub struck: BTreeMap<String, u64>,
}

impl Faults {
    /// Boots the nodes on a sound network.
    pub fn new(mut rng: Rng, world: &World) -> Self {
        let step = world.plan.step_ms;
        // Always draw latencies for at least five nodes, so that adding a host to `HOSTS` changes no seed's run.
        let drawn = world.plan.nodes.max(5);
        let mut latency = [[step; HOSTS.len()]; HOSTS.len()];
        for link in latency[..drawn].iter_mut().flat_map(|from| &mut from[..drawn]) {
            *link += pick(&mut rng, &[0, 0, 0, 1, 4]);
        }
        let mut faults = Faults {
            rng,
            active: Vec::new(),
            scheduled: Vec::new(),
            next_at: None,
            aimed: None,
            consequences: Vec::new(),
            latency,
            filled: vec![false; world.plan.nodes],
            count: 0,
            struck: BTreeMap::new(),
        };
        faults.apply(world);
        faults
    }

    pub fn begin(&mut self, world: &World) {
        self.next_at = Some(now() + self.rng.u64(..2_000));
        if let Some(Departure { fault, node, after_ms: Some(after_ms) }) = world.plan.departure {
            self.consequences.push((now() + after_ms, Order { fault, node, lasts_ms: NEVER }));
        }
    }

    /// Repairs all but a departure and stalled disks, and injects no more.
    pub fn end(&mut self, world: &World) {
        note!("all faults end");
        (self.next_at, self.aimed, self.consequences, self.scheduled) = Default::default();
        // A stalled write has been told when it ends.
        self.active.retain(|(effect, until)| *until == NEVER || matches!(effect, Effect::DisksStalled(_)));
        self.apply(world);
    }

    pub fn step(&mut self, world: &World) {
        let mut has_changed = false;
        for (effect, _) in self.active.extract_if(.., |(_, until)| *until <= now()) {
            note!("repaired: {effect:?}");
            stagger(&mut self.rng, world, &effect);
            has_changed = true;
        }
        for (_, effect, until) in self.scheduled.extract_if(.., |(at, ..)| *at <= now()) {
            note!("for {} ms: {effect:?}", until.saturating_sub(now()));
            self.active.push((effect, until));
            has_changed = true;
        }
        if self.next_at.is_some_and(|at| at <= now()) {
            // Often the next one strikes while the cluster still reacts to this one.
            let interval = if self.rng.u8(..4) == 0 { 1_000 } else { world.plan.fault_interval_ms };
            self.next_at = Some(now() + self.rng.u64(..interval));
            if self.active.len() < world.plan.overlap && self.aimed.is_none() {
                self.aimed = Some(aim::draw(&mut self.rng, world));
            }
        }
        if let Some((order, _)) = self.aimed.take_if(|(_, at)| *at <= now()) {
            world.order.set(Some(order));
        }
        let due: Vec<_> = self.consequences.extract_if(.., |(at, _)| *at <= now()).map(|(_, order)| order).collect();
        for order in due.into_iter().chain(world.order.take()) {
            self.inject(world, order);
            has_changed = true;
        }
        for (node, was_filled) in world.nodes.iter().zip(&mut self.filled) {
            let is_filled = node.borrow().has_filled_disk();
            has_changed |= std::mem::replace(was_filled, is_filled) != is_filled;
        }
        let statuses = world.nodes.iter().map(|node| node.borrow().status());
        if has_changed || !statuses.eq(world.health.borrow().condition().statuses.iter().copied()) {
            self.apply(world);
        }
        self.pace_disks(world);
        world.impact.borrow_mut().observe(world);
    }

    fn inject(&mut self, world: &World, Order { fault, node: a, lasts_ms }: Order) {
        let rng = &mut self.rng;
        let nodes = world.plan.nodes;
        let b = (a + rng.usize(1..nodes)) % nodes;
        let all_links =
            (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))).filter(|(from, to)| from != to);
        let node = &world.nodes[a];
        note!("{fault:?} at {}", HOSTS[a]);
        match fault {
            Fault::DiskLoss if world.lost_node.get().is_some() || crate::conversions::has_only_vote(world, a) => return,
            // A boot on a full disk fails, and rightly so.
            Fault::FullDisk if node.borrow().status() != Status::Ready => return,
            _ => *self.struck.entry(format!("{fault:?}")).or_default() += 1,
        }

        if fault == Fault::DiskLoss || lasts_ms == NEVER {
            world.lost_node.set(Some(a));
        }

        let effect = match fault {
            Fault::Kill => {
                node.borrow_mut().kill(Unsynced::Kept);
                Some(Effect::Down(a))
            }
            Fault::PowerLoss => Some(self.cut_power(world, vec![a])),
            Fault::Blackout => Some(self.cut_power(world, (0..nodes).collect())),
            Fault::Stop => {
                node.borrow_mut().stop();
                Some(Effect::Down(a))
            }
            Fault::Cascade => return self.cascade(nodes, a, lasts_ms),
            Fault::DiskLoss => {
                expose(world, a, Loss::Disk);
                node.borrow_mut().replace_disk();
                world.health.borrow_mut().note(Incident::DiskLoss, a);
                world.impact.borrow_mut().lose_disk(a);
                Some(Effect::Down(a))
            }
            Fault::Pause => {
                // A suspended machine takes only what was under way. The rest is sent again a little after it resumes,
                // so the node first goes on as if nothing had happened.
                if world.phase.get() == Phase::Faults && rng.bool() {
                    let inbound = Effect::Cut(all_links.clone().filter(|(_, to)| *to == a).collect());
                    self.scheduled.push((now() + 50, inbound, now() + lasts_ms + rng.u64(10..200)));
                }
                // A real process is also stopped between deciding something and sending it, and says it much later.
                if world.phase.get() == Phase::Faults && rng.u8(..3) > 0 {
                    let outbound = Effect::Cut(all_links.filter(|(from, _)| *from == a).collect());
                    self.active.push((outbound, now() + lasts_ms));
                }
                Some(Effect::Paused(a))
            }
            Fault::Isolate => Some(Effect::Cut(all_links.filter(|(from, to)| a == *from || a == *to).collect())),
            Fault::Split => {
                let side: Vec<bool> = (0..nodes).map(|node| node == a || node != b && rng.bool()).collect();
                Some(Effect::Cut(all_links.filter(|(from, to)| side[*from] != side[*to]).collect()))
            }
            Fault::CutLink => Some(Effect::Cut(vec![(a, b), (b, a)])),
            Fault::CutAtRandom => Some(Effect::Cut(all_links.filter(|_| rng.u8(..4) == 0).collect())),
            Fault::Delay => Some(Effect::Slow(all_links.filter(|_| rng.bool()).collect(), pick(rng, &[30, 200, 900]))),
            Fault::MemoryAlarm => Some(Effect::MemoryFull(a)),
            Fault::DiskAlarm => Some(Effect::DiskLow(a)),
            Fault::FullDisk => Some(Effect::DiskFull(a)),
            Fault::SlowDisk => {
                Some(Effect::DiskSlow(a, world.disks.ordered_ms.take().unwrap_or_else(|| pick(rng, &[20, 150, 900]))))
            }
            Fault::AllDisksSlow => {
                Some(Effect::AllDisksSlow(world.disks.ordered_ms.take().unwrap_or_else(|| pick(rng, &[75, 300, 700]))))
            }
            Fault::StalledDisk => Some(Effect::DisksStalled(vec![a])),
            Fault::AllDisksStall => Some(Effect::DisksStalled((0..nodes).collect())),
            Fault::NarrowLinks => {
                let links = all_links.filter(|(from, to)| a == *from || a == *to).collect();
                Some(Effect::Narrow(links, pick(rng, &[4_000, 30_000, 500_000])))
            }
            Fault::ResetLink => {
                world.network.reset(ip(a), ip(b));
                [a, b].into_iter().for_each(|node| world.health.borrow_mut().note(Incident::BadLink, node));
                world.impact.borrow_mut().touch_link(a, b);
                None
            }
            Fault::ResetClients => {
                world.network.reset(ip(a), CLIENTS_IP);
                world.health.borrow_mut().note(Incident::ClientsReset, a);
                world.impact.borrow_mut().touch_node(a);
                None
            }
            Fault::ClockStep => {
                let most = pick(rng, &[1_000, 60_000, 7_200_000]);
                node.borrow_mut().step_clock(rng.i64(-most..most));
                None
            }
        };
        self.count += 1;
        let is_unresponsive = matches!(fault, Fault::Pause | Fault::Isolate | Fault::Split) && !world.plan.pauses_only;
        if is_unresponsive && world.phase.get() == Phase::Faults && self.rng.u8(..4) == 0 {
            // An operator gives the node up, and restarts it.
            self.consequences.push((now() + lasts_ms - 1, Order { fault: Fault::Kill, node: a, lasts_ms: 500 }));
        }
        if world.plan.is_grey() && grey::FAULTS.contains(&fault) {
            self.consequences.extend(grey::draw_power_loss(&mut self.rng, Order { fault, node: a, lasts_ms }, b));
        }
        if let Some(effect) = effect {
            note!("for {lasts_ms} ms: {effect:?}");
            self.active.push((effect, now().saturating_add(lasts_ms)));
        }
    }

    /// Takes all nodes down in turn, ending with `last`. Each comes back within `lasts_ms` after that.
    fn cascade(&mut self, nodes: usize, last: usize, lasts_ms: u64) {
        let interval = self.rng.u64(50..1_500);
        for turn in 0..nodes {
            let fault = pick(&mut self.rng, &[Fault::Stop, Fault::Kill]);
            let node = (last + 1 + turn) % nodes;
            let lasts_ms = (nodes - 1 - turn) as u64 * interval + self.rng.u64(1..=lasts_ms);
            self.consequences.push((now() + turn as u64 * interval, Order { fault, node, lasts_ms }));
        }
    }

    fn cut_power(&mut self, world: &World, nodes: Vec<usize>) -> Effect {
        for &node in &nodes {
            // First, so that the sockets that close tell nobody.
            let others = (0..world.plan.nodes).filter(|other| *other != node).map(ip).chain([CLIENTS_IP]);
            others.for_each(|other| world.network.cut(ip(node), other));
            if world.plan.turns_fsync_off && world.nodes[node].borrow().status() != Status::Down {
                expose(world, node, Loss::Unsynced);
            }
            world.nodes[node].borrow_mut().kill(pick(&mut self.rng, &[Unsynced::Lost, Unsynced::Torn]));
            world.health.borrow_mut().note(Incident::PowerLoss, node);
        }
        Effect::Off(nodes)
    }

    fn has(&self, wanted: &Effect) -> bool {
        self.active.iter().any(|(effect, _)| effect == wanted)
    }

    fn is_off(&self, node: usize) -> bool {
        self.active.iter().any(|(effect, _)| matches!(effect, Effect::Off(nodes) if nodes.contains(&node)))
    }

    fn space(&self, node: usize) -> Space {
        if self.has(&Effect::DiskFull(node)) {
            Space::Full
        } else if self.has(&Effect::DiskLow(node)) {
            Space::Low
        } else {
            Space::Plenty
        }
    }

    fn disk_latency_ms(&self, node: usize) -> u64 {
        let latencies = self.active.iter().map(|(effect, until)| match effect {
            Effect::DiskSlow(slow, ms) if *slow == node => *ms,
            Effect::AllDisksSlow(ms) => *ms,
            Effect::DisksStalled(nodes) if nodes.contains(&node) => until.saturating_sub(now()),
            _ => 0,
        });
        latencies.max().unwrap_or(0)
    }

    /// Runs after each step, since a write to a stalled disk takes the rest of the stall.
    fn pace_disks(&self, world: &World) {
        let latencies: Vec<u64> = (0..world.plan.nodes).map(|node| self.disk_latency_ms(node)).collect();
        for (node, ms) in world.nodes.iter().zip(&latencies) {
            node.borrow().set_disk_latency(*ms);
        }
        world.disks.record(latencies);
    }

    /// Makes nodes and network what the active faults say, and tells the invariants.
    fn apply(&mut self, world: &World) {
        let mut condition = Condition::default();
        for (number, node) in world.nodes.iter().enumerate() {
            let mut node = node.borrow_mut();
            let space = self.space(number);
            let latency_ms = self.disk_latency_ms(number);
            let is_memory_full = self.has(&Effect::MemoryFull(number));
            node.set_space(space);
            node.fill_memory(is_memory_full);
            let machine = Machine {
                is_short: is_memory_full || space != Space::Plenty || self.filled[number],
                has_slow_disk: latency_ms > 0,
                is_off: self.is_off(number),
            };
            condition.is_strained |= machine.is_short || machine.has_slow_disk;
            world.impact.borrow_mut().set_machine(number, machine);

            let stays_down = self.has(&Effect::Down(number)) || self.is_off(number) || space == Space::Full;
            if node.status() == Status::Down && !stays_down && !node.is_given_up {
                note!("starting {}", HOSTS[number]);
                node.start(self.rng.u64(..), &world.plan, &world.network);
            }
            node.is_paused = self.has(&Effect::Paused(number));
            condition.statuses.push(node.status());
            for (from, to) in [(ip(number), CLIENTS_IP), (CLIENTS_IP, ip(number))] {
                set_link(world, from, to, world.plan.step_ms, self.is_off(number));
            }
        }
        for from in 0..world.plan.nodes {
            for to in (0..world.plan.nodes).filter(|to| *to != from) {
                let link = (from, to);
                let mut delay = self.latency[from][to];
                let mut is_cut = false;
                let mut bandwidth = None;
                for (effect, _) in &self.active {
                    match effect {
                        Effect::Cut(links) if links.contains(&link) => is_cut = true,
                        Effect::Slow(links, extra) if links.contains(&link) => delay += extra,
                        Effect::Narrow(links, rate) if links.contains(&link) => bandwidth = NonZeroU32::new(*rate),
                        _ => {}
                    }
                }
                condition.cuts.extend(is_cut.then_some(link));
                condition.slow_links.extend((delay > self.latency[from][to] || bandwidth.is_some()).then_some(link));
                world.network.set_bandwidth(ip(from), ip(to), bandwidth);
                set_link(world, ip(from), ip(to), delay, is_cut || self.is_off(from) || self.is_off(to));
            }
        }
        if condition != *world.health.borrow().condition() {
            world.health.borrow_mut().set(condition);
        }
    }
}

/// Tells the ledgers which messages lie in the bytes that `loss` is about to destroy.
fn expose(world: &World, node: usize, loss: Loss) {
    let ledgers = world.ledgers.borrow();
    world.nodes[node].borrow().inspect_classic_store(|file, synced| {
        let spared = if loss == Loss::Unsynced { synced } else { 0 };
        for (ledger, id) in body::labels(&file[spared..]) {
            if let Some(ledger) = ledgers.get(usize::from(ledger)) {
                ledger.expose(id, loss, node);
            }
        }
    });
}

/// The connections that an effect has held up resume at different times, so that one lane can overtake another.
fn stagger(rng: &mut Rng, world: &World, effect: &Effect) {
    let links = match effect {
        Effect::Paused(node) => (0..world.plan.nodes).flat_map(|peer| [(*node, peer), (peer, *node)]).collect(),
        Effect::Cut(links) => links.clone(),
        _ => Vec::new(),
    };
    let most = pick(rng, &[0, 20, 200]);
    for (from, to) in links.into_iter().filter(|(from, to)| from != to) {
        world.network.stagger(ip(from), ip(to), || Duration::from_millis(rng.u64(..=most)));
    }
}

fn set_link(world: &World, from: std::net::IpAddr, to: std::net::IpAddr, delay_ms: u64, is_cut: bool) {
    world.network.set_delay(from, to, Duration::from_millis(delay_ms));
    if is_cut { world.network.cut(from, to) } else { world.network.heal(from, to) }
}
