//! A machine of the cluster: its disk and clock, which last, and the broker's process, which comes and goes.

mod config;
mod intervention;
mod listeners;
mod server;

use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use warren_broker::Broker;
use warren_files::simulation::Disk;
use warren_net::tcp::simulation::Network;
use warren_proto::batch::BodyKey;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::storage::simulation::{Databases, Usage};

use crate::disks::DiskSize;
use crate::plan::Plan;
use crate::process::Process;
use crate::system::now;
use crate::trace::{EXIT, note, violation};
use crate::world::CLIENTS_IP;
use config::MemoryPressure;
pub use intervention::Intervention;
use server::Control;

pub const HOSTS: [&str; 7] = ["n0", "n1", "n2", "n3", "n4", "n5", "n6"];
/// The default of `raft.disk_stall_timeout`.
pub const DISK_STALL: Duration = Duration::from_secs(10);
pub const AMQP_PORT: u16 = 5672;
pub const MQTT_PORT: u16 = 1883;
pub const STOMP_PORT: u16 = 61613;
const PEER_PORT: u16 = 25672;
const DATA: &str = "/data";
/// The owner of the space that a fault takes.
const OTHER_PROGRAM: &str = "/other-program";
/// The bytes that are left on a full disk.
const LAST_BYTES: u64 = 8 << 10;
/// The exit status after a failed write.
const EXIT_WRITE_FAILED: i32 = 74;
/// The exit status of a node that its cluster has gone on without.
const EXIT_NEEDS_OPERATOR: i32 = 78;

pub fn number(id: NodeId) -> Option<usize> {
    static IDS: LazyLock<Vec<NodeId>> =
        LazyLock::new(|| (0..HOSTS.len()).map(|node| NodeId::of_name(&name(node))).collect());
    IDS.iter().position(|known| *known == id)
}

pub fn name(node: usize) -> String {
    format!("w@{}", HOSTS[node])
}

pub fn ip(node: usize) -> IpAddr {
    IpAddr::from([192, 0, 2, node as u8 + 1])
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Down,
    Booting,
    Ready,
    Paused,
    /// The node runs, but maintenance mode has closed its listeners.
    Drained,
    Stopping,
}

/// What becomes of writes that were not synced when a process ends.
#[derive(Debug, Clone, Copy)]
pub enum Unsynced {
    Kept,
    Lost,
    Torn,
}

/// What other programs leave of a node's disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Space {
    #[default]
    Plenty,
    /// Less than the alarm's limit, and enough for what is under way.
    Low,
    /// Another program has filled the disk, so writes soon fail.
    Full,
}

struct Running {
    process: Process,
    network: Network,
    server: JoinHandle<()>,
    control: Arc<Control>,
    is_stopping: bool,
    /// The dead letters that it had counted as refused at the last look, and the time of that look.
    refused: u64,
    looked_at: u64,
}

#[derive(Default)]
pub struct Node {
    number: usize,
    disk: Arc<Disk>,
    disk_size: DiskSize,
    databases: Arc<Databases>,
    space: Space,
    memory: Arc<MemoryPressure>,
    clock_offset_ms: i64,
    running: Option<Running>,
    pub is_paused: bool,
    /// See [`Intervention::GiveUp`].
    pub is_given_up: bool,
    /// What an operator has asked for in this step.
    pub interventions: Vec<Intervention>,
    /// The spans of time in which it has dropped dead letters as refused: one step each, or a boot.
    pub drops: Vec<(u64, u64)>,
}

impl Node {
    pub fn new(number: usize, disk_size: DiskSize) -> Self {
        let mut node = Node { number, disk_size, ..Node::default() };
        node.replace_disk();
        node
    }

    pub fn status(&self) -> Status {
        match &self.running {
            None => Status::Down,
            Some(_) if self.is_paused => Status::Paused,
            Some(running) if running.is_stopping => Status::Stopping,
            Some(_) if self.listeners().is_some_and(|listeners| !listeners.are_open()) => Status::Drained,
            Some(running) if running.control.broker.get().is_some() => Status::Ready,
            Some(_) => Status::Booting,
        }
    }

    /// The broker of a node that has booted, and where its tasks run.
    pub fn broker(&self) -> Option<(Arc<Broker>, Handle)> {
        let running = self.running.as_ref()?;
        Some((running.control.broker.get()?.upgrade()?, running.process.handle().clone()))
    }

    pub fn listeners(&self) -> Option<Arc<listeners::Listeners>> {
        self.running.as_ref()?.control.listeners.get()?.upgrade()
    }

    pub fn start(&mut self, seed: u64, plan: &Plan, network: &Network) {
        let mut process = Process::new(HOSTS[self.number], seed, self.clock_offset_ms);
        process.wakes_before_clock = plan.wakes_before_clock();
        if let Some(bytes) = plan.segment_bytes {
            config::shrink_stores(&process.host, bytes);
        }
        if plan.small_bounds {
            crate::bounds::shrink(&process.host, plan);
        }
        network.attach(&process.host, HOSTS[self.number], ip(self.number));
        process.host.attach(Arc::clone(&self.disk));
        process.host.attach(Arc::clone(&self.databases));
        process.host.attach(Arc::clone(&self.memory));
        let created =
            process.run(async { warren_files::create_dir_all(DATA).and_then(|()| warren_files::sync_dir("/")) });
        created.expect("a directory needs no space");
        let config = config::config(self.number, plan);
        let control = Arc::new(Control {
            is_given_up: self.is_given_up,
            follows_maintenance: plan.is_planned,
            ..Control::default()
        });
        let server = process.handle().spawn(server::serve(config, plan.mqtt_queue_type, Arc::clone(&control)));
        self.running = Some(Running {
            process,
            network: network.clone(),
            server,
            control,
            is_stopping: false,
            refused: 0,
            looked_at: now(),
        });
    }

