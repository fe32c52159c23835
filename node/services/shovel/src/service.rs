//! Keeps a node's workers in line with the jobs that are placed on it.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinHandle};
use warren_broker::access::Principal;
use warren_broker::extension::{Extension, FailedShovelOrLink, SHOVEL, UPSTREAM};
use warren_broker::plugins::Plugin;
use warren_broker::{Broker, Tasks};
use warren_client::{Tls, Uri};
use warren_management::{Code, Error};
use warren_metastore::records::{Parameter, Policy, Standby, StandbyDrill};
use warren_proto::ids::Reference;

use crate::Settings;
use crate::author::Author;
use crate::claimant::{Claimant, Grant};
use crate::end::Protocol;
use crate::federation::moving::signals::{Signals, announce_polls};
use crate::federation::moving::tally::Tallies;
use crate::federation::moving::used::{self, UsedLinks};
use crate::federation::{Upstream, check_set};
use crate::job::{self, Job, JobId, Jobs, Key, Kind};
use crate::lease::Lease;
use crate::placement::LeaseRequest;
use crate::shovel::{Shovel, Side};
use crate::status::{Report, Status};
use crate::worker::{Stop, Worker};

/// The reason in the status of a link to another broker, on a node that runs none.
pub const REMOTE_LINKS_OFF: &str = "shovel.remote_links is false";

/// Interval between rounds of claiming, starting and stopping.
const ROUND: Duration = Duration::from_millis(300);

struct Handle {
    job: Arc<Job>,
    report: Arc<Report>,
    signals: Arc<Signals>,
    lease: Option<Arc<Lease>>,
    /// `None` once the worker is stopping.
    stop: Option<oneshot::Sender<Stop>>,
    task: JoinHandle<()>,
}

impl Handle {
    async fn finish(mut self) {
        self.stop(Stop::Restart);
        let _ = self.task.await;
    }

    fn stop(&mut self, why: Stop) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(why);
        }
    }
}

/// The shovels and federation links of one node.
pub struct Service {
    broker: Arc<Broker>,
    settings: Arc<Settings>,
    /// The jobs, and the metadata revision that they were derived from.
    jobs: Mutex<(Option<Reference>, Arc<Jobs>)>,
    workers: Mutex<BTreeMap<JobId, Handle>>,
    pub(crate) claimant: Claimant,
    supervisor: Tasks,
}

impl Service {
    /// Registers with the broker and starts the workers.
    pub fn start(broker: &Arc<Broker>, settings: Settings) -> Arc<Service> {
        if let Err(error) = broker.service::<Tallies>().load(&broker.config().data) {
            tracing::warn!(%error, "failed to load the counts of cutover links");
        }
        if let Err(error) = broker.service::<UsedLinks>().load(&broker.config().data) {
            tracing::warn!(%error, "failed to load the used cutover links");
        }

        let service = Arc::new(Service {
            broker: Arc::clone(broker),
            settings: Arc::new(settings),
            jobs: Mutex::default(),
            workers: Mutex::default(),
            claimant: Claimant::new(Arc::clone(broker)),
            supervisor: Tasks::default(),
        });
        broker.parameters().set_extension(Arc::<Service>::downgrade(&service));
        service.supervisor.spawn("shovels", Arc::clone(&service), Service::supervise);
        service
    }

    /// The broker's service. Fails while the node boots.
    pub fn of(broker: &Broker) -> Result<Arc<Service>, Error> {
        let service = broker
            .parameters()
            .extension()
            .and_then(|extension| (extension as Arc<dyn Any + Send + Sync>).downcast().ok());
        service.ok_or_else(|| Error::new(Code::Unavailable, "shovels and federation have not started yet"))
    }

    /// Stops all workers, which first await their outstanding confirms.
    #[warren_env::boxed]
    pub async fn stop(&self) {
        self.supervisor.shutdown().await;
        let mut workers = std::mem::take(&mut *self.workers.lock());
        let leased = workers.values().any(|worker| worker.lease.is_some());
        let lease = workers.values().filter_map(|worker| worker.lease.clone()).find(|lease| lease.is_valid());
        let held = workers.iter().filter(|(_, worker)| worker.lease.as_deref().is_some_and(Lease::is_valid));
        let held: Vec<_> = held.map(|(id, worker)| (*id, worker.task.abort_handle())).collect();
        let kinds = [Kind::Dynamic, Kind::Static, Kind::Exchange, Kind::Queue].map(|kind| {
            let of_kind = workers.extract_if(.., |_, worker| worker.job.key.kind == kind);
            self.settings.shutdown(kind).run(of_kind.map(|(_, worker)| worker.finish()).collect())
        });
        let mut stopping = futures_util::future::join_all(kinds);
        tokio::select! {
            _ = &mut stopping => {}
            () = self.keep_lease(lease, &held) => drop(stopping.await),
        }
        if leased {
            self.claimant.release().await;
        }
        if self.jobs().values().any(|job| job.is_of_cutover()) {
            self.save_tallies().await;
        }
    }

