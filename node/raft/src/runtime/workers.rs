//! Starts and stops what drives the shards, the writer and the bulk worker.

use std::io;
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use warren_env::blocking::thread;

use super::bulk::BulkWorker;
use super::mailbox::{Inbox, MailSender, SharedCore};
use super::shard::{self, Mail};
use super::writer::{PendingWrite, Syncer, Writer};
use super::{HostConfig, watch};
use crate::log_store::StoreError;
use crate::machine::StateMachine;

/// The parts of a host that work in steps, before they are started.
pub(super) struct Workers<M: StateMachine> {
    pub shards: Vec<(Inbox<M>, SharedCore<M>)>,
    pub writer: Writer,
    pub to_write: UnboundedReceiver<PendingWrite>,
    pub bulk: BulkWorker<M>,
}

/// What drives them.
pub(super) enum Running {
    Threads(Mutex<Vec<JoinHandle<()>>>),
    #[cfg(feature = "simulation")]
    Task(super::simulation::Task),
}

impl<M: StateMachine> Workers<M> {
    pub fn start(self, config: &HostConfig) -> io::Result<Running> {
        #[cfg(feature = "simulation")]
        if warren_env::simulation::is_active() {
            return Ok(Running::Task(super::simulation::Task::spawn(self)));
        }

        let Workers { shards, writer, to_write, bulk } = self;
        let name = &config.name;
        let mut threads = Vec::new();
        for (number, (inbox, core)) in shards.into_iter().enumerate() {
            threads.push(thread(format!("{name}-shard-{number}"), move || shard::run(inbox, &core))?);
        }

        // The watch ends with the writer, whose thread holds the other end of this channel.
        let disk = writer.disk_side();
        let limit = config.stall_limit;
        let (writer_alive, watched) = crossbeam_channel::bounded(0);
        threads.push(thread(format!("{name}-watch"), move || {
            if watch::stalls(&[&disk.writing, &disk.syncing], limit, &watched) {
                (disk.fatal)(StoreError::Write(format!("disk stalled: a write has not completed after {limit:?}")));
            }
        })?);
        let syncer = Syncer::start(format!("{name}-syncer"))?;
        threads.push(thread(format!("{name}-writer"), move || {
            writer.run(to_write, syncer);
            drop(writer_alive);
        })?);
        threads.push(thread(format!("{name}-bulk"), move || bulk.run())?);
        Ok(Running::Threads(Mutex::new(threads)))
    }
}

impl Running {
    /// Stops the shards behind `mailboxes`. Returns when what they handed over is written and all workers are gone.
    pub fn stop<M: StateMachine>(&self, mailboxes: &[Box<dyn MailSender<M>>]) {
        match self {
            Running::Threads(threads) => {
                for mailbox in mailboxes {
                    // Blocks while the mailbox is full.
                    mailbox.send(Mail::Stop);
                }
                for thread in threads.lock().drain(..) {
                    if thread.join().is_err() {
                        tracing::error!("a thread of the raft host panicked");
                    }
                }
            }
            #[cfg(feature = "simulation")]
            Running::Task(task) => task.stop(),
        }
    }
}
