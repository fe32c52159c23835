//! Runs the store and its migration in virtual time, with seeded delays, crashes and partitions.
//!
//! The Raft group is modelled as one log that loses proposals, needs a majority, and that each node applies at its own
//! pace.

mod scenarios;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use warren_metastore::legacy::{Committed, Replica, Row, Tables};
use warren_metastore::machine::{Machine, Meta, Write};
use warren_metastore::migration::{Attempt, Command, Migration};
use warren_metastore::records::Node;
use warren_metastore::tree::Tree;
use warren_proto::ids::MachineVersion;
use warren_raft::defect::Defect;

use super::lock::WriteLock;
use super::messages::{Header, Request, Response, View};
use super::round::RoundResult;
use super::{Environment, LegacyStore, PartitionHandling, State};
use crate::metadata::WriteError;
use crate::metadata::gate::LegacyWrite;

struct World {
    names: Vec<String>,
    partition_handling: PartitionHandling,
    random: Mutex<TestRng>,
    disks: Mutex<BTreeMap<String, SimDisk>>,
    processes: Mutex<BTreeMap<String, Process>>,
    /// One side of a partition.
    isolated: Mutex<BTreeSet<String>>,
    /// Pairs of nodes that cannot reach each other, whatever their sides.
    cut_links: Mutex<Vec<[String; 2]>>,
    is_upgraded: AtomicBool,
    /// The digests of the tables that any node has shown to its clients, by the number of batches.
    shown: Mutex<BTreeMap<u64, BTreeSet<u64>>>,
    log: watch::Sender<Vec<Bytes>>,
}

#[derive(Default)]
struct SimDisk {
    header: Header,
    rows: BTreeMap<Vec<u8>, Row>,
    full: bool,
}

struct Process {
    store: Arc<LegacyStore>,
    env: Arc<SimEnvironment>,
    writes: mpsc::Sender<LegacyWrite>,
    tasks: JoinSet<()>,
}

struct SimEnvironment {
    world: Arc<World>,
    name: String,
    /// What clients see; `None` while they are refused.
    tree: Mutex<Option<Tree>>,
    attempt: watch::Receiver<Attempt>,
}

impl World {
    async fn form(seed: u64, nodes: usize, partition_handling: PartitionHandling) -> Arc<World> {
        let names: Vec<String> = (0..nodes).map(|n| format!("n{n}")).collect();
        let header = Header { view: View { nodes: names.clone(), ..View::default() }, ..Header::default() };
        let disks = names.iter().map(|name| (name.clone(), SimDisk { header: header.clone(), ..SimDisk::default() }));
        let world = Arc::new(World {
            partition_handling,
            random: Mutex::new(TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4))),
            disks: Mutex::new(disks.collect()),
            processes: Mutex::default(),
            isolated: Mutex::default(),
            cut_links: Mutex::default(),
            is_upgraded: true.into(),
            shown: Mutex::default(),
            log: watch::Sender::default(),
            names,
        });
        world.start_all();
        for name in &world.names {
            world.write(name, Node { name: name.as_str().into(), ..Node::default() }.put()).await.unwrap();
        }
        world
    }

    fn below(&self, limit: u64) -> u64 {
        self.random.lock().next_u64() % limit
    }

    fn any_node(&self) -> &str {
        &self.names[self.below(self.names.len() as u64) as usize]
    }

    async fn delay(&self, limit_ms: u64) {
        sleep(Duration::from_millis(1 + self.below(limit_ms))).await;
    }

    fn start_all(self: &Arc<Self>) {
        self.names.iter().for_each(|name| self.start(name));
    }

    /// Starts a node unless it is running.
    fn start(self: &Arc<Self>, name: &str) {
        if self.processes.lock().contains_key(name) {
            return;
        }
        let mut tables = Tables::default();
        let disk = &self.disks.lock()[name];
        tables.load(&disk.rows.values().filter(|row| row.value.is_some()).cloned().collect::<Vec<_>>()).unwrap();
        assert_eq!(tables.digest(), disk.header.digest);
        let replica = Replica::new(tables, disk.header.position);
        let attempt = watch::Sender::default();
        let env = Arc::new(SimEnvironment {
            world: Arc::clone(self),
            name: name.to_owned(),
            tree: Mutex::default(),
            attempt: attempt.subscribe(),
        });
        let store = Arc::new(LegacyStore {
            name: name.to_owned(),
            cluster: 1,
            partition_handling: self.partition_handling,
            env: env.clone(),
            attempt: attempt.subscribe(),
            state: Mutex::new(State { replica, header: disk.header.clone(), ..State::default() }),
            lock: WriteLock::new(self.below(u64::MAX)),
            health: Mutex::default(),
            progress: Default::default(),
        });
        let (writes, mut receiver) = mpsc::channel(64);
        let mut tasks = JoinSet::new();
        let writer = Arc::clone(&store);
        let watcher = Arc::clone(&store);
        tasks.spawn(async move { writer.run_writer(&mut receiver).await });
        tasks.spawn(async move { watcher.watch_migration().await });
        tasks.spawn(Arc::clone(&env).apply_log(attempt));
        self.processes.lock().insert(name.to_owned(), Process { store, env, writes, tasks });
    }

    fn crash(&self, name: &str) {
        self.processes.lock().remove(name);
    }

    fn isolate(&self, names: &[&str]) {
        *self.isolated.lock() = names.iter().map(|name| (*name).to_owned()).collect();
    }

    fn connected(&self, a: &str, b: &str) -> bool {
        let isolated = self.isolated.lock();
        let is_cut = self.cut_links.lock().iter().any(|link| *link == [a, b] || *link == [b, a]);
        isolated.contains(a) == isolated.contains(b) && !is_cut
    }

    fn heal(&self) {
        self.isolate(&[]);
        self.cut_links.lock().clear();
    }

    fn store(&self, name: &str) -> Arc<LegacyStore> {
        Arc::clone(&self.processes.lock()[name].store)
    }

    fn tree(&self, name: &str) -> Option<Tree> {
        self.processes.lock().get(name)?.env.tree.lock().clone()
    }

    /// Runs `work` in a node's process. `None` if that is down or crashes.
    async fn on<T, F>(&self, name: &str, work: impl FnOnce(Arc<LegacyStore>) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        {
            let mut processes = self.processes.lock();
            let process = processes.get_mut(name)?;
            while let Some(finished) = process.tasks.try_join_next() {
                finished.unwrap();
            }
            let work = work(Arc::clone(&process.store));
            process.tasks.spawn(async move { drop(sender.send(work.await)) });
        }
        result.await.ok()
    }

    /// `None` if the write was not acknowledged.
    async fn write(&self, name: &str, write: Write) -> Option<()> {
        let writes = self.processes.lock().get(name)?.writes.clone();
        let command = Bytes::from(write.to_bytes(None));
        let log = self.log.clone();
        self.on(name, |store| async move {
            match LegacyWrite::submit(&writes, Some(command.clone())).await {
                // The round has lost its majority between its phases.
                Some(Err(WriteError::Timeout)) => return None,
                Some(_) => {}
                None => {
                    assert!(store.has_switched());
                    log.send_modify(|log| log.push(command));
                }
            }
            Some(())
        })
        .await?
    }

    async fn migrate(&self, name: &str) -> Result<(), String> {
        let result = self.on(name, |store| async move { store.migrate().await }).await;
        result.ok_or("the coordinator crashed")?.map_err(|error| error.to_string())
    }
}