    async fn save_tallies(&self) {
        let tallies = self.broker.service::<Tallies>();
        let directory = self.broker.config().data.clone();
        if let Ok(Err(error)) = warren_env::blocking::spawn(move || tallies.save(&directory)).await {
            tracing::warn!(%error, "failed to save the counts of cutover links");
        }
    }

    /// Renews the lease for workers that await their batch, and frees the jobs of those that have stopped. Ends if one
    /// is lost.
    async fn keep_lease(&self, lease: Option<Arc<Lease>>, workers: &[(JobId, AbortHandle)]) {
        let Some(lease) = lease else { return };
        tokio::time::sleep(ROUND).await;
        while lease.is_valid() {
            let jobs: HashSet<JobId> =
                workers.iter().filter(|(_, task)| !task.is_finished()).map(|(id, _)| *id).collect();
            let claim = LeaseRequest { wants: jobs.clone(), ..LeaseRequest::default() };
            let grant = Grant { jobs: jobs.clone(), lease: Arc::clone(&lease) };
            if self.claimant.renew(Some(grant), claim).await.is_none_or(|grant| grant.jobs != jobs) {
                return;
            }
            tokio::time::sleep(ROUND).await;
        }
    }

    pub(crate) fn page(&self, from: JobId, limit: usize) -> Vec<Status> {
        let workers = self.workers.lock();
        let listed = workers.range(from..).filter(|(_, worker)| worker.job.removed.is_none());
        listed.take(limit).map(|(_, worker)| worker.report.get()).collect()
    }

    pub(crate) fn has_static(&self, name: &str) -> bool {
        self.settings.statics.contains_key(name)
    }

    /// Returns whether the job runs here.
    pub(crate) fn restart(&self, job: JobId) -> bool {
        self.workers.lock().get_mut(&job).map(|worker| worker.stop(Stop::Restart)).is_some()
    }

    /// Tells these links that clients poll their queues.
    pub(crate) fn note_polls(&self, links: &[JobId]) {
        let workers = self.workers.lock();
        links.iter().filter_map(|id| workers.get(id)).for_each(|worker| worker.signals.note_poll());
    }

    pub(crate) fn jobs(&self) -> Arc<Jobs> {
        let (revision, jobs) = &mut *self.jobs.lock();
        let view = self.broker.metadata().projections().load();
        if revision.replace(view.applied()) != Some(view.applied()) {
            match job::all(&view, self.broker.parameters().uri_cipher(), &self.settings) {
                Ok(all) => *jobs = Arc::new(all),
                Err(error) => tracing::error!(%error, "failed to read shovel and federation parameters"),
            }
            self.broker.service::<Tallies>().prune(jobs, |link| {
                !matches!(Parameter::get(view.tree(), &link.vhost, UPSTREAM, &link.upstream), Ok(None))
            });
        }
        Arc::clone(jobs)
    }

