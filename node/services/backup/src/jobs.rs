//! Runs the tools inside a node, for the HTTP API. Its backups are in the directory `backups` beside the node's data,
//! so a request can name no other path.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use warren_broker::access::UserAccount;
use warren_broker::alarms::Work;
use warren_management::{Code, Error as NodeError};

use crate::error::at;
use crate::protocol::Operation;
use crate::store::Directory;
use crate::{Archive, CreateOptions, Error, Link, Node, Progress, Reply, Request, RestoreOptions, Result};

/// Exports and imports that run at a time. Each has a thread and a page.
const MAX_TRANSFERS: usize = 8;
/// How many of the [`MAX_TRANSFERS`] are reserved for administrators.
const RESERVED_TRANSFERS: usize = 2;
/// The longest wait for one of the [`MAX_TRANSFERS`] places. The HTTP API times a request out after five minutes, and
/// an import must not begin after its client has received that error.
const TRANSFER_WAIT: Duration = Duration::from_secs(240);
/// Ended jobs that are remembered.
const MAX_JOBS: usize = 100;
const MAX_NAME: usize = 100;

/// What to do with a backup.
pub enum Action {
    /// Write it.
    Create(CreateOptions),
    /// Check it.
    Verify,
    /// Fill this cluster from it.
    Restore(RestoreOptions),
}

struct Job {
    name: String,
    action: &'static str,
    progress: Progress,
    outcome: Mutex<Option<Result<()>>>,
}

impl Job {
    fn is_running(&self) -> bool {
        self.outcome.lock().is_none()
    }

    fn view(&self) -> Value {
        let (state, error) = match &*self.outcome.lock() {
            None => ("running", None),
            Some(Ok(())) => ("done", None),
            Some(Err(error)) => ("failed", Some(error.to_string())),
        };
        let mut view = json!(self.progress.status());
        (view["action"], view["state"], view["error"]) = (json!(self.action), json!(state), json!(error));
        view
    }
}

struct Jobs {
    /// The latest job of each backup, oldest first.
    latest: Mutex<Vec<Arc<Job>>>,
    transfers: Arc<Semaphore>,
    /// A user who is not an administrator needs one of these permits as well as one of `transfers`.
    ordinary_transfers: Arc<Semaphore>,
}

impl Default for Jobs {
    fn default() -> Self {
        Jobs {
            latest: Mutex::default(),
            transfers: Arc::new(Semaphore::new(MAX_TRANSFERS)),
            ordinary_transfers: Arc::new(Semaphore::new(MAX_TRANSFERS - RESERVED_TRANSFERS)),
        }
    }
}

/// The [`Link`] of a tool that runs on a thread inside the node.
struct Local {
    node: Node,
    runtime: Handle,
    /// The directory that the tool writes to, if it creates a backup on the node's own disk.
    fills: Option<PathBuf>,
    account: Option<UserAccount>,
}

impl Local {
    fn new(node: Node, fills: Option<PathBuf>) -> Self {
        let account = node.actor.account(node.broker.metadata());
        Local { node, runtime: Handle::current(), fills, account }
    }
}

impl Link for Local {
    fn call(&self, request: Request) -> Result<Reply, NodeError> {
        // A tool whose user is revoked still frees its scans and leases, and logs its end.
        if !matches!(
            request.operation,
            Operation::Close(_)
                | Operation::Log { .. }
                | Operation::Hold { ttl_ms: 0, .. }
                | Operation::Lease { ttl_ms: 0, .. }
        ) {
            if self.node.actor.expires_at().is_some_and(|at| at <= warren_env::time::wall_ms()) {
                return Err(NodeError::new(Code::AccessRefused, "the user's token has expired"));
            }
            let checked = self.account.iter().try_for_each(|account| account.check(self.node.broker.metadata()));
            checked.map_err(|revoked| NodeError::new(Code::AccessRefused, revoked.to_string()))?;
        }

        let reply = self.runtime.block_on(self.node.clone().serve(request))?;
        match &self.fills {
            Some(path) if !reply.page.is_empty() && self.node.broker.alarms().pressure(Work::Disk).is_some() => {
                Err(Error::DiskFull { path: path.clone() }.into())
            }
            _ => Ok(reply),
        }
    }
}

impl Node {
    /// Waits for a place, and starts an export, import or salvage on a thread of its own.
    pub async fn transfer(
        self,
        work: impl FnOnce(&dyn Link) -> Result<()> + Send + 'static,
    ) -> Result<impl Future<Output = Result<()>> + Send + 'static> {
        let jobs = self.broker.service::<Jobs>();
        let ordinary = self.actor.require_administrator().is_err().then(|| Arc::clone(&jobs.ordinary_transfers));
        let transfers = Arc::clone(&jobs.transfers);
        let places = async {
            let ordinary = match ordinary {
                Some(ordinary) => Some(ordinary.acquire_owned().await),
                None => None,
            };
            (ordinary, transfers.acquire_owned().await)
        };
        let places = tokio::time::timeout(TRANSFER_WAIT, places).await.map_err(|_| Error::Busy)?;

