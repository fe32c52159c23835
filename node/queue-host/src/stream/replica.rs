//! The replicas on this node.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use warren_cluster::metadata::Metadata;
use warren_files as fs;
use warren_proto::ids::GroupId;
use warren_proto::peer::{StreamCursor, StreamReplicaStatus};
use warren_queues::stream::Crowding;
use warren_raft::meter::Meter;
use warren_raft::transport::Transport;
use warren_stream_store::{Chunks, Store};

use super::Clients;
use super::loss::Miss;
use super::reader::CONCURRENT_UNPACKS;

/// The most concurrent disk reads. Each reads about 1 MiB and occupies a thread.
const MAX_READS: usize = 16;
/// The most concurrent reads from other nodes, not counting long polls.
const MAX_FETCHES: usize = 16;
/// The most concurrent repair steps. Each holds one read in memory.
const MAX_REPAIRS: usize = 4;
/// The most readers that wait for new chunks in a call to another node, which serves only so many calls at once.
/// Further readers poll.
const MAX_LONG_POLLS: usize = 64;
/// The value of [`Replica::end`] once a replica has stopped. It is above every offset, so no reader keeps waiting.
const STOPPED: u64 = u64::MAX;

/// One replica, shared by its Raft member, its readers and its repair.
pub struct Replica {
    /// The stream's Raft group.
    pub group: GroupId,
    /// Its segment files.
    pub store: Store,
    /// The offset after the last readable message.
    pub end: watch::Sender<u64>,
    pub(super) repairing: AtomicBool,
    /// Its repair waits for disk space.
    pub(super) lacks_room: AtomicBool,
    /// How many names the stream had at the last entry that this replica applied.
    pub(super) crowding: Mutex<Crowding>,
}

impl Replica {
    /// Waits until the offset is readable or the replica has stopped.
    pub(super) async fn reaches(&self, offset: u64) {
        let _ = self.end.subscribe().wait_for(|end| *end > offset).await;
    }

    /// Runs a blocking call of the store.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        call: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let replica = Arc::clone(self);
        warren_env::blocking::spawn(move || call(&replica.store)).await?
    }
}

/// The stream data of a node.
#[derive(warren_env::SendSync)]
pub struct Streams {
    pub(super) directory: PathBuf,
    replicas: Mutex<FxHashMap<GroupId, Arc<Replica>>>,
    reads: Semaphore,
    pub(super) repairs: Semaphore,
    pub(super) long_polls: Semaphore,
    pub(super) fetches: Semaphore,
    /// Limits the large sub-batches that are unpacked at a time.
    pub(super) unpacks: Arc<Semaphore>,
    /// Counts the readers' buffers.
    pub(super) budget: Meter,
    pub(super) readers: Mutex<FxHashMap<GroupId, u64>>,
    pub(super) copied_bytes: AtomicU64,
    pub(super) disk_limit: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    /// The first offsets of the segments that each replica lacked when it was recovered, until that is logged.
    pub(super) incomplete_at_boot: Mutex<FxHashMap<GroupId, Vec<u64>>>,
    pub(crate) transport: Transport,
    pub(super) runtime: Handle,
    /// Holds the streams' records.
    pub metadata: Metadata,
    /// Called when a write to a stream's files fails. It ends the process.
    pub(crate) write_failed: fn(io::Error) -> !,
    /// The clients of the stream protocol.
    pub clients: Clients,
}

impl Streams {
    /// No replica is open yet.
    pub fn new(
        directory: PathBuf,
        metadata: Metadata,
        transport: Transport,
        budget: Meter,
        write_failed: fn(io::Error) -> !,
    ) -> Self {
        Streams {
            directory,
            replicas: Mutex::default(),
            reads: Semaphore::new(MAX_READS),
            repairs: Semaphore::new(MAX_REPAIRS),
            long_polls: Semaphore::new(MAX_LONG_POLLS),
            fetches: Semaphore::new(MAX_FETCHES),
            unpacks: Arc::new(Semaphore::new(CONCURRENT_UNPACKS)),
            budget,
            readers: Mutex::default(),
            copied_bytes: AtomicU64::new(0),
            disk_limit: OnceLock::new(),
            incomplete_at_boot: Mutex::default(),
            transport,
            runtime: Handle::current(),
            metadata,
            write_failed,
            clients: Clients::default(),
        }
    }

    pub(super) fn directory_of(&self, group: GroupId) -> PathBuf {
        self.directory.join(group.to_string())
    }

