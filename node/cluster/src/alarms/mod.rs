//! Memory and disk alarms. While any node has one, all nodes block their publishers.
//!
//! Every node measures itself, and sends its current alarms with each heartbeat. Since that is state rather than a
//! change of state, a lost message cannot leave a node blocked or unblocked for ever. The alarms of a node that is down
//! do not count.
//!
//! A frontend calls [`Alarms::now`] before it accepts a publish, and waits on [`Alarms::changes`] for an alarm to
//! clear. How it stops and informs the client depends on its protocol. All other work asks [`Alarms::pressure`].
//! Messages that are past those checks are admitted by the [`room`] of the disks.

pub mod disk;
mod exhaustion;
mod limits;
mod memory;
mod monitor;
mod pressure;
pub mod reserve;
mod resource;
pub mod room;
mod state;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use warren_proto::ids::NodeId;
use warren_raft::transport::Transport;

pub use exhaustion::Exhaustion;
pub use limits::{AlarmSettings, DiskLimit, MemoryLimit};
pub use monitor::start;
pub use pressure::Work;
pub use resource::{Resource, Resources};
use state::{Change, State};

/// This node's limits and its latest measurements.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ResourceStats {
    /// The watermark as it was set.
    pub memory_setting: MemoryLimit,
    /// The watermark in bytes.
    pub memory_limit: u64,
    /// The bytes in use at the last check, or `None` if they could not be read.
    pub memory_used: Option<u64>,
    /// The free disk space that there must be, as it was set.
    pub disk_setting: DiskLimit,
    /// The required free disk space in bytes.
    pub disk_limit: u64,
    /// Free bytes, or `None` if they could not be read.
    pub disk_free: Option<u64>,
    /// The free bytes that the stores are about to use, and which the alarm therefore does not count.
    pub disk_reserved: u64,
}

impl ResourceStats {
    /// How many of a disk's `free` bytes can be written before the disk alarm is set.
    pub fn disk_above_limit(&self, free: u64) -> u64 {
        free.saturating_sub(self.disk_limit).saturating_sub(self.disk_reserved)
    }
}

/// The alarms of all nodes, as this one knows them.
#[derive(warren_env::SendSync)]
pub struct Alarms {
    me: NodeId,
    name: String,
    transport: Transport,
    settings: AlarmSettings,
    /// Locked only on threads that may block.
    disks: Mutex<disk::Disks>,
    /// The bits of the alarms on any node, which publishers read without a lock.
    now: AtomicU8,
    changes: watch::Sender<Resources>,
    /// This node's measurements, and the alarms that follow from them.
    own: Mutex<(ResourceStats, Resources)>,
    state: Mutex<State>,
    /// Wakes the disk monitor, because a check has asked for a shorter pause than the monitor is taking.
    disk_check_due: Notify,
}

impl Alarms {
    /// No alarm is set yet. Free disk space is watched in `directories`.
    pub fn new(
        transport: Transport,
        name: &str,
        settings: AlarmSettings,
        directories: Vec<PathBuf>,
        demand: disk::Demand,
    ) -> Self {
        let available = memory::available(settings.total_memory);
        let stats = ResourceStats {
            memory_setting: settings.memory,
            memory_limit: settings.memory.bytes(available),
            disk_setting: settings.disk,
            disk_limit: settings.disk.bytes(|| available, disk::size(&directories).unwrap_or(u64::MAX)),
            memory_used: None,
            disk_free: None,
            disk_reserved: 0,
        };
        Alarms {
            me: transport.me(),
            name: name.to_owned(),
            transport,
            settings,
            disks: Mutex::new(disk::Disks::new(directories, demand)),
            now: AtomicU8::new(0),
            changes: watch::Sender::new(Resources::NONE),
            own: Mutex::new((stats, Resources::NONE)),
            state: Mutex::default(),
            disk_check_due: Notify::new(),
        }
    }

    /// The resources with an alarm on any node. Publishes must wait unless it is empty. It costs one relaxed load.
    pub fn now(&self) -> Resources {
        Resources(self.now.load(Ordering::Relaxed))
    }

    /// Watches the value of [`Self::now`].
    pub fn changes(&self) -> watch::Receiver<Resources> {
        self.changes.subscribe()
    }

    /// What this node is short of.
    pub fn own(&self) -> Resources {
        self.own.lock().1
    }

    /// Every alarm: which node is short of what.
    pub fn all(&self) -> Vec<(NodeId, Resource)> {
        self.state.lock().list()
    }

    /// What this node measured.
    pub fn stats(&self) -> ResourceStats {
        self.own.lock().0
    }

    /// Sets this node's watermark until its next start, and checks memory at once.
    pub fn set_memory_limit(&self, limit: MemoryLimit) {
        self.own.lock().0.memory_setting = limit;
        self.check_memory();
        tracing::info!(bytes = self.stats().memory_limit, "memory high watermark set");
        memory::warn_if_throttled_below(self.stats().memory_limit);
    }

