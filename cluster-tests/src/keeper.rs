//! The process that owns the [shared clusters](crate::SharedCluster) of one run of tests, and ends with that run.
//!
//! A test sends the number of nodes as one byte, and gets a line of JSON. One more byte gives the cluster back.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, test_kill_process};
use serde_json::{Value, json};

use crate::{Cluster, Node};

pub(crate) const GIVEN_BACK: u8 = b'.';
/// The ignored test that calls [`run`]. The keeper is the tests' own program, so it needs no build of its own.
const ENTRY_POINT: &str = "harness::shared_clusters::keeper";
/// The variable with the id of the process that runs the tests.
const RUNNER: &str = "WARREN_TEST_RUNNER";
/// Idle nodes exchange heartbeats, which soon costs more than a new start.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

struct Kept {
    cluster: Cluster,
    /// What a test is told about it.
    description: Value,
    idle_since: Instant,
}

impl Kept {
    fn start(count: usize) -> Kept {
        let cluster = Cluster::start(count);
        let nodes: Value = cluster.iter().map(Node::attachment).collect();
        let description = json!({"nodes": nodes, "definitions": cluster[0].definitions()});
        Kept { cluster, description, idle_since: Instant::now() }
    }
}

/// Starts the keeper, with the listener as its standard input.
#[allow(clippy::zombie_processes, reason = "it outlives this process")]
pub(crate) fn spawn(listener: UnixListener, runner: u32) {
    Command::new(std::env::current_exe().expect("a test knows its executable"))
        .args(["--ignored", "--exact", ENTRY_POINT])
        .env(RUNNER, runner.to_string())
        .stdin(OwnedFd::from(listener))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        // A signal for this test, or Ctrl-C, must not end the keeper before it has ended its nodes.
        .process_group(0)
        .spawn()
        .expect("the keeper can be started");
}

/// Lends clusters until the runner has exited. Returns at once in a process that was not started as the keeper.
pub fn run() {
    let Some(runner) = std::env::var(RUNNER).ok().and_then(|pid| Pid::from_raw(pid.parse().ok()?)) else { return };
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned().expect("standard input is open"));
    listener.set_nonblocking(true).expect("standard input is a socket");

    let idle = &Mutex::new(Vec::<Kept>::new());
    thread::scope(|scope| {
        while test_kill_process(runner).is_ok() {
            match listener.accept() {
                Ok((lease, _)) => drop(scope.spawn(move || lend(lease, idle))),
                Err(_) => thread::sleep(POLL_INTERVAL),
            }
            idle.lock().expect("no holder panics").retain(|kept| kept.idle_since.elapsed() < IDLE_TIMEOUT);
        }
    });
}

fn lend(mut lease: UnixStream, idle: &Mutex<Vec<Kept>>) -> io::Result<()> {
    let mut byte = [0];
    lease.read_exact(&mut byte)?;
    let count = usize::from(byte[0]);

    let found = idle.lock().expect("no holder panics").extract_if(.., |kept| kept.cluster.len() == count).next();
    let mut kept = match found.map_or_else(|| std::panic::catch_unwind(|| Kept::start(count)), Ok) {
        Ok(kept) => kept,
        Err(panic) => return writeln!(lease, "{:?}", panic.downcast_ref::<String>()),
    };
    lease.write_all(format!("{}\n", kept.description).as_bytes())?;

    let is_given_back = lease.read_exact(&mut byte).is_ok() && byte == [GIVEN_BACK];
    if is_given_back && kept.cluster.iter_mut().all(|node| node.exited().is_none()) {
        kept.idle_since = Instant::now();
        idle.lock().expect("no holder panics").push(kept);
    } else {
        kept.cluster.keep_files();
    }
    Ok(())
}