    /// Registers an empty replica.
    pub(crate) fn open(&self, group: GroupId) -> Arc<Replica> {
        let store = Store::new(self.directory_of(group));
        let replica = Arc::new(Replica {
            group,
            store,
            end: watch::Sender::new(0),
            repairing: AtomicBool::new(false),
            lacks_room: AtomicBool::new(false),
            crowding: Mutex::default(),
        });
        self.replicas.lock().insert(group, Arc::clone(&replica));
        replica
    }

    /// Stops a replica and keeps its files. Its readers go on elsewhere.
    pub(crate) fn close(&self, replica: &Replica) {
        self.replicas.lock().remove(&replica.group);
        replica.store.close();
        replica.end.send_replace(STOPPED);
    }

    /// This node's replica of a stream, if it is open.
    pub fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.replicas.lock().get(&group).cloned()
    }

    /// The streams whose replica on this node has that many names.
    pub fn with_crowding(&self, crowding: Crowding) -> Vec<GroupId> {
        let replicas = self.replicas.lock();
        replicas.values().filter(|replica| *replica.crowding.lock() == crowding).map(|replica| replica.group).collect()
    }

    /// Applies retention.
    pub(crate) fn trim(&self, replica: &Arc<Replica>, offset: u64) {
        replica.store.trim(offset);
        let replica = Arc::clone(replica);
        warren_env::blocking::spawn_on(&self.runtime, move || {
            if let Err(error) = replica.store.delete_below(offset) {
                tracing::warn!(group = %replica.group, %error, "failed to delete stream segments");
            }
        });
    }

    /// Deletes a group's files, if it has any.
    #[warren_env::boxed]
    pub async fn delete(&self, group: GroupId) -> io::Result<()> {
        if let Some(replica) = self.replica(group) {
            self.close(&replica);
        }
        let directory = self.directory_of(group);
        if !fs::exists(&directory) {
            return Ok(());
        }
        warren_env::blocking::spawn(move || fs::remove_dir_all(directory)).await.map_err(io::Error::other)?
    }

    /// Moves a stopped group's files, if it has any, into `quarantine`.
    pub fn set_aside(&self, group: GroupId, quarantine: &Path) -> io::Result<()> {
        let directory = self.directory_of(group);
        if !fs::exists(&directory) {
            return Ok(());
        }
        for file in fs::read_dir(&directory)? {
            let file = file?;
            fs::quarantine::restart_age(&file.path())?;
            fs::rename(file.path(), quarantine.join(format!("stream-{group}-{}", file.file_name().display())))?;
        }
        fs::remove_dir(directory)
    }

    /// Reads a local replica. A failure starts its repair.
    pub(super) async fn read(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        cursor: StreamCursor,
        max_bytes: u64,
    ) -> Result<Chunks, Miss> {
        let _permit = self.reads.acquire().await;
        match replica.run(move |store| store.read(&cursor, max_bytes)).await {
            Ok(read) if read.next == cursor => Err(Miss::Pending),
            Ok(read) => Ok(read),
            Err(error) => {
                self.repair(replica);
                Err(if replica.store.lacks(&cursor, &error) { Miss::Lost } else { Miss::Pending })
            }
        }
    }

    /// The status of this node's replica.
    pub fn local_status(&self, group: GroupId) -> Option<StreamReplicaStatus> {
        let readers = self.readers.lock().get(&group).copied().unwrap_or(0);
        Some(StreamReplicaStatus { readers, ..self.replica(group)?.store.status() })
    }

    /// Whether this node has a replica of the stream that lacks part of its history.
    pub fn is_incomplete(&self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|replica| !replica.store.marked().is_empty())
    }

    /// Sets the function that returns the disk alarm's limit, so that repairs stop before they trigger the alarm. The
    /// function must not block. Later calls have no effect.
    pub fn follow_disk_limit(&self, limit: Box<dyn Fn() -> u64 + Send + Sync>) {
        let _ = self.disk_limit.set(limit);
    }

    /// Whether a repair waits for disk space.
    pub fn lacks_room(&self) -> bool {
        self.replicas.lock().values().any(|replica| replica.lacks_room.load(Ordering::Relaxed))
    }

    /// The streams with a replica on this node.
    pub fn groups(&self) -> Vec<GroupId> {
        self.replicas.lock().keys().copied().collect()
    }

    /// Bytes copied from other replicas since the start, to catch up or to repair.
    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes.load(Ordering::Relaxed)
    }
}