    /// Sets this node's limit of free disk space until its next start, and checks the disks at once.
    #[warren_env::boxed]
    pub async fn set_disk_limit(self: &Arc<Self>, limit: DiskLimit) {
        self.own.lock().0.disk_setting = limit;
        // Whatever pause the monitor is taking, the new limit may call for a shorter one.
        let _ = self.start_disk_check(Duration::MAX).await;
        tracing::info!(bytes = self.stats().disk_limit, "free disk space limit set");
    }

    /// Updates the memory alarm, and returns the time until the next check.
    fn check_memory(&self) -> Duration {
        let used = (self.settings.memory_used)();

        // Read at each check, since a container's limit can change while it runs.
        let available = memory::available(self.settings.total_memory);
        {
            let (stats, short) = &mut *self.own.lock();
            stats.memory_limit = stats.memory_setting.bytes(available);
            stats.memory_used = used;
            // A failed measurement leaves the alarm as it is.
            if let Some(used) = used {
                *short = short.with(Resource::Memory, used > stats.memory_limit);
            }
        }

        self.refresh();
        memory::pause(used.unwrap_or(0), self.stats().memory_limit).min(self.settings.memory_interval)
    }

    /// Checks the disks on the blocking pool, since a hung disk must not block a worker. The result is the time until
    /// the next check. If that is below `current_pause`, the monitor is woken.
    fn start_disk_check(self: &Arc<Self>, current_pause: Duration) -> JoinHandle<Duration> {
        let alarms = Arc::clone(self);
        warren_env::blocking::spawn(move || {
            let pause = alarms.check_disk();
            if pause < current_pause {
                alarms.disk_check_due.notify_one();
            }
            pause
        })
    }

    /// Updates the disk alarm, and returns the time until the next check. Blocks.
    fn check_disk(&self) -> Duration {
        // Hold the lock to the end, so that an older reading cannot replace a newer one.
        let mut disks = self.disks.lock();
        let reading = disks.check();

        {
            let (stats, short) = &mut *self.own.lock();
            let memory = || memory::available(self.settings.total_memory);
            stats.disk_limit = stats.disk_setting.bytes(memory, reading.as_ref().map_or(u64::MAX, |disk| disk.size));
            match &reading {
                Ok(reading) => *short = short.with(Resource::Disk, reading.spare < stats.disk_limit),
                Err(error) if stats.disk_free.is_some() => {
                    tracing::warn!(%error, "failed to read free disk space; disk alarm unchanged");
                }
                Err(_) => {}
            }
            // A disk that cannot be measured must not hold messages back for good.
            let room = reading.as_ref().map(|disk| room::of(disk.spare, stats.disk_limit, disk.size));
            self.transport.set_disk_room(room.unwrap_or(room::UNLIMITED));
            stats.disk_free = reading.as_ref().ok().map(|reading| reading.free);
            stats.disk_reserved = reading.as_ref().map_or(0, |reading| reading.free.saturating_sub(reading.spare));
        }

        self.refresh();
        reading.map_or(disk::MAX_CHECK_INTERVAL, |reading| reading.pause(self.stats().disk_limit))
    }

    /// Combines this node's alarms with those in the peers' heartbeats, and publishes any change.
    fn refresh(&self) {
        // Hold the lock to the end, so that concurrent calls cannot publish an older state after a newer one.
        let mut state = self.state.lock();
        let own = self.own();
        self.transport.set_notice(own.bits());
        let told = self.transport.notices().into_iter();
        let told = told.filter_map(|(node, notice)| Some((node, Resources::from_bits(notice?))));

        let changes = state.replace(&told.chain([(self.me, own)]).collect());
        if changes.is_empty() {
            return;
        }

        let now = state.anywhere();
        self.now.store(now.0, Ordering::Relaxed);
        self.changes.send_if_modified(|known| std::mem::replace(known, now) != now);
        for change in changes {
            self.log(change);
        }
    }

    fn log(&self, change: Change) {
        match change {
            Change::Set(node, resource) => {
                let own_disk = (node == self.me && resource == Resource::Disk).then(|| self.stats());
                let free_bytes = own_disk.and_then(|stats| stats.disk_free);
                let limit_bytes = own_disk.map(|stats| stats.disk_limit);
                let resource = resource.name();
                let node = self.name_of(node);
                tracing::warn!(
                    resource,
                    node,
                    free_bytes,
                    limit_bytes,
                    "resource alarm set: publishers are blocked until it is cleared; `warren diagnostics check_health` \
                     names the remedy"
                );
            }
            Change::Cleared(node, resource) => {
                tracing::warn!(resource = resource.name(), node = self.name_of(node), "resource alarm cleared");
            }
            Change::Gone(node, resource) => {
                let resource = resource.name();
                let node = self.name_of(node);
                tracing::warn!(resource, node, "resource alarm cleared: the node is down");
            }
            Change::Over(resource) => {
                tracing::warn!(resource = resource.name(), "resource alarm cleared on all nodes");
            }
        }
    }

    fn name_of(&self, node: NodeId) -> String {
        if node == self.me {
            return self.name.clone();
        }
        let peers = self.transport.peers();
        peers.into_iter().find(|(id, ..)| *id == node).map_or_else(|| node.to_string(), |(_, name, _)| name)
    }
}