    /// Why this node would not run a job.
    pub(crate) fn obstacle(&self, job: &Job) -> Option<&'static str> {
        let plugin = if job.key.kind.is_shovel() { Plugin::Shovel } else { Plugin::Federation };
        if !self.broker.plugins().is_enabled(plugin) {
            Some("its plugin is disabled")
        } else if self.is_off_for_drill(job) {
            // Check for a drill before checking for a standby. Ending a drill makes the cluster a standby, so the other
            // order could miss both.
            Some("this cluster was promoted for a drill")
        } else if self.is_on_standby(job) {
            Some("this cluster is a warm standby")
        } else if !self.settings.remote_links && self.is_remote_link(job) {
            Some(REMOTE_LINKS_OFF)
        } else if job.key.kind.is_shovel() {
            (!self.settings.shovels).then_some("shovel.enabled is false")
        } else {
            (!self.settings.federation).then_some("federation.enabled is false")
        }
    }

    /// The definition of a job that is a shovel, if it is valid.
    pub(crate) fn shovel_of(&self, job: &Job) -> Option<Shovel> {
        match job.key.kind {
            Kind::Static => self.settings.statics.get(&job.key.name)?.parse().ok(),
            Kind::Dynamic => Shovel::parse(&job.definition).ok(),
            Kind::Exchange | Kind::Queue => None,
        }
    }

    /// A static shovel belongs to no virtual host, so it waits only if the whole cluster is a standby.
    fn is_on_standby(&self, job: &Job) -> bool {
        let metadata = self.broker.metadata();
        if job.key.kind == Kind::Static {
            return Standby::active(&metadata.tree()).is_some_and(|standby| standby.all_vhosts);
        }
        metadata.is_standby_vhost(&job.key.vhost)
    }

    fn is_off_for_drill(&self, job: &Job) -> bool {
        match StandbyDrill::get(&self.broker.metadata().tree()) {
            Ok(drill) => drill.is_some_and(|drill| self.reaches_original(job, &drill.vhosts)),
            Err(_) => true,
        }
    }

    /// Whether a copy of these virtual hosts could reach the original's messages through a job. A static shovel always
    /// counts, since both sites tend to have the same configuration.
    fn reaches_original(&self, job: &Job, vhosts: &[String]) -> bool {
        job.key.kind == Kind::Static || vhosts.contains(&job.key.vhost) && self.is_remote_link(job)
    }

    /// Whether a job connects to another broker. One whose definition is invalid counts as if it did.
    fn is_remote_link(&self, job: &Job) -> bool {
        let is_remote = |side: &Side| !side.uris.iter().all(|uri| side.protocol.is_local(uri));
        if job.key.kind.is_shovel() {
            return self
                .shovel_of(job)
                .is_none_or(|shovel| is_remote(&shovel.source) || is_remote(&shovel.destination));
        }
        let upstream = Upstream::parse(&job.definition, &job.key.vhost).ok();
        upstream.is_none_or(|upstream| !upstream.uris.iter().all(|uri| Protocol::Amqp091.is_local(uri)))
    }

    fn can_run(&self, job: &Job) -> bool {
        self.obstacle(job).is_none()
    }

    fn claim(&self) -> LeaseRequest {
        let jobs = self.jobs();
        let in_service = !self.broker.maintenance().is_in_maintenance();
        let wanted = jobs.iter().filter(|(_, job)| in_service && job.queue.is_none() && self.can_run(job));
        let workers = self.workers.lock();
        let held = workers.iter().filter(|(_, worker)| worker.lease.as_deref().is_some_and(Lease::is_valid));
        LeaseRequest { wants: wanted.map(|(id, _)| *id).collect(), holds: held.map(|(id, _)| *id).collect() }
    }

    async fn supervise(self: Arc<Self>) {
        let mut grant = None;
        loop {
            let active = !self.jobs().is_empty();
            grant = if active { self.claimant.renew(grant, self.claim()).await } else { None };
            let jobs = self.jobs();
            self.reconcile(&jobs, grant.as_ref().filter(|grant| grant.lease.is_valid()));
            announce_polls(&self.broker, &jobs);
            used::follow_jobs(&self.broker, &jobs);

            // The tick would shorten the round, and so add to the calls that renew a lease.
            let next_round = if active { tokio::time::sleep } else { warren_env::tick::sleep };
            next_round(ROUND).await;
        }
    }

    fn reconcile(&self, jobs: &Jobs, grant: Option<&Grant>) {
        let in_service = !jobs.is_empty() && !self.broker.maintenance().is_in_maintenance();
        let runs_here = |id: &JobId, job: &Job| match &job.queue {
            _ if !in_service || !self.can_run(job) => false,
            Some(queue) => self.broker.leader_of(queue) == Some(self.broker.me()),
            None => grant.is_some_and(|grant| grant.jobs.contains(id)),
        };

        let mut workers = self.workers.lock();
        workers.retain(|id, worker| {
            let leased = worker.lease.as_deref().is_none_or(Lease::is_valid);
            match jobs.get(id) {
                Some(job) if leased && runs_here(id, job) && job.is_same(&worker.job) => {
                    worker.signals.configure(&job.definition);
                    worker.job = Arc::clone(job);
                }
                Some(_) => worker.stop(Stop::Restart),
                None => worker.stop(Stop::Removed),
            }
            worker.stop.is_some() || !worker.task.is_finished()
        });
        for (id, job) in jobs.iter().filter(|(id, job)| runs_here(id, job)) {
            workers.entry(*id).or_insert_with(|| self.spawn(job, grant));
        }
    }

    fn spawn(&self, job: &Arc<Job>, grant: Option<&Grant>) -> Handle {
        let lease = grant.filter(|_| job.queue.is_none()).map(|grant| Arc::clone(&grant.lease));
        let report = Arc::new(Report::new(Status::new(job.key.clone(), Some(self.broker.name()), None)));
        let signals = Arc::new(Signals::default());
        signals.configure(&job.definition);

        let worker = Worker {
            broker: Arc::clone(&self.broker),
            settings: Arc::clone(&self.settings),
            key: job.key.clone(),
            owner: job.removed.unwrap_or_else(|| job.key.id()),
            is_removed: job.removed.is_some(),
            report: Arc::clone(&report),
            signals: Arc::clone(&signals),
            lease: lease.clone(),
        };
        let (stop, stopped) = oneshot::channel();
        Handle {
            job: Arc::clone(job),
            report,
            signals,
            lease,
            stop: Some(stop),
            task: tokio::spawn(worker.run(Arc::clone(job), stopped)),
        }
    }

    fn author<'a>(&'a self, user: &'a Principal, vhost: &'a str) -> Author<'a> {
        Author { broker: &self.broker, settings: &self.settings, user, vhost }
    }
}

