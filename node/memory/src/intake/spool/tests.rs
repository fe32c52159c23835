//! Spools of several connections and virtual hosts on one small disk.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Notify;

use super::*;
use crate::intake::{Held, Inflow, Intake};

const MIB: usize = 1 << 20;
const LIMIT: usize = 2 * MIB;
/// On the paused clock, which stands still while a thread works on a file.
const LONG: Duration = Duration::from_secs(2);

struct Node {
    parent: tempfile::TempDir,
    capacity: Arc<AtomicUsize>,
    directory: Arc<SpoolDirectory>,
    intake: Arc<Intake>,
}

fn files(parent: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent.join("open-transactions")).into_iter().flatten();
    entries.map(|entry| entry.unwrap().path()).collect()
}

impl Node {
    fn new(capacity: usize) -> Self {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().to_owned();
        let capacity = Arc::new(AtomicUsize::new(capacity));
        let total = Arc::clone(&capacity);
        let spare = move || {
            let used = files(&path).iter().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
            Ok((total.load(Relaxed) as u64).saturating_sub(used))
        };
        let directory = Arc::new(SpoolDirectory::new(parent.path(), spare));
        Node { parent, capacity, directory, intake: Intake::new(LIMIT) }
    }

    fn begin(&self, vhost: &str, connection: u64) -> Client {
        let woken = Arc::new(Notify::new());
        let notify = Arc::clone(&woken);
        let wake = Box::new(move || notify.notify_one());
        let account = self.intake.account(vhost);
        let owner = SpoolOwner {
            directory: Arc::clone(&self.directory),
            account,
            connection,
            disk_margin: 0,
            content: "transaction",
            wake,
        };
        Client { spool: Spool::new(Arc::new(owner)), woken, sent: VecDeque::new() }
    }

    async fn files(&self) -> Vec<PathBuf> {
        tokio::time::sleep(LONG).await;
        files(self.parent.path())
    }
}

struct Client {
    spool: Spool<2>,
    woken: Arc<Notify>,
    sent: VecDeque<[Bytes; 2]>,
}

impl Client {
    fn push(&mut self, bytes: usize) {
        let number = self.sent.len();
        let record: [Bytes; 2] = [number.to_string().into(), vec![number as u8; bytes].into()];
        self.spool.push([&record[0], &record[1]]);
        self.sent.push_back(record);
        self.spool.flush();
    }

    async fn is_woken(&self) -> bool {
        tokio::time::timeout(LONG, self.woken.notified()).await.is_ok()
    }

    async fn may_go_on(&mut self) -> bool {
        while self.spool.is_blocked() && self.is_woken().await {
            self.spool.flush();
        }
        !self.spool.is_blocked()
    }

    async fn publish(&mut self, bytes: usize) -> bool {
        self.push(bytes);
        self.may_go_on().await
    }

    /// Checks each record, and returns whether all have come back.
    async fn commit(&mut self) -> Result<bool, BrokerError> {
        while !self.spool.is_empty() {
            match self.spool.pop()? {
                Some(record) => assert!(Some(record) == self.sent.pop_front()),
                None if self.is_woken().await => {}
                None => break,
            }
        }
        Ok(self.sent.is_empty())
    }
}

#[tokio::test(start_paused = true)]
async fn interleaved_transactions_exceed_memory_and_come_back_in_order() {
    let node = Node::new(1000 * MIB);
    let mut clients: Vec<Client> = (0..20).map(|_| node.begin("a", 1)).collect();
    for bytes in [0, 10, 5000, 70_000, MIB, 3, 100_000, 5000, 5000, 1] {
        for client in &mut clients {
            assert!(client.publish(bytes).await);
            assert!(node.intake.used() <= LIMIT / 2 + 20 * MIN_WRITE_BYTES);
        }
    }

    let mut neighbour = node.begin("b", 2);
    assert!(neighbour.publish(LARGE / 2).await && !neighbour.spool.is_on_disk());
    neighbour.spool.clear();

    clients.truncate(10);
    assert_eq!(node.files().await.len(), 10);
    for client in &mut clients {
        assert!(client.commit().await.unwrap());
    }
    assert_eq!((node.files().await.len(), node.intake.used()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn short_of_space_the_connections_of_a_virtual_host_finish_in_turn() {
    let node = Node::new(16 * MIB);
    let [mut first, mut sibling, mut second] = [1, 1, 2].map(|connection| node.begin("a", connection));
    assert!(second.publish(2 * MIB).await && first.publish(2 * MIB).await);
    assert!(!second.publish(LIMIT).await);

    // What waits for space fills the intake, and only the connection that will free some is read.
    let large = Held { incomplete: 2 * LARGE, ..Held::default() };
    let is_read = |connection| Inflow::of_connection(&node.intake.account("a"), connection).admit(large);
    let _buffers = Charge::new(&node.intake.account("a"), Kind::Buffers, LIMIT);
    assert!(is_read(1) && !is_read(4));
    assert!(sibling.publish(MIB).await && first.publish(MIB).await);
    assert!(node.begin("b", 3).publish(MIB).await);

    assert!(first.commit().await.unwrap() && sibling.commit().await.unwrap());
    assert!(second.may_go_on().await && second.publish(3 * MIB).await && second.commit().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn without_space_a_transaction_waits_and_can_still_be_committed() {
    let node = Node::new(6 * MIB);
    let mut client = node.begin("a", 1);
    assert!(client.publish(2 * MIB).await && !client.publish(2 * MIB).await);

    node.capacity.store(15 * MIB, Relaxed);
    assert!(client.may_go_on().await && !client.publish(5 * MIB).await);
    assert!(client.commit().await.unwrap() && !client.spool.is_blocked());
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_overtakes_a_write_repeats_nothing() {
    let node = Node::new(1000 * MIB);
    let _others = Charge::new(&node.intake.account("a"), Kind::Uncommitted, LIMIT);
    let mut client = node.begin("a", 1);
    assert!(client.publish(5000).await);

    // The write reaches the file, but its result does not reach the spool.
    client.push(5000);
    assert!(client.is_woken().await);
    client.spool.job = None;
    assert!(client.commit().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_commit_reads_only_while_the_queues_of_its_virtual_host_keep_up() {
    let node = Node::new(1000 * MIB);
    let [mut own, mut neighbour] = ["a", "b"].map(|vhost| node.begin(vhost, 1));
    assert!(own.publish(MIB).await && neighbour.publish(MIB).await);

    let unconfirmed = node.intake.charge("a", 5 * LIMIT);
    assert!(!own.commit().await.unwrap() && neighbour.commit().await.unwrap());
    drop(unconfirmed);
    assert!(own.commit().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_fails_the_commit() {
    let node = Node::new(1000 * MIB);
    let mut client = node.begin("a", 1);
    assert!(client.publish(MIB).await);

    std::fs::write(&node.files().await[0], vec![7; 2 * MIB]).unwrap();
    assert!(client.commit().await.unwrap_err().to_string().contains("checksum"));
    assert!(node.files().await.is_empty());
}
