//! A whole run of a seed: faults while clients work, then peace, in which everything must come to rest.

use std::panic::{AssertUnwindSafe, catch_unwind};

use clap::ValueEnum;
use clap::builder::PossibleValue;
use warren_proto::ids::{GroupId, NodeId};

use crate::client::{Client, MetadataClient, RegisterClient, ShelfClient};
use crate::crash_points::POINTS;
use crate::installs::STEPS;
use crate::member::{Member, TreeMember};
use crate::plan::{Defect, Plan, Profile};
use crate::random::{Random, mix};
use crate::scripts::Script;
use crate::shelf::Shelf;
use crate::world::World;

/// Time in which everything must come to rest when the faults are over, counted from the last request that a shelf
/// acknowledged: a long backlog takes its time.
const PEACE_US: u64 = 30_000_000;

/// How a run is watched.
#[derive(Debug, Clone, Copy)]
pub struct Watch {
    /// Print every event.
    pub trace: bool,
    /// Look inside: compare with the disks at once what is promised or committed.
    /// Without, a defect shows only in what follows from it.
    pub inside: bool,
}

impl Default for Watch {
    fn default() -> Self {
        Watch { trace: false, inside: true }
    }
}

/// What came of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// What was wrong, if anything.
    pub wrong: Option<String>,
    /// Digest of everything that happened.
    pub digest: u64,
    /// What was done.
    pub stats: RunStats,
}

/// How much a run did.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RunStats {
    /// Events.
    pub events: u64,
    /// Virtual time in ms.
    pub virtual_ms: u64,
    /// Requests that shelves acknowledged.
    pub requests: u64,
    /// Reads served.
    pub reads: u64,
    /// Calls on shared registers.
    pub register_calls: u64,
    /// Histories of registers that no order was searched for to the end.
    pub register_unknown: u64,
    /// Process starts.
    pub lives: u64,
    /// Groups whose disk holds a snapshot at the end, over all nodes.
    pub snapshots: u64,
    /// Members that joined or left.
    pub changes: u64,
    /// Disks that were lost.
    pub wipes: u64,
    /// Crashes after which a disk had forgotten what it said was synced.
    pub lies: u64,
    /// Members that found out that their disk had.
    pub lost_writes: u64,
    /// Snapshots that were being received when their receiver died, by the last step before.
    pub cut_installs: [u64; STEPS.len()],
    /// Nodes that died at a chosen point, by the point.
    pub crash_points: [u64; POINTS.len()],
    /// Groups whose machine version rose.
    pub raises: u64,
    /// The longest time in ms that a group took to serve when the faults were over.
    pub slowest_service_ms: u64,
    /// The same in thousandths of what it may take.
    pub slowest_service_share: u64,
    /// The longest time in ms until everything was at rest.
    pub slowest_rest_ms: u64,
}

impl RunStats {
    /// Adds another run's.
    pub fn add(&mut self, other: &RunStats) {
        self.events += other.events;
        self.virtual_ms += other.virtual_ms;
        self.requests += other.requests;
        self.reads += other.reads;
        self.register_calls += other.register_calls;
        self.register_unknown += other.register_unknown;
        self.lives += other.lives;
        self.snapshots += other.snapshots;
        self.changes += other.changes;
        self.wipes += other.wipes;
        self.lies += other.lies;
        self.lost_writes += other.lost_writes;
        for (sum, more) in self.cut_installs.iter_mut().zip(other.cut_installs) {
            *sum += more;
        }
        for (sum, more) in self.crash_points.iter_mut().zip(other.crash_points) {
            *sum += more;
        }
        self.raises += other.raises;
        self.slowest_service_ms = self.slowest_service_ms.max(other.slowest_service_ms);
        self.slowest_service_share = self.slowest_service_share.max(other.slowest_service_share);
        self.slowest_rest_ms = self.slowest_rest_ms.max(other.slowest_rest_ms);
    }
}

/// The command that runs a seed again.
pub fn replay(seed: u64, profile: Profile, defect: Defect, watch: Watch) -> String {
    let name = |value: Option<PossibleValue>| value.map(|v| v.get_name().to_owned()).unwrap_or_default();
    let profile = name(profile.to_possible_value());
    let mut line = format!("cargo run -p warren-sim -- replay --seed {seed} --profile {profile}");
    if defect != Defect::None {
        line += &format!(" --defect {}", name(defect.to_possible_value()));
    }
    if !watch.inside {
        line += " --outcomes-only";
    }
    line
}

/// Runs a seed.
pub fn run(seed: u64, profile: Profile, defect: Defect, watch: Watch) -> Report {
    report_panics(seed, || run_plan(Plan::new(seed, profile, defect), watch, random_faults))
}

/// Runs a script in place of the faults that the seed would draw.
pub fn run_script(seed: u64, script: Script, defect: Defect, watch: Watch) -> Report {
    report_panics(seed, || run_plan(script.plan(seed, defect), watch, |world| script.play(world)))
}

fn report_panics(seed: u64, run: impl FnOnce() -> Report) -> Report {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("?");
        Report { seed, wrong: Some(format!("panic: {text}")), digest: 0, stats: RunStats::default() }
    })
}

