//! Real `warren` processes and real clients, for tests that need a cluster.
//!
//! [`Cluster`] starts nodes on loopback ports, each with its own configuration and data directory, and gives them back
//! as [`Node`]s that a test kills, stops, wipes and restarts by their process id. [`Program`] runs the client programs
//! in `clients/` (pika and amqplib) against a cluster and reads their one-line verdict. [`amqp`] is the little that the
//! tests written in Rust need on top of lapin. A test that breaks nothing borrows its nodes with [`Cluster::shared`].
//!
//! With [`Setup::faulty_disks`] a node's disk fails when a test says so; with [`Setup::own_disks`] it is a file system
//! of its own, which can be frozen and filled up. That needs root and loop devices.
//!
//! The `warren` binary is `$WARREN_BIN`, else the one beside the test's own profile directory. When a test fails, the
//! cluster's directory with its logs stays, and its path is printed.

pub mod amqp;
mod cluster;
mod disk;
mod host;
pub mod keeper;
mod load;
mod netns;
mod node;
mod ports;
pub mod process;
mod program;
mod pytest;
mod shared;
pub mod table_files;

pub use cluster::{Cluster, Setup, tested_binary, warren_binary};
pub use disk::{DiskFault, compile_preload};
pub use host::Host;
pub use load::Load;
pub use netns::{can_isolate, isolated};
pub use node::{Node, Stop};
pub use ports::PortBlock;
pub use program::{Program, Running, Verdict, clients_directory, node_modules_directory, python_binary};
pub use pytest::Pytest;
pub use shared::SharedCluster;

use std::time::{Duration, Instant};

// Rebuilds this for another clone: see `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

/// What runs a test's asynchronous clients.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Runtime::new().expect("a runtime can be started")
}

/// Tries until it gets a value, or panics saying what it waited for.
pub fn wait_for<T>(what: &str, limit: Duration, mut attempt: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        let waited = began.elapsed();
        assert!(waited < limit, "waited {limit:?} in vain for {what}");
        // Most attempts start a command, so a long wait must leave the processor to other tests.
        std::thread::sleep((waited / 10).clamp(Duration::from_millis(50), Duration::from_millis(400)));
    }
}

/// `full` under `$WARREN_TEST_FULL_SIZE`, which `make test-full` sets, and otherwise `usual`.
pub fn scaled<T>(usual: T, full: T) -> T {
    if std::env::var_os("WARREN_TEST_FULL_SIZE").is_some() { full } else { usual }
}

/// How often the repeated fault scenarios repeat: `$WARREN_TEST_ROUNDS`, else a few, to keep an ordinary run short.
pub fn rounds(usual: usize) -> usize {
    std::env::var("WARREN_TEST_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(usual)
}