    pub fn step(&mut self, ms: u64, network: &Network) {
        let Some(Running { process, server, .. }) = self.running.as_ref().filter(|_| !self.is_paused) else { return };
        process.run(process.step(ms));
        let exit = EXIT.take();
        if exit == Some(EXIT_WRITE_FAILED) && self.space == Space::Full {
            note!("{} has exited on its full disk", HOSTS[self.number]);
            // Its other tasks ran to the end of the step. What they sent must not arrive.
            (0..HOSTS.len()).map(ip).chain([CLIENTS_IP]).for_each(|other| network.reset(ip(self.number), other));
            self.kill(Unsynced::Kept);
        } else if exit == Some(EXIT_NEEDS_OPERATOR) && self.is_given_up {
            note!("{} has exited, since its cluster has gone on without it", HOSTS[self.number]);
            self.kill(Unsynced::Kept);
        } else if let Some(status) = exit {
            violation!("{} exited with status {status}", HOSTS[self.number]);
        } else if server.is_finished() {
            self.kill(Unsynced::Kept);
        }
        self.note_drops();
    }

    fn note_drops(&mut self) {
        let Some(((broker, _), running)) = self.broker().zip(self.running.as_mut()) else { return };
        let counts = broker.dead_letters().drops().counts();
        let refused: u64 = counts.filter(|(cause, _)| *cause == "refused").map(|(_, count)| count).sum();
        if refused > running.refused {
            self.drops.push((running.looked_at, now()));
        }
        running.refused = refused;
        running.looked_at = now();
    }

    /// Asks for an orderly stop, as SIGTERM does.
    pub fn stop(&mut self) {
        if let Some(running) = &mut self.running {
            running.is_stopping = true;
            running.control.stop.notify_one();
        }
    }

    pub fn kill(&mut self, unsynced: Unsynced) {
        let Some(Running { process, network, .. }) = self.running.take() else { return };

        // A destructor can run a Raft round in place and send its entries, which no killed process does.
        network.detach(ip(self.number));
        {
            let _in_runtime = process.handle().enter();
            let _entered = process.host.enter();
            match unsynced {
                Unsynced::Kept => self.disk.close_files(),
                Unsynced::Lost => self.disk.crash(),
                Unsynced::Torn => self.disk.crash_torn(),
            }
        }
        process.kill();
        self.is_paused = false;
    }

    /// Kills the node, and gives it an empty disk.
    pub fn replace_disk(&mut self) {
        self.kill(Unsynced::Lost);
        (self.disk, self.databases, self.space) = Default::default();
        self.disk.set_limit(Some(self.disk_size.0));
    }

    pub fn step_clock(&mut self, by_ms: i64) {
        self.clock_offset_ms += by_ms;
        if let Some(running) = &self.running {
            running.process.host.step_wall_clock(by_ms);
        }
    }

    /// Puts the wall clock so far ahead of virtual time.
    pub fn set_clock(&mut self, offset_ms: i64) {
        self.step_clock(offset_ms - self.clock_offset_ms);
    }

    pub fn fill_memory(&self, is_full: bool) {
        self.memory.0.store(is_full, Ordering::Relaxed);
    }

    pub fn set_space(&mut self, space: Space) {
        if std::mem::replace(&mut self.space, space) == space {
            return;
        }
        let other_program = Path::new(OTHER_PROGRAM);
        self.disk.charge(other_program, 0);
        let left = match space {
            Space::Plenty => return,
            Space::Low => self.disk_size.alarm_limit() / 4 * 3,
            Space::Full => LAST_BYTES,
        };
        self.disk.charge(other_program, self.disk.free_space().saturating_sub(left));
    }

    /// False while the node is down, since its disk then holds nobody up.
    pub fn has_filled_disk(&self) -> bool {
        self.running.is_some() && self.disk_size.is_filled(|| self.disk.free_space())
    }

    pub fn set_disk_latency(&self, ms: u64) {
        self.disk.set_latency(Duration::from_millis(ms));
    }

    pub fn write_back(&self) {
        self.disk.write_back();
    }

    /// Calls `each` with every file of the unreplicated queues, and with how many of its first bytes are synced.
    pub fn inspect_classic_store(&self, each: impl FnMut(&[u8], usize)) {
        self.disk.inspect(&Path::new(DATA).join("classic"), each);
    }

    /// Damages the entries of a queue's log that `select` chooses by index. Returns how many are damaged then.
    pub fn damage_log(&self, group: GroupId, select: impl Fn(u64) -> bool) -> usize {
        self.databases.damage(&Path::new(DATA).join("queues"), group, select)
    }

    /// Damages the shared bodies of the queues' logs that `select` chooses. Returns how many are damaged then.
    pub fn damage_bodies(&self, select: impl Fn(BodyKey) -> bool) -> usize {
        self.databases.damage_bodies(&Path::new(DATA).join("queues"), select)
    }

    /// The logs of the replicated queues.
    pub fn log_usage(&self) -> Usage {
        self.databases.usage(&Path::new(DATA).join("queues"))
    }
}
