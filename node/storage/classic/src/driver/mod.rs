//! What runs the [`Writer`]: a thread of its own, or a task on a simulated host.

#[cfg(feature = "simulation")]
mod simulation;

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use parking_lot::Condvar;

use crate::error::{Result, StoreError};
use crate::store::Shared;
use crate::writer::Writer;

/// Tells the driver that the shared state has work for the writer.
#[derive(Default)]
pub(crate) struct Signal {
    thread: Condvar,
    #[cfg(feature = "simulation")]
    task: tokio::sync::Notify,
}

impl Signal {
    pub fn notify_one(&self) {
        self.thread.notify_one();
        #[cfg(feature = "simulation")]
        self.task.notify_one();
    }
}

pub(crate) enum Driver {
    /// The thread returns whether everything was written.
    Thread(JoinHandle<bool>),
    #[cfg(feature = "simulation")]
    Task(simulation::Task),
}

impl Driver {
    /// Runs a writer until the store is closed or a write fails.
    pub fn start(shared: Arc<Shared>, on_failure: impl FnOnce(StoreError) + Send + 'static) -> io::Result<Self> {
        let writer = Writer::new(Arc::clone(&shared));
        #[cfg(feature = "simulation")]
        if warren_env::simulation::is_active() {
            return Ok(Driver::Task(simulation::Task::spawn(shared, writer, Box::new(on_failure))));
        }
        warren_env::blocking::thread("classic-writer", move || run(&shared, writer).map_err(on_failure).is_ok())
            .map(Driver::Thread)
    }

    /// Waits for the writer of a store that is closing. Returns whether it wrote everything.
    pub fn finish(self) -> bool {
        match self {
            // A callback may hold the last reference to the store, and a thread cannot wait for itself.
            Driver::Thread(writer) => writer.thread().id() != thread::current().id() && writer.join().unwrap_or(false),
            #[cfg(feature = "simulation")]
            Driver::Task(task) => task.finish(),
        }
    }
}

fn run(shared: &Shared, mut writer: Writer) -> Result<()> {
    loop {
        let mut state = shared.state.lock();
        state.round_began = None;
        while let Some(deadline) = writer.idle_until(&state) {
            if shared.work.thread.wait_until(&mut state, deadline.into_std()).timed_out() {
                break;
            }
        }
        let round = writer.take_round(&mut state);
        // Do not time the closing round. It syncs all segments, and may take long on a healthy disk.
        state.round_began = (!state.closing).then(warren_env::time::Instant::now);
        drop(state);
        if writer.step(round)?.is_break() {
            return Ok(());
        }
    }
}