fn random_faults(world: &mut World) -> Vec<usize> {
    let plan = &world.plan;
    // With members that change, are lost or forget, a minority of the nodes may be what a group's majority needs.
    let core_first = plan.core_first && !plan.changes_members() && plan.disk.lying.is_empty();
    let faulty_us = plan.faulty_ms * 1000;
    world.run_until(world.now_us + faulty_us);
    if core_first { world.minority() } else { Vec::new() }
}

/// `faults` lets the time of faults pass, and returns the nodes that stay down at first after it.
fn run_plan(plan: Plan, watch: Watch, faults: impl FnOnce(&mut World) -> Vec<usize>) -> Report {
    let seed = plan.seed;
    let _defect = plan.defect.in_driver().map(|defect| defect.inject_in_thread());
    let mut world = World::new(plan, watch.trace, watch.inside);
    world.add_clients();
    world.run_until(world.now_us + 300_000);
    world.begin_faults();
    let dead = faults(&mut world);
    world.end_faults(&dead);
    world.rest();
    if !dead.is_empty() {
        world.left_dead.clear();
        world.revive_all();
        world.rest();
    }
    world.check_end();
    world.report(seed)
}

/// What keeps a run from its end: the group, and where it is.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Unrest {
    Service(GroupId),
    Members(GroupId),
    NoLeader(GroupId),
    Values(GroupId, usize),
    NoMember(GroupId, usize),
    Differs(GroupId, usize),
    Clients,
}

impl World {
    fn add_clients(&mut self) {
        let plan = self.plan.clone();
        let mut random = Random::part(plan.seed, "clients");
        for group in &plan.groups {
            let members: Vec<NodeId> = match plan.faults.members {
                0 => group.members.iter().map(|m| m.node).collect(),
                _ => self.nodes.iter().map(|n| n.id).collect(),
            };
            let mut part =
                |kind: u64, n: usize| Random::new(mix(&[plan.seed, group.group.0, kind, n as u64, random.any()]));
            if group.group == GroupId::METADATA {
                for n in 0..plan.metadata_clients {
                    let client = MetadataClient::new(n as u64, members.clone(), part(3, n));
                    self.add_client(Client::Metadata(Box::new(client)));
                }
                for n in 0..plan.register_clients {
                    let random = Random::new(mix(&[plan.seed, 0x7265_6769, n as u64]));
                    let client = RegisterClient::new(n as u64, members.clone(), random);
                    self.add_client(Client::Registers(Box::new(client)));
                }
                continue;
            }
            for n in 0..group.workload.clients {
                let client = ShelfClient::new(self.clients.len() as u64, group, members.clone(), part(1, n));
                self.add_client(Client::Shelf(Box::new(client)));
            }
        }
    }

    /// How many requests the clients of shelves know to be applied.
    fn acknowledged(&self) -> u64 {
        let of = |client: &Client| match client {
            Client::Shelf(client) => client.acknowledged(),
            Client::Metadata(_) | Client::Registers(_) => 0,
        };
        self.clients.iter().map(|slot| of(&slot.client)).sum()
    }

    /// Fewer nodes than any group needs for a majority to be left.
    fn minority(&mut self) -> Vec<usize> {
        let smallest = self.plan.groups.iter().map(|g| g.members.len()).min().unwrap_or(1);
        let most = (smallest - 1) / 2;
        let mut all: Vec<usize> = (0..self.nodes.len()).collect();
        self.faults.shuffle(&mut all);
        all.truncate(most);
        all
    }

    /// Lets time pass until every group serves and everything has come to rest; it is wrong if that takes too long.
    fn rest(&mut self) {
        self.expect_service();
        let began = self.now_us;
        self.come_to_rest();
        self.slowest_rest_us = self.slowest_rest_us.max(self.now_us - began);
    }

    fn come_to_rest(&mut self) {
        let mut until = self.now_us + PEACE_US;
        let mut replied = 0;
        loop {
            let acknowledged = self.acknowledged();
            if acknowledged > replied {
                (replied, until) = (acknowledged, self.now_us + PEACE_US);
            }
            match self.look_for_service().or_else(|| self.unrest()) {
                None => return,
                Some(_) if self.verdict().is_some() => return,
                Some(what) if self.now_us >= until => {
                    let what = self.describe(what);
                    self.wrong(|| format!("no rest within {} s: {what}", PEACE_US / 1_000_000));
                    return;
                }
                Some(_) => self.run_until(self.now_us + 50_000),
            }
        }
    }

