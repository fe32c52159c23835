//! Three hosts with real threads in one process.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use warren_env::time::Instant;
use warren_proto::batch::BatchBuilder;
use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};
use warren_proto::peer::RaftBatch;

use super::{Host, HostConfig, HostHooks, PeerSink};
use crate::driver::mem_store::MemStore;
use crate::driver::{GroupSpec, TrafficClass};
use crate::log_store::{LogStore, Member, MemberRole, StoreError};
use crate::machine::{Applied, GroupCx, MachineSnapshot, Refusal, RestoreError, Role, StateMachine};
use crate::storage::{RocksStore, StoreConfig};

#[cfg(feature = "simulation")]
mod simulated;

/// Counts what is applied.
struct Counter {
    applied: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
    total: u64,
}

impl StateMachine for Counter {
    type Request = Bytes;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        MachineVersion(1)..=MachineVersion(1)
    }

    fn prepare(&mut self, request: Bytes, out: &mut BatchBuilder, _: &GroupCx<'_>) {
        if out.push(MachineVersion(1), |b| b.extend_from_slice(&request)).is_err() {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn proposed(&mut self, _: Result<(u64, u64), Refusal>, _: &GroupCx<'_>) {}

    fn refuse(&mut self, _: Bytes, _: Refusal, _: &GroupCx<'_>) {
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    fn apply(&mut self, entry: Applied, _: &GroupCx<'_>) {
        self.total += entry.batch.len() as u64;
        self.applied.store(self.total, Ordering::Release);
    }

    fn is_small(_: &Self::Request) -> bool {
        true
    }

    fn is_brief(&self, batch: &Bytes) -> bool {
        batch.len() < 1000
    }

    fn role_changed(&mut self, _: &GroupCx<'_>) {}

    fn tick(&mut self, _: &mut BatchBuilder, _: &GroupCx<'_>) {}

    fn reclaimable_bytes(&self) -> u64 {
        0
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        MachineSnapshot { state: self.total.to_le_bytes().to_vec().into(), live: Vec::new() }
    }

    fn restore(&mut self, state: &[u8], _: u64, _: MachineVersion, _: &GroupCx<'_>) -> Result<(), RestoreError> {
        let bytes = state.try_into().map_err(|_| RestoreError::new("length"))?;
        self.total = u64::from_le_bytes(bytes);
        self.applied.store(self.total, Ordering::Release);
        Ok(())
    }

    fn stopped(&mut self, _: &GroupCx<'_>) {}
}

#[derive(Default)]
struct Wires {
    hosts: OnceLock<Vec<Host<Counter>>>,
    me: u64,
}

impl PeerSink for Wires {
    fn send(&self, to: NodeId, _: TrafficClass, batch: RaftBatch) -> bool {
        let Some(host) = self.hosts.get().and_then(|h| h.get(to.0 as usize - 1)) else { return false };
        host.deliver(NodeId(self.me), batch)
    }
}

struct Three {
    hosts: Vec<Host<Counter>>,
    applied: Vec<Arc<AtomicU64>>,
    stores: Vec<Arc<MemStore>>,
    fatal: Arc<AtomicU64>,
}

const GROUP: GroupId = GroupId(1);
/// An election timeout of hours, so that a busy machine moves no leader. A campaign, a transfer or a peer status still
/// does.
const NO_ELECTION_TIMEOUT: usize = 100_000;

async fn three() -> Three {
    three_that(false).await
}

async fn three_that(work_in_place: bool) -> Three {
    three_with(|config| {
        config.in_place = work_in_place;
        config.driver.election_ticks = NO_ELECTION_TIMEOUT;
    })
    .await
}

async fn three_with(configure: impl Fn(&mut HostConfig)) -> Three {
    let stores: Vec<_> = (0..3).map(|_| Arc::new(MemStore::new())).collect();
    let logs = stores.iter().map(|s| s.clone() as Arc<dyn LogStore>).collect();
    let mut three = three_on(logs, configure).await;
    three.stores = stores;
    three
}

async fn three_on(stores: Vec<Arc<dyn LogStore>>, configure: impl Fn(&mut HostConfig)) -> Three {
    let mut three =
        Three { hosts: Vec::new(), applied: Vec::new(), stores: Vec::new(), fatal: Arc::new(AtomicU64::new(0)) };
    let mut wires = Vec::new();
    for (n, store) in (1..=3).zip(stores) {
        let wire = Arc::new(Wires { hosts: OnceLock::new(), me: n });
        wires.push(wire.clone());
        let fatal = three.fatal.clone();
        let hooks = HostHooks {
            on_event: Box::new(|_| {}),
            on_fatal: Box::new(move |_: StoreError| {
                fatal.fetch_add(1, Ordering::Relaxed);
            }),
        };
        let mut config = HostConfig::new(NodeId(n), n);
        config.shards = 2;
        configure(&mut config);
        let host = Host::start(config, store, wire, hooks, |_, _| counter().0).expect("starts");
        three.hosts.push(host);
    }
    for wire in &wires {
        assert!(wire.hosts.set(three.hosts.clone()).is_ok());
    }
    three.applied = create(&three.hosts, GROUP, 0).await;
    three
}

/// A group of all hosts, of which that one stands at once; what each has applied.
async fn create(hosts: &[Host<Counter>], group: GroupId, first: usize) -> Vec<Arc<AtomicU64>> {
    let members: Vec<Member> =
        (1..=3).map(|n| Member { uid: MemberUid(10 + n), node: NodeId(n), role: MemberRole::Voter }).collect();
    let mut all = vec![Arc::default(); hosts.len()];
    // The candidate comes last, so that its voters exist.
    for n in (0..hosts.len()).filter(|n| *n != first).chain([first]) {
        let (machine, applied) = counter();
        all[n] = applied;
        let spec = GroupSpec {
            group,
            me: members[n].uid,
            members: members.clone(),
            version: MachineVersion(1),
            init: Bytes::new(),
            machine,
            campaign: n == first,
        };
        hosts[n].create_group(spec).await.expect("created");
    }
    all
}

fn counter() -> (Counter, Arc<AtomicU64>) {
    let applied = Arc::new(AtomicU64::new(0));
    (Counter { applied: applied.clone(), refused: Arc::default(), total: 0 }, applied)
}

impl Three {
    async fn leader(&self) -> &Host<Counter> {
        let leads = || self.hosts.iter().find(|h| h.role(GROUP) == Some(Role::Leader));
        loop {
            self.until("one leads", || leads().is_some()).await;
            if let Some(leader) = leads() {
                return leader;
            }
        }
    }

    /// Has no deadline: the runner ends a test that hangs, and shows what it waited for.
    async fn until(&self, what: &str, done: impl Fn() -> bool) {
        println!("waiting until {what}");
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    fn shutdown(self) {
        for host in &self.hosts {
            host.shutdown();
        }
    }
}

#[tokio::test]
async fn three_hosts_elect_replicate_read_and_hand_leadership_over() {
    let three = three().await;
    let leader = three.leader().await.clone();
    for _ in 0..100 {
        leader.send(GROUP, Bytes::from_static(b"x")).expect("room");
    }
    let status = loop {
        let status = leader.status(GROUP).expect("group");
        if three.applied.iter().any(|a| a.load(Ordering::Acquire) == 100) {
            break status;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    for host in &three.hosts {
        host.wait_applied(GROUP, status.commit).await.expect("applies");
        assert!(host.read_index(GROUP).await.expect("confirmed") >= status.commit);
        three.until("it names the leader", || host.leader(GROUP) == Some(leader.node())).await;
    }
    let to = three.hosts.iter().map(Host::node).find(|n| *n != leader.node()).expect("another");
    leader.transfer_leadership(GROUP, Some(to), Duration::from_secs(3600)).await.expect("moves");
    three.until("all follow it", || three.hosts.iter().all(|host| host.leader(GROUP) == Some(to))).await;
    assert_eq!(leader.send(GroupId(99), Bytes::new()), Err(Bytes::new()));
    three.hosts[0].remove_group(GROUP).await.expect("removed");
    assert!(!three.hosts[0].has_group(GROUP));
    assert!(three.hosts[0].wait_applied(GROUP, 1 << 40).await.is_err());
    three.shutdown();
}

/// Some bring one thing after the other, some bring so much at once that only the shard's thread takes it.
#[tokio::test]
async fn whoever_brings_something_may_work_and_nothing_is_lost_or_done_twice() {
    const EACH: u64 = 2_000;
    let three = three_that(true).await;
    let leader = three.leader().await.clone();
    let applied = || three.applied.iter().map(|a| a.load(Ordering::Acquire)).collect::<Vec<_>>();
    std::thread::scope(|scope| {
        for size in [10, 10, 10, 2_000] {
            let leader = leader.clone();
            scope.spawn(move || {
                for n in 0..EACH {
                    let mut command = Bytes::from(vec![0; size]);
                    while let Err(back) = leader.send(GROUP, command) {
                        command = back;
                        std::thread::yield_now();
                    }
                    if n % 100 == 0 {
                        warren_env::blocking::sleep(Duration::from_millis(1));
                    }
                }
            });
        }
    });
    three.until("all is applied", || applied() == [4 * EACH; 3]).await;
    // Ticks and sleep are the thread's, also where others do everything else.
    let asleep = || three.hosts.iter().all(|h| h.status(GROUP).is_some_and(|s| s.asleep));
    three.until("all sleep", asleep).await;
    leader.send(GROUP, Bytes::from_static(b"x")).expect("room");
    three.until("one more is applied", || applied() == [4 * EACH + 1; 3]).await;
    leader.shutdown();
    assert_eq!(leader.send(GROUP, Bytes::from_static(b"x")), Err(Bytes::from_static(b"x")));
    three.shutdown();
}

#[tokio::test]
async fn requests_of_one_turn_of_the_runtime_share_an_entry() {
    const ROUNDS: u64 = 20;
    let three = three_that(true).await;
    let leader = three.leader().await.clone();
    let last_index = || leader.status(GROUP).expect("group").last_index;
    let before = last_index();
    for round in 1..=ROUNDS {
        (0..5).for_each(|_| leader.send(GROUP, Bytes::from_static(b"x")).expect("room"));
        three.until("all is applied", || three.applied.iter().all(|a| a.load(Ordering::Acquire) == 5 * round)).await;
    }
    // A tick may split a round. Proposing each round's first request at once would split all.
    let entries = last_index() - before;
    assert!(entries < ROUNDS * 3 / 2, "{entries} entries");
    three.shutdown();
}

/// Threads and timers too: shards whose groups all sleep are not ticked, and still hear of requests and peer statuses.
#[tokio::test]
async fn a_group_without_work_sleeps_until_a_request_or_a_peer_status_wakes_it() {
    let three = three().await;
    let leader = three.leader().await.clone();
    let asleep = || three.hosts.iter().all(|h| h.status(GROUP).is_some_and(|s| s.asleep));
    three.until("all sleep", asleep).await;
    leader.send(GROUP, Bytes::from_static(b"x")).expect("room");
    three.until("all have it", || three.applied.iter().all(|a| a.load(Ordering::Acquire) == 1)).await;
    three.until("all sleep again", asleep).await;
    leader.shutdown();
    let others = || three.hosts.iter().filter(|h| h.node() != leader.node());
    others().for_each(|host| host.peer_down(leader.node()));
    three.until("another leads", || others().any(|h| h.role(GROUP) == Some(Role::Leader))).await;
    three.shutdown();
}

/// The busy group goes on without the leader's disk, so more and more waits for that.
#[tokio::test]
async fn a_busy_node_whose_disk_stands_still_gives_up_its_sleeping_groups_too() {
    const SLEEPER: GroupId = GroupId(2);
    let settings = |config: &mut HostConfig| (config.shards, config.driver.disk_stall_ms) = (1, 1_000);
    let three = three_with(settings).await;
    create(&three.hosts, SLEEPER, 0).await;
    let asleep = || three.hosts.iter().all(|h| h.status(SLEEPER).is_some_and(|s| s.asleep && s.leader.is_some()));
    three.until("the group sleeps", asleep).await;

    // Elections do time out here, so any node may have won either group.
    let first = three.hosts.iter().position(|host| host.role(SLEEPER) == Some(Role::Leader)).expect("one of them");
    let leader = three.hosts[first].clone();
    while three.leader().await.node() != leader.node() {
        let _ = three.leader().await.transfer_leadership(GROUP, Some(leader.node()), Duration::from_secs(1)).await;
    }

    three.stores[first].set_stalled(true);
    let others = || three.hosts.iter().filter(|h| h.node() != leader.node());
    let moved = || {
        let _ = leader.send(GROUP, Bytes::from_static(b"x"));
        others().any(|h| h.role(SLEEPER) == Some(Role::Leader))
    };
    println!("waiting until the sleeping group has a leader that can write");
    while !moved() {
        tokio::time::sleep(Duration::from_micros(200)).await;
    }
    three.stores[first].set_stalled(false);
    three.shutdown();
}

#[tokio::test]
async fn a_failed_write_is_reported_once_and_nothing_is_acknowledged_after_it() {
    let three = three().await;
    let leader = three.leader().await.clone();
    three.until("all sleep", || three.hosts.iter().all(|h| h.status(GROUP).is_some_and(|s| s.asleep))).await;
    for store in &three.stores {
        store.break_writes();
    }
    let before = leader.status(GROUP).expect("group").commit;
    leader.send(GROUP, Bytes::from_static(b"x")).expect("room");
    three.until("all report it", || three.fatal.load(Ordering::Relaxed) >= 3).await;

    // Time for a second report or a commit, neither of which may come.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(leader.status(GROUP).expect("group").commit, before);
    assert_eq!(three.fatal.load(Ordering::Relaxed), 3);
    three.shutdown();
}

#[tokio::test]
async fn a_host_recovers_its_groups_from_the_store() {
    let three = three().await;
    let leader = three.leader().await.clone();
    for _ in 0..100 {
        leader.send(GROUP, Bytes::from_static(b"x")).expect("room");
    }
    while three.applied.iter().any(|a| a.load(Ordering::Acquire) < 100) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    for host in &three.hosts {
        host.shutdown();
    }
    let store = three.stores[0].clone();
    assert_eq!(store.groups().expect("readable").len(), 1);
    let hooks = HostHooks { on_event: Box::new(|_| {}), on_fatal: Box::new(|_| {}) };
    let config = HostConfig::new(NodeId(1), 77);
    let wires = Arc::new(Wires::default());
    let host = Host::start(config, store, wires, hooks, |_, _| counter().0).expect("starts");
    assert_eq!(host.groups(), [GROUP]);
    assert!(host.unopened().is_empty());
    let status = host.status(GROUP).expect("group");
    assert_eq!(status.last_index, leader_last(&three));
    host.shutdown();
}

fn leader_last(three: &Three) -> u64 {
    three.stores[0].durable_record(GROUP).expect("record").last_index
}

/// What the host itself costs: `cargo test -p warren-raft --release -- --ignored --nocapture how_fast`.
#[tokio::test]
#[ignore = "prints figures"]
async fn how_fast_is_the_host_without_a_disk() {
    measure(three().await, 3_000_000, 50_000);
}

/// The same with three stores on one disk.
#[tokio::test]
#[ignore = "prints figures"]
async fn how_fast_is_the_host_on_disk() {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("directory")).collect();
    let open = |d: &tempfile::TempDir| RocksStore::open(d.path(), StoreConfig::queues()).expect("opens");
    let stores = dirs.iter().map(|d| Arc::new(open(d)) as Arc<dyn LogStore>).collect();
    measure(three_on(stores, |config| config.in_place = false).await, 1_000_000, 20_000);
}

/// Sends `total` commands with at most `window` of them not applied, then some one at a time.
fn measure(three: Three, total: u64, window: u64) {
    let applied = || three.applied.iter().map(|a| a.load(Ordering::Acquire)).max().unwrap_or(0);
    let leader = loop {
        match three.hosts.iter().find(|h| h.role(GROUP) == Some(Role::Leader)) {
            Some(leader) => break leader.clone(),
            None => warren_env::blocking::sleep(Duration::from_millis(5)),
        }
    };
    let body = Bytes::from_static(b"0123456789ab");
    let from = Instant::now();
    for sent in (0..total).step_by(100) {
        for _ in 0..100 {
            while leader.send(GROUP, body.clone()).is_err() {
                warren_env::blocking::sleep(Duration::from_micros(200));
            }
        }
        while sent + 100 - applied() > window {
            warren_env::blocking::sleep(Duration::from_micros(100));
        }
    }
    while applied() < total {
        warren_env::blocking::sleep(Duration::from_millis(1));
    }
    let rate = total as f64 / from.elapsed().as_secs_f64();
    let entries = leader.status(GROUP).expect("group").commit;
    println!("{rate:.0} commands/s, {entries} entries, {:?}", leader.stats());

    let mut times = Vec::new();
    for i in 1..=500 {
        let from = Instant::now();
        leader.send(GROUP, body.clone()).expect("room");
        while applied() < total + i {
            std::thread::yield_now();
        }
        times.push(from.elapsed());
    }
    times.sort();
    println!("one at a time: p50 {:?} p99 {:?}", times[250], times[495]);
    three.shutdown();
}

/// Keeps every third command for ever: its log never becomes empty, and its snapshots have live entries.
struct Keeper {
    kept: Vec<u64>,
    seen: u64,
    freed: u64,
    shown: Arc<AtomicU64>,
    live: Arc<parking_lot::Mutex<Vec<u64>>>,
}

impl Keeper {
    fn show(&self) {
        *self.live.lock() = self.kept.clone();
        self.shown.store(self.seen, Ordering::Release);
    }
}

impl StateMachine for Keeper {
    type Request = Bytes;

    fn supported(&self) -> RangeInclusive<MachineVersion> {
        MachineVersion(1)..=MachineVersion(1)
    }

    fn prepare(&mut self, request: Bytes, out: &mut BatchBuilder, _: &GroupCx<'_>) {
        let pushed = out.push(MachineVersion(1), |b| b.extend_from_slice(&request));
        assert!(pushed.is_ok());
    }

    fn proposed(&mut self, _: Result<(u64, u64), Refusal>, _: &GroupCx<'_>) {}

    fn refuse(&mut self, _: Bytes, _: Refusal, _: &GroupCx<'_>) {}

    fn apply(&mut self, entry: Applied, _: &GroupCx<'_>) {
        self.seen += entry.batch.len() as u64;
        if entry.index.is_multiple_of(3) {
            self.kept.push(entry.index);
        } else {
            self.freed += 1000;
        }
        self.show();
    }

    fn role_changed(&mut self, _: &GroupCx<'_>) {}

    fn tick(&mut self, _: &mut BatchBuilder, _: &GroupCx<'_>) {}

    fn reclaimable_bytes(&self) -> u64 {
        self.freed
    }

    fn snapshot(&mut self) -> MachineSnapshot {
        self.freed = 0;
        let mut state = self.seen.to_le_bytes().to_vec();
        state.extend(self.kept.iter().flat_map(|i| i.to_le_bytes()));
        MachineSnapshot { state: state.into(), live: self.kept.iter().map(|i| *i..=*i).collect() }
    }

    fn restore(&mut self, state: &[u8], _: u64, _: MachineVersion, _: &GroupCx<'_>) -> Result<(), RestoreError> {
        let mut numbers = state.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        self.seen = numbers.next().ok_or_else(|| RestoreError::new("empty"))?;
        self.kept = numbers.collect();
        self.show();
        Ok(())
    }

    fn stopped(&mut self, _: &GroupCx<'_>) {}
}

#[derive(Default)]
struct TestNetwork {
    hosts: OnceLock<Vec<Host<Keeper>>>,
    me: u64,
    /// The node that nobody reaches; 0 = none.
    cut: Arc<AtomicU64>,
}

impl PeerSink for TestNetwork {
    fn send(&self, to: NodeId, _: TrafficClass, batch: RaftBatch) -> bool {
        let cut = self.cut.load(Ordering::Acquire);
        if cut == to.0 || cut == self.me {
            return false;
        }
        let host = self.hosts.get().and_then(|h| h.get(to.0 as usize - 1));
        host.is_some_and(|host| host.deliver(NodeId(self.me), batch))
    }
}

/// The whole host on real disks: a follower that was away gets the snapshot and its live entries, and has them after a
/// restart.
#[tokio::test]
async fn on_disk_a_follower_left_behind_gets_every_live_entry() {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().expect("directory")).collect();
    let cut = Arc::new(AtomicU64::new(0));
    let mut shown = Vec::new();
    let mut live = Vec::new();
    let mut hosts = Vec::new();
    let mut networks = Vec::new();
    let settings = |n: u64| {
        let mut config = HostConfig::new(NodeId(n), n);
        config.shards = 1;
        // Bodies come from the disk, not from memory.
        config.cache_bytes = 0;
        config.driver.snapshot_min_bytes = 20_000;
        config.driver.snapshot_max_bytes = 30_000;
        config.driver.snapshot_interval_ms = 0;
        config.driver.snapshot_chunk_bytes = 4096;
        config.driver.tail_bytes = 0;
        config.driver.election_ticks = NO_ELECTION_TIMEOUT;
        config
    };
    let hooks = || HostHooks { on_event: Box::new(|_| {}), on_fatal: Box::new(|error| panic!("{error}")) };
    let open = |n: usize| Arc::new(RocksStore::open(dirs[n].path(), StoreConfig::metadata()).expect("opens"));
    let keeper = |shown: &Arc<AtomicU64>, live: &Arc<parking_lot::Mutex<Vec<u64>>>| Keeper {
        kept: Vec::new(),
        seen: 0,
        freed: 0,
        shown: shown.clone(),
        live: live.clone(),
    };
    for n in 0..3 {
        let network = Arc::new(TestNetwork { hosts: OnceLock::new(), me: n as u64 + 1, cut: cut.clone() });
        networks.push(network.clone());
        shown.push(Arc::new(AtomicU64::new(0)));
        live.push(Arc::default());
        let s: &Arc<AtomicU64> = &shown[n];
        let l: &Arc<parking_lot::Mutex<Vec<u64>>> = &live[n];
        let host = Host::start(settings(n as u64 + 1), open(n), network, hooks(), |_, _| keeper(s, l));
        hosts.push(host.expect("starts"));
    }
    for network in &networks {
        assert!(network.hosts.set(hosts.clone()).is_ok());
    }
    let members: Vec<Member> =
        (1..=3).map(|n| Member { uid: MemberUid(10 + n), node: NodeId(n), role: MemberRole::Voter }).collect();
    for n in 0..3 {
        let spec = GroupSpec {
            group: GROUP,
            me: members[n].uid,
            members: members.clone(),
            version: MachineVersion(1),
            init: Bytes::new(),
            machine: keeper(&shown[n], &live[n]),
            campaign: n == 2,
        };
        hosts[n].create_group(spec).await.expect("created");
    }
    let push = async |count: u64| {
        for _ in 0..count {
            let leader = loop {
                if let Some(host) = hosts.iter().find(|h| h.role(GROUP) == Some(Role::Leader)) {
                    break host;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            };
            let before = leader.status(GROUP).expect("group").applied;
            leader.send(GROUP, Bytes::from(vec![7; 500])).expect("room");
            leader.wait_applied(GROUP, before + 1).await.expect("applied");
        }
    };
    push(60).await;
    let away = hosts.iter().position(|h| h.role(GROUP) == Some(Role::Follower)).expect("a follower");
    cut.store(away as u64 + 1, Ordering::Release);
    push(300).await;
    cut.store(0, Ordering::Release);
    let has_snapshot = || hosts[away].status(GROUP).expect("group").snapshot_index > 60;
    while shown.iter().any(|s| s.load(Ordering::Acquire) < 360) || !has_snapshot() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let check = |host: &Host<Keeper>, n: usize| {
        let indexes = live[n].lock().clone();
        assert!(indexes.len() >= 120);
        let bodies = host.entry_reader().read(GROUP, &indexes).expect("readable");
        assert!(bodies.iter().all(|b| b.as_ref().and_then(|b| b.get(0)).is_some_and(|c| c.len() == 500)));
    };
    for (n, host) in hosts.iter().enumerate() {
        check(host, n);
    }
    for host in &hosts {
        host.shutdown();
    }
    drop((hosts, networks));
    for n in 0..3 {
        let host = Host::start(settings(n as u64 + 1), open(n), Arc::new(TestNetwork::default()), hooks(), |_, _| {
            keeper(&shown[n], &live[n])
        })
        .expect("starts again");
        assert!(host.unopened().is_empty());
        check(&host, n);
        host.shutdown();
    }
}
