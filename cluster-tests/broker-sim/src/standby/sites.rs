//! Steps both clusters, and runs an operator's commands on them. A method returns `None` once an invariant is broken.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::task::LocalSet;
use warren_broker::operations::Actor;
use warren_broker::{Broker, clock};
use warren_metastore::records::{Standby, StandbyRole};
use warren_standby::{Follow, Uncovered};

use super::link::{self, Condition, SITES, Wan};
use crate::faults::{Fault, Faults};
use crate::node::Status;
use crate::plan::{Plan, pick};
use crate::process::Process;
use crate::replicas;
use crate::system::{self, now};
use crate::trace::{self, SITE, note, violation};
use crate::world::{Attempt, CLIENTS_IP, Phase, World};

const STEP_MS: u64 = 10;
const POLL_MS: u64 = 100;
/// Longer than a node takes to boot, a lost member to be replaced, or a command to time out.
const TIMEOUT_MS: u64 = 150_000;
/// How long the faults go on once a promotion was ordered.
const PROMOTION_FAULTS_MS: u64 = 8_000;
/// How long the link goes on failing while a command is repeated. Over a distant link, a switchover needs most of its
/// timeout without a fault, which a seed may never draw.
const COMMAND_FAULTS_MS: u64 = 90_000;
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// By how much the nodes of a cluster may disagree on its time.
pub const CLOCK_TOLERANCE_MS: u64 = 50;

struct Site {
    world: Rc<World>,
    faults: Faults,
    clients: Process,
    tasks: LocalSet,
}

impl Site {
    fn new(rng: &mut Rng, nodes: usize, clock_offset_ms: i64, has_faults: bool) -> Self {
        let drawn = if has_faults { Plan::draw(rng.u64(..), rng) } else { Plan::quiet(nodes, rng) };
        let mut plan = Plan {
            nodes,
            step_ms: STEP_MS,
            has_delays: true,
            upgrade: None,
            departure: None,
            workloads: Vec::new(),
            is_site: true,
            ..drawn
        };
        for fault in &mut plan.faults {
            // The checks convert cluster time to true time. Two nodes that lose a disk have lost their majority.
            if *fault == Fault::ClockStep || (*fault == Fault::DiskLoss && nodes < 3) {
                *fault = Fault::Kill;
            }
        }
        note!("{plan:?}, with clocks {clock_offset_ms} ms ahead");

        let world = Rc::new(World::new(plan, rng.fork()));
        world.nodes.iter().for_each(|node| node.borrow_mut().step_clock(clock_offset_ms));
        let clients = Process::new("client", rng.u64(..), 0);
        world.network.attach(&clients.host, "clients", CLIENTS_IP);
        Site { faults: Faults::new(rng.fork(), &world), world, clients, tasks: LocalSet::new() }
    }
}

pub struct Sites {
    sites: [Site; 2],
    pub wan: Wan,
    pub primary: usize,
    faults_end_at: Option<u64>,
}

impl Sites {
    pub fn new(rng: &mut Rng, has_faults: bool) -> Self {
        let wan = Wan::new(rng.fork());
        let nodes = if has_faults { pick(rng, &[2, 3, 3, 3, 5]) } else { 3 };
        let clock_offset_ms = if has_faults && rng.bool() { 0 } else { pick(rng, &[-3_600_000, 3_600_000]) };
        let sites = [Site::new(rng, 3, 0, has_faults), Site::new(rng, nodes, clock_offset_ms, has_faults)];
        Sites { sites, wan, primary: 0, faults_end_at: None }
    }

    pub fn standby(&self) -> usize {
        1 - self.primary
    }

    pub fn world(&self, site: usize) -> Rc<World> {
        Rc::clone(&self.sites[site].world)
    }

    pub fn fault_count(&self) -> u64 {
        self.sites.iter().map(|site| site.faults.count).sum()
    }

    fn each(&mut self, visit: impl Fn(&mut Site)) {
        for (site, name) in self.sites.iter_mut().zip(["east ", "west "]) {
            SITE.set(name);
            visit(site);
        }
        SITE.set("");
    }