        let link = Local::new(self, None);
        let (done, outcome) = oneshot::channel();
        let run = move || {
            let outcome = work(&link);
            drop(places);
            let _ = done.send(outcome);
        };
        warren_env::blocking::thread("messages", run).map_err(NodeError::internal)?;
        Ok(async { outcome.await.map_err(NodeError::internal)? })
    }

    /// Starts a job. A node runs one at a time.
    pub fn start_job(self, name: &str, action: Action) -> Result<()> {
        let path = self.backup_path(name)?;
        let jobs = self.broker.service::<Jobs>();
        let (word, fills) = match (&action, path.exists()) {
            (Action::Create(_), true) => return Err(Error::NotEmpty { path }),
            (Action::Create(options), false) => {
                options.check()?;
                ("create", Some(path.clone()))
            }
            (_, false) => return Err(Error::NoSuchBackup(name.to_owned())),
            (Action::Verify, true) => ("verify", None),
            (Action::Restore(_), true) => ("restore", None),
        };
        let mut latest = jobs.latest.lock();
        if latest.iter().any(|job| job.is_running()) {
            return Err(Error::Busy);
        }
        let job = Arc::new(Job {
            name: name.to_owned(),
            action: word,
            progress: Progress::default(),
            outcome: Mutex::default(),
        });
        let running = Arc::clone(&job);
        let link = Local::new(self, fills);
        let run = move || {
            let link: &dyn Link = &link;
            let progress = &running.progress;
            let outcome = match &action {
                Action::Create(options) => crate::create(link, &*Directory::at(&path), options, progress)
                    .inspect_err(|_| drop(std::fs::remove_dir(&path))),
                Action::Verify => link.logged(word, &path.display(), progress, &mut || {
                    Archive::open(Directory::at(&path))?.verify(progress)
                }),
                Action::Restore(options) => crate::restore(link, &Directory::at(&path), options, progress),
            };
            *running.outcome.lock() = Some(outcome);
        };
        warren_env::blocking::thread("backup", run).map_err(NodeError::internal)?;
        latest.retain(|job| job.name != name);
        if latest.len() == MAX_JOBS {
            latest.remove(0);
        }
        latest.push(job);
        Ok(())
    }

    /// Stops a backup's job after its current page.
    pub fn cancel_job(&self, name: &str) -> Result<()> {
        self.backup_path(name)?;
        self.job(name).map(|job| job.progress.cancel()).ok_or_else(|| Error::NoSuchBackup(name.to_owned()))
    }

    /// This node's backups, by name. Blocks.
    pub fn backups(&self) -> Vec<Value> {
        let stored = std::fs::read_dir(self.backups_directory()).into_iter().flatten().flatten();
        let mut names: Vec<String> = stored.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.extend(self.broker.service::<Jobs>().latest.lock().iter().map(|job| job.name.clone()));
        names.sort();
        names.dedup();
        names.iter().filter_map(|name| self.backup(name).ok()).collect()
    }

    /// One backup with its latest job. Blocks.
    pub fn backup(&self, name: &str) -> Result<Value> {
        // Read the job before the manifest, so that a finished job is never shown with an incomplete backup.
        let path = self.backup_path(name)?;
        let job = self.job(name).map(|job| job.view());
        if job.is_none() && !path.is_dir() {
            return Err(Error::NoSuchBackup(name.to_owned()));
        }
        let manifest = Archive::open(Directory::at(&path)).ok().map(|archive| archive.manifest);
        let queues = || manifest.iter().flat_map(|manifest| &manifest.queues);
        Ok(json!({
            "name": name,
            "node": self.broker.name(),
            "path": path.display().to_string(),
            "complete": manifest.is_some(),
            "created": manifest.as_ref().map(|manifest| &manifest.started),
            "queues": queues().count(),
            "messages": queues().map(|queue| queue.messages).fold(0, u64::saturating_add),
            "bytes": queues().map(|queue| queue.file.bytes).fold(0, u64::saturating_add),
            "job": job,
        }))
    }

    /// Deletes a backup that no job uses. Blocks.
    pub fn delete_backup(&self, name: &str) -> Result<()> {
        if self.backup(name)?["job"]["state"] == "running" {
            return Err(Error::Busy);
        }
        self.broker.service::<Jobs>().latest.lock().retain(|job| job.name != name || job.is_running());
        let path = self.backup_path(name)?;
        if path.exists() {
            std::fs::remove_dir_all(&path).map_err(at(&path))?;
            tracing::info!(actor = %self.actor, path = %path.display(), "deleted backup");
        }
        Ok(())
    }

    fn job(&self, name: &str) -> Option<Arc<Job>> {
        self.broker.service::<Jobs>().latest.lock().iter().find(|job| job.name == name).cloned()
    }

    fn backups_directory(&self) -> PathBuf {
        self.broker.config().data.join("backups")
    }

    /// The directory of a backup. Every operation on a backup calls this, so it also checks the caller's rights and the
    /// name.
    fn backup_path(&self, name: &str) -> Result<PathBuf> {
        self.actor.require_administrator().map_err(NodeError::from)?;
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let is_valid = is_plain && !name.starts_with('.') && (1..=MAX_NAME).contains(&name.len());
        if is_valid { Ok(self.backups_directory().join(name)) } else { Err(Error::InvalidName) }
    }
}
