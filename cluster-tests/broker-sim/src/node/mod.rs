//! A machine of the cluster: its disk and clock, which last, and the broker's process, which comes and goes.

mod config;
mod server;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use warren_broker::Broker;
use warren_files::simulation::Disk;
use warren_net::tcp::simulation::Network;
use warren_raft::storage::simulation::Databases;

use crate::faults::Fault;
use crate::plan::Plan;
use crate::process::Process;
use crate::trace::{EXIT, violation};
use crate::workloads::Workload;
use config::{DISK_FREE_LIMIT, MemoryPressure};
use server::Control;

pub const HOSTS: [&str; 5] = ["n0", "n1", "n2", "n3", "n4"];
pub const AMQP_PORT: u16 = 5672;
pub const MQTT_PORT: u16 = 1883;
pub const STOMP_PORT: u16 = 61613;
const PEER_PORT: u16 = 25672;
const DATA: &str = "/data";
/// A disk that may fill up is this small, so that its node checks it every two seconds.
const SMALL_DISK: u64 = 1 << 30;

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
    Stopping,
}

/// What becomes of writes that were not synced when a process ends.
#[derive(Debug, Clone, Copy)]
pub enum Unsynced {
    Kept,
    Lost,
    Torn,
}

struct Running {
    process: Process,
    server: JoinHandle<()>,
    control: Arc<Control>,
    is_stopping: bool,
}

#[derive(Default)]
pub struct Node {
    number: usize,
    disk: Arc<Disk>,
    databases: Arc<Databases>,
    memory: Arc<MemoryPressure>,
    clock_offset_ms: i64,
    running: Option<Running>,
    pub is_paused: bool,
}

impl Node {
    pub fn new(number: usize, plan: &Plan) -> Self {
        let node = Node { number, ..Node::default() };
        if plan.faults.contains(&Fault::DiskAlarm) {
            node.fill_disk(false);
        }
        node
    }

    pub fn status(&self) -> Status {
        match &self.running {
            None => Status::Down,
            Some(_) if self.is_paused => Status::Paused,
            Some(running) if running.is_stopping => Status::Stopping,
            Some(running) if running.control.broker.get().is_some() => Status::Ready,
            Some(_) => Status::Booting,
        }
    }

    /// The broker of a node that has booted, and where its tasks run.
    pub fn broker(&self) -> Option<(Arc<Broker>, Handle)> {
        let running = self.running.as_ref()?;
        Some((running.control.broker.get()?.upgrade()?, running.process.handle().clone()))
    }

    pub fn start(&mut self, seed: u64, plan: &Plan, network: &Network) {
        let mut process = Process::new(HOSTS[self.number], seed, self.clock_offset_ms);
        // A delay must count from the time at which its message is read.
        process.wakes_before_clock = !plan.workloads.contains(&Workload::Delays);
        network.attach(&process.host, HOSTS[self.number], ip(self.number));
        process.host.attach(Arc::clone(&self.disk));
        process.host.attach(Arc::clone(&self.databases));
        process.host.attach(Arc::clone(&self.memory));
        let created =
            process.run(async { warren_files::create_dir_all(DATA).and_then(|()| warren_files::sync_dir("/")) });
        created.expect("a directory needs no space");
        let (config, control) = (config::config(self.number, plan), Arc::<Control>::default());
        let server = process.handle().spawn(server::serve(config, plan.mqtt_queue_type, Arc::clone(&control)));
        self.running = Some(Running { process, server, control, is_stopping: false });
    }

    pub fn step(&mut self, ms: u64) {
        let Some(Running { process, server, .. }) = self.running.as_ref().filter(|_| !self.is_paused) else { return };
        process.run(process.step(ms));
        if let Some(status) = EXIT.take() {
            violation!("{} exited with status {status}", HOSTS[self.number]);
        } else if server.is_finished() {
            self.kill(Unsynced::Kept);
        }
    }

    /// Asks for an orderly stop, as SIGTERM does.
    pub fn stop(&mut self) {
        if let Some(running) = &mut self.running {
            running.is_stopping = true;
            running.control.stop.notify_one();
        }
    }

    pub fn kill(&mut self, unsynced: Unsynced) {
        let Some(Running { process, .. }) = self.running.take() else { return };
        {
            let (_in_runtime, _entered) = (process.handle().enter(), process.host.enter());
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
        (self.disk, self.databases) = Default::default();
    }

    pub fn step_clock(&mut self, by_ms: i64) {
        self.clock_offset_ms += by_ms;
        if let Some(running) = &self.running {
            running.process.host.step_wall_clock(by_ms);
        }
    }

    pub fn fill_memory(&self, is_full: bool) {
        self.memory.0.store(is_full, Ordering::Relaxed);
    }

    /// A full disk has less room than the alarm's limit, and enough for what is under way.
    pub fn fill_disk(&self, is_full: bool) {
        self.disk.set_limit(Some(if is_full { DISK_FREE_LIMIT - 1 } else { SMALL_DISK }));
    }
}