    pub fn pass(&mut self, ms: u64) -> Option<()> {
        for _ in 0..ms.div_ceil(STEP_MS) {
            self.each(|Site { world, clients, tasks, .. }| {
                world.nodes.iter().for_each(|node| node.borrow_mut().step(STEP_MS, &world.network));
                clients.run(tasks.run_until(clients.step(STEP_MS)));
            });
            system::advance(STEP_MS);

            self.each(|Site { world, faults, .. }| {
                world.network.advance(Duration::from_millis(STEP_MS));
                if now().is_multiple_of(world.plan.writeback_ms) {
                    world.nodes.iter().for_each(|node| node.borrow().write_back());
                }
                faults.step(world);
            });
            self.wan.step(self.sites.each_ref().map(|site| &*site.world));
            if self.faults_end_at.is_some_and(|at| at <= now()) {
                self.end_faults();
            }
            if trace::has_failed() {
                return None;
            }
        }
        Some(())
    }

    /// Runs until `attempt` succeeds. An error that outlasts the timeout is a violation.
    pub fn until<T>(&mut self, mut attempt: impl FnMut(&mut Self) -> Attempt<T>) -> Option<T> {
        let deadline = now() + TIMEOUT_MS;
        loop {
            match attempt(self) {
                Ok(value) => return Some(value),
                Err(error) if now() >= deadline => {
                    violation!("{error} after {} s", TIMEOUT_MS / 1000);
                    return None;
                }
                Err(_) => self.pass(POLL_MS)?,
            }
        }
    }

    /// Starts a client at a site.
    pub fn spawn(&self, site: usize, client: impl Future<Output = ()> + 'static) {
        self.sites[site].tasks.spawn_local(client);
    }