impl SimEnvironment {
    fn show(&self, index: u64, digest: u64, tree: &Tree) {
        self.world.shown.lock().entry(index).or_default().insert(digest);
        if self.attempt.borrow().switch.is_none() {
            *self.tree.lock() = Some(tree.clone());
        }
    }

    fn has_majority(&self) -> bool {
        (self.running().len() + 1) * 2 > self.world.names.len()
    }

    async fn apply_log(self: Arc<Self>, attempt: watch::Sender<Attempt>) {
        let mut migration = Migration::default();
        let mut machine = Machine::new();
        let mut log = self.world.log.subscribe();
        for index in 0..usize::MAX {
            let entry = log.wait_for(|log| log.len() > index).await.unwrap()[index].clone();
            while !self.has_majority() {
                self.world.delay(200).await;
            }
            let meta =
                Meta { reference: migration.revision(index as u64 + 1, 0), ts_ms: 0, version: MachineVersion(2) };
            if let Some(command) = Command::from_bytes(&entry) {
                self.world.delay(30).await;
                machine = migration.apply(meta, command).unwrap_or(machine);
            } else {
                machine.apply(meta, &entry);
            }
            if migration.attempt().switch.is_some() {
                *self.tree.lock() = Some(machine.tree());
            }
            attempt.send_replace(migration.attempt().clone());
        }
    }
}

impl Environment for SimEnvironment {
    fn running(&self) -> Vec<String> {
        let reachable = |name: &&String| **name != self.name && self.world.connected(name, &self.name);
        self.world.processes.lock().keys().filter(reachable).cloned().collect()
    }

    fn call<'a>(&'a self, node: &'a str, request: Request) -> BoxFuture<'a, Option<Response>> {
        let travel = move || async move {
            self.world.delay(5).await;
            self.world.connected(node, &self.name).then_some(())
        };
        Box::pin(async move {
            travel().await?;
            let mut response = self.world.on(node, |store| async move { store.handle(request).await }).await?;
            if let Some(response) = &mut response {
                response.is_upgraded &= !Defect::LegacyMinorityWrites.is_injected();
            }
            travel().await.and(response)
        })
    }

    fn offload(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    fn store(&self, rows: &[Row], header: &Header) {
        let mut disks = self.world.disks.lock();
        let disk = disks.get_mut(&self.name).unwrap();
        disk.rows.extend(rows.iter().map(|row| (row.key.clone(), row.clone())));
        disk.header = header.clone();
    }

    fn spare_disk(&self) -> u64 {
        if self.world.disks.lock()[&self.name].full { 0 } else { u64::MAX }
    }

    fn publish(&self, committed: Committed, digest: u64) {
        let (revision, _, tree) = committed.commands.last().unwrap();
        self.show(revision.index(), digest, tree);
    }

    fn note_round(&self, _: Instant, _: &RoundResult) {}

    fn note_minority(&self) {}

    fn resume(&self, replica: &Replica) {
        self.show(replica.position().index, replica.tables().digest(), replica.tables().tree());
    }

    fn is_upgraded(&self) -> bool {
        self.world.is_upgraded.load(Ordering::Relaxed)
    }

    fn pause(&self) {
        if self.attempt.borrow().switch.is_none() {
            *self.tree.lock() = None;
        }
    }

    fn propose(&self, command: &Command) {
        if self.has_majority() && self.world.below(10) > 0 {
            // A proposal may outlive its proposer and be overtaken.
            let world = Arc::clone(&self.world);
            let entry = command.to_bytes().into();
            tokio::spawn(async move {
                world.delay(if world.below(8) == 0 { 800 } else { 10 }).await;
                world.log.send_modify(|log| log.push(entry));
            });
        }
    }
}
