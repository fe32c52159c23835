//! Moves this node's entries from their backlogs to the disk and the audit file.

use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::json;
use tokio::sync::{Mutex, Semaphore};
use warren_broker::events::{Category, Events, History, Importance};
use warren_broker::symptoms::UnroutablePublishes;
use warren_broker::{Broker, Tasks, identity};

use super::drops::{self, Drops, Flush};
use super::store::{PreviousRun, Store};
use super::{Entry, Filter, Operation, failovers, nodes};
use crate::{Code, Error, Result};

/// The least `history.max_size`, at which a segment still has room for the largest entry.
pub const MIN_SIZE: u64 = 256 << 10;

/// The history's directory, relative to the node's data directory.
const DIRECTORY: &str = "history";
/// Pause after a write, in which further entries gather.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Longest wait for the disk by a reader or a shutdown. It is below the timeout of a peer that asks.
const DISK_TIMEOUT: Duration = Duration::from_secs(4);
/// Bounds the threads and the memory that readers take.
const MAX_READERS: usize = 2;

/// Takes each entry as JSON without a line end. It must not block.
pub type AuditSink = Box<dyn Fn(&str) + Send + Sync>;

/// Keeps this node's history until it is stopped.
pub struct Recorder {
    shared: Arc<Shared>,
    drops: Arc<Mutex<Drops>>,
    tasks: Tasks,
}

struct Shared {
    node: String,
    events: Arc<Events>,
    store: Store,
    audit: Option<AuditSink>,
    writer: Arc<Mutex<Writer>>,
    readers: Arc<Semaphore>,
}

#[derive(Default)]
struct Writer {
    /// The number of dropped entries that `history.dropped` entries have already reported.
    reported_drops: u64,
    is_failing: bool,
}

/// Where readers find the recorder among the broker's services.
type Registered = OnceLock<Arc<Shared>>;

impl Recorder {
    /// Starts to store entries, also those of the boot, within `max_size` bytes.
    pub fn start(broker: &Arc<Broker>, max_size: u64, audit: Option<AuditSink>) -> Self {
        let shared = Arc::new(Shared {
            node: broker.name().to_owned(),
            events: Arc::clone(broker.metadata().events()),
            store: Store::new(broker.config().data.join(DIRECTORY), max_size),
            audit,
            writer: Arc::default(),
            readers: Arc::new(Semaphore::new(MAX_READERS)),
        });
        let _ = broker.service::<Registered>().set(Arc::clone(&shared));

        let previous_run = warren_env::blocking::in_place(|| shared.store.previous_run()).ok();
        let mut started = json!({"name": shared.node, "version": identity::VERSION});
        match previous_run {
            Some(PreviousRun::Absent) => broker.stats().set_first_run(),
            Some(PreviousRun::Crashed) => {
                tracing::warn!("the previous run ended without an orderly stop");
                started["after_crash"] = true.into();
            }
            Some(PreviousRun::Stopped) | None => {}
        }
        shared.events.history.record("node.started", None, || started);

        let tasks = Tasks::default();
        tasks.spawn("history of nodes", Arc::clone(broker), nodes::watch);
        tasks.spawn("history of failovers", Arc::clone(broker), failovers::watch);
        tasks.spawn("log of unroutable publishes", Arc::clone(broker), |broker| async move {
            broker.stats().totals::<UnroutablePublishes>().keep_logging().await;
        });
        tasks.spawn("history", Arc::clone(&shared), |shared| async move {
            loop {
                shared.events.history.added().await;
                shared.flush().await;
                tokio::time::sleep(BATCH_DELAY).await;
            }
        });

        let drops = Arc::<Mutex<Drops>>::default();
        tasks.spawn("history of drops", (Arc::clone(broker), Arc::clone(&drops)), |(broker, drops)| async move {
            loop {
                drops.lock().await.record(&broker, Flush::Due);
                warren_env::tick::sleep(drops::POLL_INTERVAL).await;
            }
        });
        Recorder { shared, drops, tasks }
    }

