//! The threads that serve peers. Each has a runtime of its own, and a connection stays on the thread that opened it.
//!
//! A work-stealing runtime wakes a second thread for most events, which would be most of an idle node's cost. On a busy
//! node it would also put clients before heartbeats. The first thread sends heartbeats and dials the control lanes, and
//! the other lanes are spread over the rest.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use warren_proto::ids::NodeId;

use super::lane::Lane;

/// The most threads. In a cluster of five, that is one for each append and queue lane in either direction.
const MAX_THREADS: usize = 16;

pub(crate) struct Threads {
    runtimes: Vec<Handle>,
    next: AtomicUsize,
    end: CancellationToken,
}

impl Threads {
    /// Starts one thread for every two cores. A simulated host uses the current runtime instead.
    pub(crate) fn start() -> io::Result<Self> {
        let end = CancellationToken::new();
        #[cfg(feature = "simulation")]
        if warren_env::simulation::is_active() {
            return Ok(Threads { runtimes: vec![Handle::current()], next: AtomicUsize::new(0), end });
        }

        let count = (warren_env::blocking::cores() / 2).clamp(1, MAX_THREADS);
        let mut runtimes = Vec::new();
        for number in 0..count {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            runtimes.push(runtime.handle().clone());
            let ended = end.clone();
            warren_env::blocking::thread(format!("peer-{number}"), move || runtime.block_on(ended.cancelled()))?;
        }
        Ok(Threads { runtimes, next: AtomicUsize::new(0), end })
    }

    /// The runtime that sends heartbeats, dials the control lanes and accepts connections.
    pub(crate) fn first(&self) -> &Handle {
        &self.runtimes[0]
    }

    pub(crate) fn all(&self) -> &[Handle] {
        &self.runtimes
    }

    /// The runtime that dials and drives this lane to `node`.
    pub(crate) fn of(&self, node: NodeId, lane: Lane) -> &Handle {
        let others = self.runtimes.len() - 1;
        if lane == Lane::Control || others == 0 {
            return self.first();
        }
        &self.runtimes[1 + (node.0 as usize).wrapping_add(lane.number()) % others]
    }

    /// The index of the runtime that gets the next accepted connection, in round-robin order.
    pub(crate) fn next(&self) -> usize {
        self.next.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()
    }

    /// Ends the threads and whatever still runs on them. On a simulated host that is left to the end of its runtime.
    pub(crate) fn end(&self) {
        self.end.cancel();
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.end();
    }
}
