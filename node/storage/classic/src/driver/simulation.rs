//! Steps the writer in turn with a simulated host's other tasks, in virtual time.
//!
//! The task owns the writer. A simulation kills a node by dropping its runtime, and a store that is dropped after that
//! writes nothing more.

use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_files::simulation::Disk;

use crate::error::StoreError;
use crate::store::Shared;
use crate::writer::Writer;

type OnFailure = Box<dyn FnOnce(StoreError) + Send>;

/// Empty during a step, whose callbacks may close the store, and once the writer has ended.
type Slot = Mutex<Option<Running>>;

pub(crate) struct Task(Weak<Slot>);

struct Running {
    shared: Arc<Shared>,
    writer: Writer,
    on_failure: OnFailure,
}

/// What one call of [`advance`] did.
enum Progress {
    Stepped,
    IdleUntil(Instant),
    Closed,
    /// A write has failed, or the slot is empty.
    Unavailable,
}

impl Task {
    pub fn spawn(shared: Arc<Shared>, writer: Writer, on_failure: OnFailure) -> Self {
        let slot = Arc::new(Mutex::new(Some(Running { shared: Arc::clone(&shared), writer, on_failure })));
        let task = Task(Arc::downgrade(&slot));
        tokio::spawn(async move {
            loop {
                match advance(&slot) {
                    Progress::Stepped => match Disk::current_latency() {
                        Duration::ZERO => tokio::task::yield_now().await,
                        latency => tokio::time::sleep(latency).await,
                    },
                    Progress::IdleUntil(deadline) => {
                        let _ = tokio::time::timeout_at(deadline, shared.work.task.notified()).await;
                    }
                    Progress::Closed | Progress::Unavailable => return,
                }
            }
        });
        task
    }

    /// Does the last round in place: the caller blocks the only thread, so the task would never get to it. Returns
    /// whether everything was written.
    pub fn finish(self) -> bool {
        self.0.upgrade().is_some_and(|slot| matches!(advance(&slot), Progress::Closed))
    }
}