    /// Runs one to its end.
    fn attempt<T: 'static>(&mut self, site: usize, client: impl Future<Output = Attempt<T>> + 'static) -> Attempt<T> {
        let outcome = Rc::new(RefCell::new(None));
        let slot = Rc::clone(&outcome);
        self.spawn(site, async move {
            let result = client.await;
            slot.replace(Some(result));
        });
        self.until(|_| outcome.take().ok_or_else(|| "a client has not finished".into())).ok_or("the run has failed")?
    }

    /// The same for one that must not fail.
    pub fn play<T: 'static>(&mut self, site: usize, client: impl Future<Output = Attempt<T>> + 'static) -> Option<T> {
        self.attempt(site, client).inspect_err(|error| violation!("a client failed at {}: {error}", SITES[site])).ok()
    }

    /// Repeats a command on random nodes until it succeeds.
    fn command<T, E, F>(&mut self, site: usize, command: impl Fn(Arc<Broker>) -> F + Clone + 'static) -> Option<T>
    where
        T: Send + 'static,
        E: std::error::Error + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let mut mend_link_at = Some(now() + COMMAND_FAULTS_MS);
        self.until(|sites| {
            if mend_link_at.take_if(|at| *at <= now()).is_some() {
                sites.wan.end_faults();
            }
            let world = sites.world(site);
            let command = command.clone();
            let outcome = sites.attempt(site, async move { world.operate(world.any_node(), command).await });
            outcome.inspect_err(|error| note!("a command failed at {}: {error}", SITES[site]))
        })
    }

    pub fn end_clients(&mut self, site: usize) {
        let tasks = std::mem::take(&mut self.sites[site].tasks);
        self.sites[site].clients.run(async { drop(tasks) });
    }

    pub fn begin_faults(&mut self) {
        self.wan.begin_faults();
        self.each(|site| {
            site.world.phase.set(Phase::Faults);
            site.faults.begin(&site.world);
        });
    }

    /// Leaves the link as it is.
    fn end_faults(&mut self) {
        self.faults_end_at = None;
        self.each(|site| {
            site.world.phase.set(Phase::Recovery);
            site.faults.end(&site.world);
        });
    }

    /// Repairs both sites, and waits for all their nodes.
    pub fn boot(&mut self) -> Option<()> {
        self.end_faults();
        self.until(|sites| {
            let mut nodes = sites.sites.iter().flat_map(|site| &site.world.nodes);
            let is_ready = nodes.all(|node| node.borrow().status() == Status::Ready);
            if is_ready { Ok(()) } else { Err("a node has not booted".into()) }
        })?;
        self.pass(1_000)
    }

    fn urls(&self, site: usize) -> Vec<String> {
        link::urls(site, self.sites[site].world.plan.nodes)
    }

    pub fn follow(&mut self, discard: bool) -> Option<()> {
        note!("{} is told to follow", SITES[self.standby()]);
        self.wan.set(Condition::Sound);
        let wanted = Follow { urls: self.urls(self.primary), vhosts: Vec::new(), discard };
        self.command(self.standby(), move |broker| {
            let wanted = wanted.clone();
            async move { warren_standby::follow(&broker, &Actor::Operator, wanted).await.map(drop) }
        })
    }

    /// A site's cluster time minus the run's.
    fn clock_offset_ms(&mut self, site: usize) -> Option<u64> {
        self.command(site, |_| async { Ok::<_, !>(clock::now_ms() - now()) })
    }

    /// Waits until the standby says that it has all that the primary has now.
    pub fn await_standby(&mut self) -> Option<()> {
        let due_ms = now() + self.clock_offset_ms(self.standby())? + 2 * CLOCK_TOLERANCE_MS;
        let world = self.world(self.standby());
        self.until(|_| {
            let (broker, _) = world.nodes[0].borrow().broker().ok_or("the standby is down")?;
            let standby = Standby::active(&broker.metadata().tree()).ok_or("no cluster is a standby")?.record;
            if standby.role() == StandbyRole::Following && standby.complete_ms >= due_ms {
                return Ok(());
            }
            Err(format!("the standby is behind: {:?}, {:?}, {:?}", standby.role(), standby.error, standby.behind)
                .into())
        })
    }

    /// Promotes the standby amid whatever faults there are, and ends them. Returns the run's time before which nothing
    /// may be missing.
    pub fn promote(&mut self, is_planned: bool) -> Option<u64> {
        let site = self.standby();
        note!("{} is promoted, planned: {is_planned}", SITES[site]);
        self.faults_end_at = Some(now() + PROMOTION_FAULTS_MS);
        let urls = self.urls(site);
        let promotion = self.command(site, move |broker| {
            let urls = urls.clone();
            async move {
                if is_planned {
                    warren_standby::promote_planned(
                        &broker,
                        &Actor::Operator,
                        urls,
                        Uncovered::Refuse,
                        SWITCHOVER_TIMEOUT,
                    )
                    .await
                } else {
                    warren_standby::promote(&broker, &Actor::Operator, false).await
                }
            }
        })?;

        self.primary = site;
        self.boot()?;
        let complete_at = promotion.complete_ms - self.clock_offset_ms(site)? - CLOCK_TOLERANCE_MS;
        note!("nothing is missing before {complete_at}");
        Some(complete_at)
    }

    /// Waits until the copy of each of these queues has had exactly the state of its original. No names mean all
    /// queues.
    pub fn await_equal_states(&mut self, names: &[&str]) -> Option<()> {
        let (broker, _) = self.world(self.primary).nodes[0].borrow().broker().expect("the primary runs");
        let mut differing = broker.metadata().queues();
        drop(broker);
        differing.retain(|queue| names.is_empty() || names.contains(&&*queue.name));

        // A queue that retries or expires messages moves on by itself, so its copy may match an earlier look at it.
        let mut states = [BTreeSet::new(), BTreeSet::new()];
        self.until(|sites| {
            for (site, seen) in states.iter_mut().enumerate() {
                let digests = sites.command(site, replicas::digests).ok_or("the run has failed")?;
                seen.extend(digests.into_iter().map(|((group, _), digest)| (group, digest)));
            }
            differing.retain(|queue| !states[0].intersection(&states[1]).any(|(group, _)| *group == queue.group));
            differing.first().map_or(Ok(()), |queue| Err(format!("{} differs from its copy", queue.name).into()))
        })
    }

    /// The members of each group within a site have the same state.
    pub fn compare_replicas(&mut self) -> Option<()> {
        for site in 0..SITES.len() {
            let world = self.world(site);
            self.play(site, async move {
                replicas::compare(world).await;
                Ok(())
            })?;
        }
        Some(())
    }
}
