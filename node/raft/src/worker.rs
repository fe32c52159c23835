//! A thread that takes file operations off the log writer.

use std::io;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender};

/// Jobs that may wait for a worker. Beyond that the caller waits, so a slow disk slows the writer down.
const QUEUE: usize = 16;

type Request<Job> = (Job, Sender<io::Result<()>>);

/// Runs jobs in order. Dropping it waits for those that were submitted.
pub struct Worker<Job> {
    /// `None` only while it is dropped.
    running: Option<(Sender<Request<Job>>, JoinHandle<()>)>,
}

/// The outcome of a submitted job, which runs whether or not anyone waits for it.
pub struct Completion(Receiver<io::Result<()>>);

impl<Job: Send + 'static> Worker<Job> {
    pub fn start(name: String, run: fn(Job) -> io::Result<()>) -> io::Result<Self> {
        let (requests, queue) = crossbeam_channel::bounded::<Request<Job>>(QUEUE);
        let thread = warren_env::blocking::thread(name, move || {
            for (job, reply) in queue {
                let _ = reply.send(run(job));
            }
        })?;
        Ok(Worker { running: Some((requests, thread)) })
    }

    pub fn submit(&self, job: Job) -> Completion {
        let (reply, outcome) = crossbeam_channel::bounded(1);
        if let Some((requests, _)) = &self.running {
            // If the thread has panicked, this drops `reply` and the completion fails.
            let _ = requests.send((job, reply));
        }
        Completion(outcome)
    }
}

impl<Job> Drop for Worker<Job> {
    fn drop(&mut self) {
        if let Some((requests, thread)) = self.running.take() {
            drop(requests);
            let _ = thread.join();
        }
    }
}

impl Completion {
    pub fn wait(self) -> io::Result<()> {
        self.0.recv().unwrap_or_else(|_| Err(io::Error::other("a thread of the log panicked")))
    }
}
