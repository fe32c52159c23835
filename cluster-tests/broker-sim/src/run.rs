//! One run: boot, set up, faults, recovery, and the checks of the cluster at rest.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use tokio::task::LocalSet;

use crate::bounds;
use crate::bystanders::{self, Cast};
use crate::controls::Control;
use crate::conversions;
use crate::costs;
use crate::faults::Faults;
use crate::ledger::Loss;
use crate::node::{HOSTS, Status};
use crate::placements;
use crate::plan::Plan;
use crate::process::Process;
use crate::replicas;
use crate::scripts::Script;
use crate::system::{self, now};
use crate::trace::{self, note, violation};
use crate::workloads::{self, Workload};
use crate::world::{CLIENTS_IP, PROGRESS_BOUND_MS, Phase, World};

const BOOT_TIMEOUT_MS: u64 = 120_000;
/// Longer than a queue keeps the messages of a consumer whose node is gone, and than an operator's command takes.
const DRAIN_TIMEOUT_MS: u64 = 150_000;
/// Longer than a closing session waits for its queues.
const RELEASE_TIMEOUT_MS: u64 = 90_000;
/// Longer than a leader keeps its log for a follower, and than a deleted queue keeps its outbox.
const UPKEEP_TIMEOUT_MS: u64 = 90_000;
/// How often a condition that is waited for is evaluated.
const POLL_MS: u64 = 100;

/// What a run did.
#[derive(Debug, Default)]
pub struct Stats {
    pub faults: u64,
    /// How often each fault struck, by its name.
    pub struck: BTreeMap<String, u64>,
    pub confirmed: usize,
    /// The messages of bystanders that were served while a fault was in effect.
    pub probes: u64,
    /// Confirmed messages that were lost as the guarantees allow.
    pub excused: BTreeMap<Loss, usize>,
    /// The buffers that were full at some time, if they were small.
    pub filled: BTreeSet<&'static str>,
}

struct Run {
    world: Rc<World>,
    faults: Faults,
    clients: Process,
    tasks: LocalSet,
    filled: BTreeSet<&'static str>,
}

/// `classic_replicas` overrides that setting in a fixed story.
pub fn run(
    seed: u64,
    script: Option<Script>,
    control: Option<Control>,
    is_planned: bool,
    classic_replicas: Option<usize>,
) -> Stats {
    let mut rng = Rng::with_seed(seed);
    let mut plan = match (script, control) {
        (Some(script), _) => script.plan(&mut rng),
        (None, Some(control)) => control.plan(&mut rng),
        (None, None) if is_planned => Plan::draw_planned(seed, &mut rng),
        (None, None) => Plan::draw_with_variants(seed, &mut rng),
    };
    plan.classic_replicas = classic_replicas.or(plan.classic_replicas);
    note!("{plan:?}");
    if plan.has_narrow_windows() {
        warren_raft::failpoint::set("admission.heavy", "return").expect("a valid action");
        // Memory is as tight for transactions, so that even these small ones go through the disk.
        warren_raft::failpoint::set("spool.always", "return").expect("a valid action");
    }
    let world = Rc::new(World::new(plan, rng.fork()));
    let clients = Process::new("client", rng.u64(..), 0);
    world.network.attach(&clients.host, "clients", CLIENTS_IP);
    let faults = Faults::new(rng.fork(), &world);
    let mut run = Run { faults, world, clients, tasks: LocalSet::new(), filled: BTreeSet::new() };
    run.phases(script, control);
    let mut stats = Stats {
        faults: run.faults.count,
        struck: run.faults.struck.clone(),
        probes: run.world.probes_amid_faults.get(),
        filled: run.filled.clone(),
        ..Stats::default()
    };
    for ledger in run.world.ledgers.borrow().iter() {
        stats.confirmed += ledger.confirms_between(0, u64::MAX);
        for loss in ledger.missing(&run.world, u64::MAX).into_iter().filter_map(|(_, loss)| loss) {
            *stats.excused.entry(loss).or_default() += 1;
        }
    }
    // The process ends here, and destructors would only add to the trace.
    std::mem::forget(run);
    stats
}