    /// Stops the background tasks, because during a shutdown every peer would be recorded as down. Later entries stay
    /// in memory until [`Recorder::finish`].
    #[warren_env::boxed]
    pub async fn begin_shutdown(&self) {
        self.tasks.shutdown().await;
    }

    /// Records that the node has stopped, and stores what is left.
    #[warren_env::boxed]
    pub async fn finish(&self, broker: &Broker) {
        self.drops.lock().await.record(broker, Flush::All);
        self.shared.events.history.record("node.stopped", None, || json!({"name": self.shared.node}));
        if tokio::time::timeout(DISK_TIMEOUT, self.shared.flush()).await.is_err() {
            tracing::warn!("timed out writing the history");
        }
    }
}

impl Shared {
    async fn flush(self: &Arc<Self>) {
        // Move the lock into the blocking task, so that a hung disk ties up only one thread, however many callers time
        // out.
        let mut writer = Arc::clone(&self.writer).lock_owned().await;
        let shared = Arc::clone(self);
        let _ = warren_env::blocking::spawn(move || shared.write_waiting(&mut writer)).await;
    }

    fn write_waiting(&self, writer: &mut Writer) {
        let history = &self.events.history;
        for category in Category::ALL {
            let lines = take_lines(history, category, &self.node, self.audit.as_ref());
            if lines.is_empty() {
                continue;
            }

            let stored = self.store.append(category, &lines);
            if let Err(error) = &stored {
                lines.iter().for_each(|_| history.count_dropped(category));
                if !writer.is_failing {
                    tracing::warn!(%error, "failed to write the history");
                }
            }
            writer.is_failing = stored.is_err();
        }

        // Report dropped entries only while writes succeed. Otherwise the report would be dropped too, and cause
        // another report.
        let unreported = history.dropped() - writer.reported_drops;
        if unreported > 0 && !writer.is_failing {
            writer.reported_drops += unreported;
            history.record("history.dropped", None, || json!({"entries": unreported}));
        }
    }
}

/// Takes the entries of a category as lines, and hands each to the audit file.
fn take_lines(history: &History, category: Category, node: &str, audit: Option<&AuditSink>) -> Vec<String> {
    let entries = history.take(category).into_iter().map(|pending| Entry::new(pending, category, node));
    let lines: Vec<String> = entries.filter_map(|entry| serde_json::to_string(&entry).ok()).collect();
    if let Some(audit) = audit {
        lines.iter().for_each(|line| audit(line));
    }
    lines
}

/// Stores an operation on a node that has no [`Recorder`], since it boots or its app is stopped. Blocks, but does not
/// sync: a reset restarts the process in a moment, and its reply must be sent before.
pub fn store_without_broker(operation: Operation, node: &str, data: &Path, max_size: u64, audit: Option<&AuditSink>) {
    let history = History::default();
    operation.add_to(&history, Importance::Notable);

    let store = Store::new(data.join(DIRECTORY), max_size).without_syncs();
    for category in Category::ALL {
        let lines = take_lines(&history, category, node, audit);
        if !lines.is_empty()
            && let Err(error) = store.append(category, &lines)
        {
            tracing::warn!(%error, "failed to write the history");
        }
    }
}

/// This node's entries that match, including all that were recorded before the call.
pub(super) async fn read(broker: &Broker, filter: Filter) -> Result<Vec<Entry>> {
    if !filter.selects_node(broker.name()) {
        return Ok(Vec::new());
    }
    let shared = broker.service::<Registered>().get().cloned();
    let shared = shared.ok_or_else(|| Error::new(Code::Unavailable, "the history is not open yet"))?;

    let entries = async move {
        shared.flush().await;
        let permit = Arc::clone(&shared.readers).acquire_owned().await;
        let reading = warren_env::blocking::spawn(move || {
            let _permit = permit;
            shared.store.read(&filter)
        });
        reading.await
    };
    let entries = tokio::time::timeout(DISK_TIMEOUT, entries).await;
    let entries = entries.map_err(|_| Error::new(Code::Timeout, "timed out reading the history"))?;
    entries.map_err(Error::internal)?.map_err(Error::internal)
}
