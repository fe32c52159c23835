//! One scheduled run: it writes a backup, reads it again, and prunes the old ones.

use std::path::PathBuf;
use std::sync::{Arc, Weak};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use warren_broker::{Broker, clock};
use warren_management::Error as NodeError;

use super::prune::Retention;
use super::{Settings, operator};
use crate::create::create_for;
use crate::error::at;
use crate::format::manifest::{Scheduled, VERIFIED, Verdict};
use crate::{Address, Archive, CreateOptions, Error, Link, Progress, Reply, Request, Result, Store, stored};

pub struct Work {
    pub settings: Settings,
    pub destination: Address,
    pub schedule: Scheduled,
    pub last_clean: Option<PathBuf>,
    pub progress: Arc<Progress>,
}

pub struct Outcome {
    /// `Ok` only for a clean backup.
    pub backup: Result<()>,
    pub pruning: Result<()>,
}

/// The broker is held weakly, so that a thread that is stuck in its store does not keep a stopped node's files open.
struct OwnNode {
    broker: Weak<Broker>,
    runtime: Handle,
    data: PathBuf,
}

impl Link for OwnNode {
    fn call(&self, request: Request) -> Result<Reply, NodeError> {
        self.runtime.block_on(operator(self.broker.upgrade().ok_or(Error::Cancelled)?).serve(request))
    }

    fn spool_directory(&self) -> PathBuf {
        self.data.clone()
    }
}

impl Work {
    pub async fn run(self, broker: &Arc<Broker>) -> Outcome {
        let link =
            OwnNode { broker: Arc::downgrade(broker), runtime: Handle::current(), data: broker.config().data.clone() };
        let (done, outcome) = oneshot::channel();
        let outcome = match warren_env::blocking::thread("backup", move || drop(done.send(self.carry_out(&link)))) {
            Ok(_) => outcome.await.map_err(NodeError::internal),
            Err(error) => Err(NodeError::internal(error)),
        };
        outcome.map_err(Error::from).flatten().unwrap_or_else(|error| Outcome { backup: Err(error), pruning: Ok(()) })
    }

    /// Returns an error if pruning is not worth trying.
    fn carry_out(&self, link: &dyn Link) -> Result<Outcome> {
        let destination = self.destination.open(|| Ok(self.settings.s3.clone()))?;
        // A missing directory is not created, since it is probably a volume that was not mounted.
        if let Some(directory) = destination.directory() {
            std::fs::read_dir(directory).map_err(at(directory))?;
        }

        let store = destination.folder(&self.schedule.name);
        let backup = match self.back_up(link, &store) {
            Err(error) if error.is_store_unreachable() || self.progress.check_cancelled().is_err() => {
                return Err(error);
            }
            backup => backup,
        };

        let retention = Retention {
            cluster: &self.schedule.cluster,
            keep: self.settings.keep,
            last_clean: if backup.is_ok() { Some(store.address()) } else { self.last_clean.clone() },
            now_ms: clock::median_wall_ms(),
        };
        Ok(Outcome { backup, pruning: retention.prune(&*destination, &self.progress) })
    }

    fn back_up(&self, link: &dyn Link, store: &Arc<dyn Store>) -> Result<()> {
        let rate = self.settings.rate;
        let options = CreateOptions { skip_unavailable: true, rate, format: None };
        create_for(Some(self.schedule.clone()), link, &**store, &options, &self.progress)
            .inspect_err(|_| super::prune::remove_empty(&**store))?;
        // Take the warnings now, since the verification repeats them.
        let status = self.progress.status();
        let count = status.warnings.len() + status.more_warnings;
        for notice in &status.notices {
            tracing::info!(address = %store.address().display(), notice, "backup notice");
        }

        let archive = Archive::open(Arc::clone(store))?;
        archive.verify_queues(&archive.manifest.queues, rate, &self.progress)?;
        store.put(VERIFIED, &stored::to_json(&Verdict { warnings: count })?)?;
        status.warnings.into_iter().next().map_or(Ok(()), |first| Err(Error::Warnings { first, count }))
    }
}