impl Run {
    /// `None` once an invariant is broken.
    fn phases(&mut self, script: Option<Script>, control: Option<Control>) -> Option<()> {
        self.wait(BOOT_TIMEOUT_MS, unready_node)?;
        self.world.health.borrow_mut().forget_boot();
        self.pass(1_000)?;
        match (script, control) {
            (Some(script), _) => self.play(script.run(Rc::clone(&self.world)))?,
            (None, Some(control)) => {
                self.play(control.run(Rc::clone(&self.world)))?;
                self.drain()?;
            }
            (None, None) => self.run_workloads()?,
        }
        self.world.ledgers.borrow().iter().for_each(|ledger| ledger.audit(&self.world));

        note!("all clients leave");
        let tasks = std::mem::take(&mut self.tasks);
        self.clients.run(async { drop(tasks) });
        self.wait(RELEASE_TIMEOUT_MS, held_memory)?;
        self.pass(500)?;
        self.wait(UPKEEP_TIMEOUT_MS, costs::excess_on_disk)?;
        let compared = self.tasks.spawn_local(replicas::compare(Rc::clone(&self.world)));
        self.wait(RELEASE_TIMEOUT_MS, |_| (!compared.is_finished()).then(|| "the replicas are not compared".into()))?;

        if self.world.plan.workloads.contains(&Workload::Operator) {
            self.play(Script::ForcedRecovery.run(Rc::clone(&self.world)))?;
        }
        Some(())
    }

    fn play(&mut self, story: impl Future<Output = ()> + 'static) -> Option<()> {
        let story = self.tasks.spawn_local(story);
        self.wait(DRAIN_TIMEOUT_MS, |_| (!story.is_finished()).then(|| "the script has not ended".into()))
    }

    fn run_workloads(&mut self) -> Option<()> {
        let world = Rc::clone(&self.world);
        let set_up = self.tasks.spawn_local(set_up(Rc::clone(&world)));
        self.wait(BOOT_TIMEOUT_MS, |_| (!set_up.is_finished()).then(|| "the workloads are not set up".into()))?;

        world.phase.set(Phase::Faults);
        if world.plan.is_planned {
            self.play(crate::planned::operator::run(Rc::clone(&world)))?;
        } else {
            self.faults.begin(&world);
            self.pass(world.plan.duration_ms)?;
        }

        world.phase.set(Phase::Recovery);
        self.faults.end(&world);
        self.wait(BOOT_TIMEOUT_MS, unready_node)?;
        self.pass(PROGRESS_BOUND_MS + 2_000)?;
        self.drain()?;
        self.wait(UPKEEP_TIMEOUT_MS, |world| lasting_alarm(world).or_else(|| conversions::lacking_replicas(world)))
    }

    fn drain(&mut self) -> Option<()> {
        self.world.phase.set(Phase::Drain);
        note!("publishers stop");
        let duties = |world: &World| (world.duties.get() > 0).then(|| "a client still waits for a reply".into());
        self.wait(DRAIN_TIMEOUT_MS, |world| lost_messages(world).or_else(|| duties(world)))?;
        // Copies that must not exist may come last.
        self.pass(1_000)
    }

    fn pass(&mut self, ms: u64) -> Option<()> {
        let until = now() + ms;
        let step = self.world.plan.step_ms;
        while now() < until {
            self.world.nodes.iter().for_each(|node| node.borrow_mut().step(step, &self.world.network));
            self.clients.run(self.tasks.run_until(self.clients.step(step)));
            system::advance(step);
            self.world.network.advance(Duration::from_millis(step));

            if now().is_multiple_of(placements::INTERVAL_MS) {
                self.world.placements.observe(&self.world);
                crate::leavers::check_bounds(&self.world);
                bounds::replies::check_bound(&self.world);
            }
            if self.world.plan.small_bounds {
                bounds::observe(&self.world, &mut self.filled);
            }
            if now().is_multiple_of(self.world.plan.writeback_ms) {
                self.world.nodes.iter().for_each(|node| node.borrow().write_back());
            }
            self.world.nodes.iter().for_each(|node| node.borrow_mut().intervene(&self.world));
            self.faults.step(&self.world);
            if trace::has_failed() {
                return None;
            }
        }
        Some(())
    }