/// Lets the writer do one round, which writes the work that has gathered, if a round is due.
fn advance(slot: &Slot) -> Progress {
    let Some(mut running) = slot.lock().take() else { return Progress::Unavailable };
    let mut state = running.shared.state.lock();
    if let Some(deadline) = running.writer.idle_until(&state).filter(|deadline| *deadline > Instant::now()) {
        drop(state);
        *slot.lock() = Some(running);
        return Progress::IdleUntil(deadline);
    }
    let round = running.writer.take_round(&mut state);
    drop(state);
    match running.writer.step(round) {
        Ok(ControlFlow::Continue(())) => {
            *slot.lock() = Some(running);
            Progress::Stepped
        }
        Ok(ControlFlow::Break(())) => Progress::Closed,
        Err(error) => {
            (running.on_failure)(error);
            Progress::Unavailable
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::Path;
    use std::sync::mpsc;
    use std::time::Duration;

    use tokio::runtime::{Builder, Runtime};
    use warren_env::simulation::Host;
    use warren_files::simulation::Disk;
    use warren_proto::ids::GroupId;
    use warren_queues::classic::Entry;

    use crate::unsynced::SYNC_DELAY;
    use crate::{Corruption, NewMessage, Recovered, Store, StoreConfig, StoreError};

    const QUEUE: GroupId = GroupId(1);
    const MOMENT: Duration = Duration::from_millis(2);

    fn is_dirty(segment: u32) -> bool {
        Disk::current().unwrap().is_dirty(Path::new(&format!("/classic/{segment:010}.seg")))
    }

    /// A process on the current host.
    struct Node {
        /// First, so that dropping the node kills the writer before the store can stop it in order.
        runtime: Runtime,
        store: Store,
        recovered: Vec<Entry>,
        failures: mpsc::Receiver<StoreError>,
    }

    impl Node {
        fn start(fsync: bool) -> Node {
            Node::with(StoreConfig { fsync, ..StoreConfig::default() })
        }

        fn with(config: StoreConfig) -> Node {
            let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
            let mut recovered = Vec::new();
            let (failed, failures) = mpsc::channel();
            let store = runtime.block_on(async {
                let restore = |found: Recovered<'_>| recovered.extend(found.entries);
                Store::open(Path::new("/classic"), config, restore, move |error| failed.send(error).unwrap()).unwrap()
            });
            Node { runtime, store, recovered, failures }
        }

        fn run_for_a_second(&self) {
            self.run_for(Duration::from_secs(1));
        }

        fn run_for(&self, time: Duration) {
            self.runtime.block_on(async { tokio::time::sleep(time).await });
        }

        /// Appends a message with a shared body, and lets the writer do a round.
        fn write(&self, position: u64, durable: bool, fill: u8) {
            let entry = Entry { position, body_size: 5000, expires_at_ms: Entry::NEVER, durable, ..Entry::default() };
            let _must_wait = self.store.append(QUEUE, &[NewMessage { entry, head: &[], body: &[fill; 5000] }]);

            let (done, written) = mpsc::channel();
            self.store.after_buffered_writes(move || done.send(()).unwrap());
            self.run_for(MOMENT);
            written.try_recv().unwrap();
        }

        fn sync(&self) {
            let (done, synced) = mpsc::channel();
            self.store.after_writes(move || done.send(()).unwrap());
            self.run_for(MOMENT);
            synced.try_recv().unwrap();
        }

        fn append(&self, position: u64) {
            let entry = Entry {
                position,
                expires_at_ms: Entry::NEVER,
                head_size: 4,
                body_size: 4,
                delivery_count: 0,
                priority: 0,
                durable: true,
                redelivered: false,
            };
            assert!(self.store.append(QUEUE, &[NewMessage { entry, head: b"head", body: b"body" }]));
        }

        /// Returns whether the message was confirmed.
        fn publish(&self, position: u64) -> bool {
            let (confirm, confirmed) = mpsc::channel();
            self.append(position);
            self.store.after_writes(move || confirm.send(()).unwrap());
            self.run_for_a_second();
            confirmed.try_recv().is_ok()
        }

        fn lose_power(self) {
            drop(self);
            Disk::current().unwrap().crash();
        }

        fn positions(&self) -> Vec<u64> {
            self.recovered.iter().map(|entry| entry.position).collect()
        }
    }

    #[test]
    fn confirmed_messages_survive_a_power_loss_only_with_fsync() {
        for (fsync, expected) in [(true, vec![0, 1]), (false, vec![])] {
            let _entered = Host::new(1).enter();
            let node = Node::start(fsync);
            assert!(node.publish(0) && node.publish(1));
            node.append(2);
            node.lose_power();
            let node = Node::start(fsync);
            assert_eq!(node.positions(), expected);
            for position in expected {
                assert_eq!(node.store.reader(QUEUE).read(position).unwrap().unwrap(), b"headbody"[..]);
            }
        }
    }

    #[test]
    fn writes_that_nobody_waits_for_share_one_sync_after_a_delay() {
        let _entered = Host::new(1).enter();
        let node = Node::with(StoreConfig::default());
        for position in 0..20 {
            node.write(position, true, position as u8);
            assert!(is_dirty(1));
        }
        node.run_for(SYNC_DELAY - 19 * MOMENT);
        node.lose_power();
        assert_eq!(Node::start(true).positions(), Vec::from_iter(0..20));
    }

    #[test]
    fn a_confirm_covers_the_earlier_writes_of_all_segments() {
        let _entered = Host::new(1).enter();
        let node = Node::with(StoreConfig { segment_bytes: 8000, ..StoreConfig::default() });
        (0..6).for_each(|position| node.write(position, true, position as u8));
        assert!(is_dirty(1) && is_dirty(3));
        node.sync();
        node.lose_power();
        assert_eq!(Node::start(true).positions(), Vec::from_iter(0..6));
    }

    #[test]
    fn transient_messages_are_synced_only_as_the_body_of_a_durable_one() {
        let _entered = Host::new(1).enter();
        let node = Node::with(StoreConfig { segment_bytes: 4000, cache_bytes: 0, ..StoreConfig::default() });
        node.write(0, false, 0);
        node.sync();
        node.run_for_a_second();
        assert!(is_dirty(1));

        // These two share a body, which fills a segment of its own.
        for (position, durable) in [(1, false), (2, true)] {
            let entry = Entry { position, body_size: 5000, expires_at_ms: Entry::NEVER, durable, ..Entry::default() };
            let _must_wait = node.store.append(QUEUE, &[NewMessage { entry, head: &[], body: &[1; 5000] }]);
        }
        node.sync();
        assert!(is_dirty(1));
        node.lose_power();

        let node = Node::start(true);
        assert_eq!(node.positions(), [2]);
        assert_eq!(node.store.reader(QUEUE).read(2).unwrap().unwrap(), [1; 5000][..]);
    }

    #[test]
    fn a_power_loss_before_the_delayed_sync_is_no_corruption() {
        for seed in 0..50 {
            let _entered = Host::new(seed).enter();
            let node = Node::with(StoreConfig { segment_bytes: 20_000, ..StoreConfig::default() });
            assert!(node.publish(0));
            (1..12).for_each(|position| node.write(position, true, position as u8));
            assert!(!warren_files::exists("/classic/0000000001.idx") && is_dirty(2));
            drop(node);
            Disk::current().unwrap().crash_torn();

            let node = Node::start(true);
            assert_eq!(node.positions()[0], 0);
            assert!(!node.store.corruption().unattributed, "seed {seed}");
            assert!(node.positions().iter().all(|position| node.store.reader(QUEUE).read(*position).is_ok()));
        }
    }

    #[test]
    fn a_segment_that_one_write_fills_gets_its_checkpoint_only_after_its_sync() {
        let _entered = Host::new(1).enter();
        let node = Node::with(StoreConfig { segment_bytes: 4000, ..StoreConfig::default() });
        // The body fills the first segment, and its block begins the second.
        node.write(0, true, 0);
        assert!(is_dirty(1) && !warren_files::exists("/classic/0000000001.idx"));
        node.run_for_a_second();
        assert!(!is_dirty(1) && warren_files::exists("/classic/0000000001.idx"));
    }

    #[test]
    fn a_start_syncs_what_a_killed_process_has_written() {
        let _entered = Host::new(1).enter();
        let node = Node::start(true);
        node.write(0, true, 0);
        drop(node);
        Node::start(true).lose_power();

        let node = Node::start(true);
        assert_eq!((node.positions(), node.store.corruption()), (vec![0], &Corruption::default()));
    }

    #[test]
    fn a_disk_without_room_for_preallocation_still_takes_messages() {
        let _entered = Host::new(1).enter();
        let node = Node::start(true);
        Disk::current().unwrap().set_limit(Some(2000));
        assert!(node.publish(0) && node.publish(1));
        node.lose_power();
        assert_eq!(Node::start(true).positions(), [0, 1]);
    }

    #[test]
    fn closing_syncs_what_the_task_has_not_written() {
        let _entered = Host::new(1).enter();
        let node = Node::start(false);
        node.append(0);
        node.store.close([]).unwrap();
        node.lose_power();
        assert_eq!(Node::start(false).positions(), [0]);
    }

    #[test]
    fn a_removal_is_written_by_the_timer_and_outlasts_the_process() {
        let _entered = Host::new(1).enter();
        let node = Node::start(false);
        assert!(node.publish(0) && node.publish(1));
        node.store.remove(QUEUE, &[0].into_iter().collect());
        node.run_for_a_second();
        drop(node);
        assert_eq!(Node::start(false).positions(), [1]);
    }

    #[test]
    fn a_full_disk_is_reported_and_nothing_more_is_confirmed() {
        let _entered = Host::new(1).enter();
        let node = Node::start(true);
        assert!(node.publish(0));
        Disk::current().unwrap().set_limit(Some(0));
        // The preallocated space still takes some messages.
        let refused = (1..1000).find(|position| !node.publish(*position)).unwrap();
        let failure = node.failures.try_recv().unwrap();
        assert!(matches!(failure, StoreError::Io { source, .. } if source.kind() == ErrorKind::StorageFull));
        Disk::current().unwrap().set_limit(None);
        assert!(!node.publish(refused + 1));
    }
}