/// What is wrong with the TLS options of a URI.
fn check_uri(protocol: Protocol, uri: &Uri) -> Option<String> {
    let problem = (uri.secure && !protocol.is_local(uri)).then(|| Tls::load(uri))?.err()?;
    Some(format!("{uri}: {problem}"))
}

impl Extension for Service {
    fn worker_states(&self) -> Vec<(&'static str, &'static str)> {
        let kind = |job: &Job| if job.removed.is_some() { "removed" } else { job.key.kind.name() };
        self.workers.lock().values().map(|worker| (kind(&worker.job), worker.report.get().label())).collect()
    }

    fn failed_shovels(&self, duration: Duration) -> Vec<FailedShovelOrLink> {
        let workers = self.workers.lock();
        // A cutover watches its own links, and ends by making their upstream go away.
        let lasting = workers.values().filter(|worker| worker.job.removed.is_none() && !worker.job.is_of_cutover());
        lasting.filter_map(|worker| worker.report.failure(duration)).collect()
    }

    fn remote_links(&self, vhosts: &[String]) -> Vec<String> {
        // An upstream has a link for each federated queue and exchange, and is named once.
        let describe = |Key { vhost, name, kind, upstream, .. }: &Key| match kind {
            Kind::Static => format!("static shovel '{name}'"),
            Kind::Dynamic => format!("shovel '{name}' in vhost '{vhost}'"),
            Kind::Exchange | Kind::Queue => format!("federation upstream '{upstream}' in vhost '{vhost}'"),
        };
        let jobs = self.jobs();
        let remote = jobs.values().filter(|job| job.removed.is_none() && self.reaches_original(job, vhosts));
        remote.map(|job| describe(&job.key)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn parameter_refusal<'a>(&'a self, author: &'a Principal, draft: &'a Parameter) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let author = self.author(author, &draft.vhost);
            Some(author.check_parameter(draft).await.err()?.to_string())
        })
    }

    fn policy_refusal<'a>(&'a self, author: &'a Principal, draft: &'a Policy) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let author = self.author(author, &draft.vhost);
            Some(author.check_policy(draft).await.err()?.to_string())
        })
    }

    fn validate(&self, vhost: &str, component: &str, value: &Value) -> Vec<String> {
        let check = |protocol, uris: &[Uri]| uris.iter().filter_map(|uri| check_uri(protocol, uri)).collect::<Vec<_>>();
        let check_upstream = |upstream: Upstream| check(Protocol::Amqp091, &upstream.uris);

        let checked = match component {
            SHOVEL => Shovel::parse(value).map(|shovel| {
                [shovel.source, shovel.destination].map(|side| check(side.protocol, &side.uris)).concat()
            }),
            UPSTREAM => Upstream::parse(value, vhost).map(check_upstream),
            _ => check_set(value, vhost).map(|set| set.into_iter().flat_map(check_upstream).collect()),
        };
        checked.unwrap_or_else(|invalid| invalid.texts())
    }
}