    /// Runs until `problem` finds none. One that outlasts the timeout is a violation.
    fn wait(&mut self, timeout_ms: u64, problem: impl Fn(&World) -> Option<String>) -> Option<()> {
        let deadline = now() + timeout_ms;
        while let Some(problem) = problem(&self.world) {
            if now() >= deadline {
                violation!("{problem} after {} s", timeout_ms / 1000);
                return (!trace::has_failed()).then_some(());
            }
            self.pass(POLL_MS)?;
        }
        Some(())
    }
}

async fn set_up(world: Rc<World>) {
    if world.plan.is_planned || world.plan.pauses_only {
        crate::leavers::start(&world).await;
    }
    if world.plan.small_bounds {
        bounds::start(&world).await;
    }

    // Bystanders rely on queues that stay where they are, so planned maintenance has clients of its own instead.
    if world.plan.is_planned {
        tokio::join!(crate::planned::start_clients(&world), workloads::start(Rc::clone(&world)));
        return;
    }

    // Bystanders expect the waits of the Raft store, which are shorter in a partition.
    if world.plan.partition_handling.is_some() {
        tokio::join!(crate::legacy::start(&world), workloads::start(Rc::clone(&world)));
        return;
    }

    if world.plan.is_grey() {
        crate::grey::start(&world).await;
    }
    crate::routes::start(&world).await;
    tokio::join!(bystanders::start(&world, Cast::draw(&world)), workloads::start(Rc::clone(&world)));
}

fn unready_node(world: &World) -> Option<String> {
    world.nodes.iter().zip(HOSTS).enumerate().find_map(|(number, (node, host))| {
        let status = node.borrow().status();
        let expected = if world.has_departed(number) { Status::Down } else { Status::Ready };
        (status != expected).then(|| format!("{host} is {status:?}"))
    })
}

fn lasting_alarm(world: &World) -> Option<String> {
    world.nodes.iter().zip(HOSTS).find_map(|(node, host)| {
        let (broker, _) = node.borrow().broker()?;
        (!broker.alarms().own().is_empty()).then(|| format!("{host} keeps its alarm without a backlog"))
    })
}

fn lost_messages(world: &World) -> Option<String> {
    world.ledgers.borrow().iter().find_map(|ledger| {
        let owed = ledger.owed(world, u64::MAX);
        Some(format!("{} confirmed messages are lost, the first {}#{},", owed.len(), ledger.name, owed.first()?))
    })
}

fn held_memory(world: &World) -> Option<String> {
    world.nodes.iter().zip(HOSTS).find_map(|(node, host)| {
        let (broker, _) = node.borrow().broker()?;
        let budget = broker.sessions().budget();
        let has_shovel = world.plan.workloads.contains(&Workload::Shovel);
        let accounts = [
            ("connections", if has_shovel { 0 } else { broker.sessions().connection_count() }),
            ("bytes of publishes", budget.publishes.used()),
            ("bytes of held publishes", budget.held_publishes.used() + budget.closed_channels.used()),
            ("bytes of direct replies", budget.direct_replies.used() + budget.reply_backlogs.used()),
            ("backlogs of closed channels", broker.router().closed_channels.backlog_count()),
            ("bytes of commits", budget.commits.used()),
            ("bytes of deliveries", budget.deliveries.used()),
            ("bytes of forwarded messages", budget.forwarding.used()),
            ("bytes of unacknowledged deliveries", budget.unacknowledged.used()),
            ("bytes of intake", budget.intake.used()),
            ("bytes of dead letters", budget.dead_letters.used()),
            ("bytes of conversions", budget.conversions.used()),
            ("bytes of exported pages", budget.exports.used()),
        ];
        let (account, used) = accounts.into_iter().find(|(_, used)| *used > 0)?;
        Some(format!("{host} holds {used} {account} without any client"))
    })
}