    /// What keeps the run from its end.
    fn unrest(&self) -> Option<Unrest> {
        for group in self.plan.groups.iter().map(|g| g.group) {
            if self.directory.is_open(group) {
                return Some(Unrest::Members(group));
            }
            let Some((leader, status)) = self.leader(group) else { return Some(Unrest::NoLeader(group)) };
            let Some(member) = self.nodes[leader].member(group) else { continue };
            if member.shelf().is_some_and(|shelf| shelf.count() > 0) {
                return Some(Unrest::Values(group, leader));
            }
            for node in 0..self.nodes.len() {
                match self.status(node, group) {
                    None if self.nodes[node].is_up() && self.directory.uid(group, node).is_some() => {
                        return Some(Unrest::NoMember(group, node));
                    }
                    Some(other) if other.applied != status.last_index => return Some(Unrest::Differs(group, node)),
                    None | Some(_) => {}
                }
            }
        }
        if self.clients.iter().any(|slot| !slot.client.is_idle()) {
            return Some(Unrest::Clients);
        }
        // The digests last: they cost most.
        self.plan.groups.iter().find_map(|g| {
            let member = |node: usize| self.nodes[node].member(g.group);
            let digest = self.leader(g.group).and_then(|(leader, _)| member(leader)).map(Member::digest);
            let differs = |node: &usize| member(*node).is_some_and(|m| Some(m.digest()) != digest);
            (0..self.nodes.len()).find(differs).map(|node| Unrest::Differs(g.group, node))
        })
    }

    /// What keeps the run from its end, in words.
    fn describe(&self, unrest: Unrest) -> String {
        match unrest {
            Unrest::Service(group) => format!("group {group} does not serve: {:#?}", self.statuses(group)),
            Unrest::Members(group) => format!("group {group} still changes its members: {:#?}", self.statuses(group)),
            Unrest::NoLeader(group) => format!("group {group} has no leader: {:#?}", self.statuses(group)),
            Unrest::Values(group, leader) => {
                let count = self.nodes[leader].member(group).and_then(Member::shelf).map_or(0, Shelf::count);
                format!("group {group} still holds {count} values: {}", self.open_clients())
            }
            Unrest::NoMember(group, node) => format!("group {group} has no member on node {node}"),
            Unrest::Differs(group, node) => {
                format!("group {group} differs on node {node}: {:#?}", self.statuses(group))
            }
            Unrest::Clients => self.open_clients(),
        }
    }

    fn open_clients(&self) -> String {
        let open = self.clients.iter().filter(|slot| !slot.client.is_idle() || slot.node.is_none());
        open.map(|slot| slot.client.describe()).collect::<Vec<_>>().join("; ")
    }

    pub(crate) fn statuses(&self, group: GroupId) -> Vec<String> {
        let brief = |n: usize| {
            let s = self.status(n, group)?;
            Some(format!(
                "node {n}: {:?} of term {}, commit {}, applied {}, last {}, written {}, snapshot {}",
                s.role, s.term, s.commit, s.applied, s.last_index, s.last_written, s.snapshot_index
            ))
        };
        (0..self.nodes.len()).filter_map(brief).collect()
    }

    /// What must hold once everything is at rest.
    fn check_end(&mut self) {
        for group in self.plan.groups.clone() {
            let group = group.group;
            for node in 0..self.nodes.len() {
                let Some(member) = self.nodes[node].member(group) else { continue };
                if let Err(what) = member.check() {
                    self.wrong(|| format!("group {group} on node {node}: {what}"));
                }
                let tree = member.tree().map(TreeMember::tree);
                for slot in &self.clients {
                    let compared = match (&slot.client, &tree, member.shelf()) {
                        (Client::Metadata(client), Some(tree), _) => client.compare(tree),
                        (Client::Shelf(client), _, Some(shelf)) => client.compare(group, shelf),
                        _ => Ok(()),
                    };
                    if let Err(what) = compared {
                        self.wrong(|| format!("at the end on node {node}: {what}"));
                    }
                }
            }
        }
        self.oracle.lock().check_registers();
    }

    fn report(&self, seed: u64) -> Report {
        let mut oracle = self.oracle.lock();
        let registers = oracle.registers();
        let register_calls = registers.len();
        let register_unknown = registers.unknown;
        let mut stats = RunStats {
            register_calls,
            register_unknown,
            events: self.journal.events(),
            virtual_ms: self.now_us / 1000,
            requests: self.acknowledged(),
            reads: self.reads_done,
            lives: self.nodes.iter().map(|n| n.lives).sum(),
            changes: self.directory.changed(),
            wipes: self.wipes,
            lies: self.lies_told,
            lost_writes: self.lost_writes,
            cut_installs: self.installs.cut,
            crash_points: self.crash_points.hit,
            slowest_service_ms: self.service.slowest_us / 1000,
            slowest_service_share: self.service.slowest_us * 1000 / self.plan.serves_within_us(),
            slowest_rest_ms: self.slowest_rest_us / 1000,
            ..RunStats::default()
        };
        for group in &self.plan.groups {
            let raised = self.leader(group.group).is_some_and(|(_, status)| status.version.0 > group.version);
            stats.raises += u64::from(raised);
            let has = |n: &&crate::node::Node| n.disk.snapshot_size(group.group).0 > 0;
            stats.snapshots += self.nodes.iter().filter(has).count() as u64;
        }
        let digest = mix(&[self.journal.digest(), stats.requests, stats.events]);
        Report { seed, wrong: oracle.verdict().map(str::to_owned), digest, stats }
    }
}
