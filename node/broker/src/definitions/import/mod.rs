//! Imports a document, one kind of object after the other, with many objects in each metadata command.
//!
//! The whole document is [planned](plan) first, so that one that is invalid or loses messages changes nothing. Existing
//! queues, exchanges and bindings stay as they are, other existing objects are overwritten, and nothing is deleted. So an
//! import that an outage has stopped can simply be repeated. The settings of existing queues change in one [`step`] for
//! each virtual host.

mod dead_letters;
mod identities;
mod plan;
mod rehearsal;
mod rejection;
mod settings;
mod step;
mod target;
mod topology;

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use warren_cluster::metadata::WriteError;
use warren_cluster::metadata::batch::{Item, MANY, Refused, write_all};
use warren_metastore::machine::Write;
use warren_metastore::projections::Policies;
use warren_metastore::tree::{AbortCode, MetaError};

use super::document::{self, Document};
use super::queue_arguments::Patches;
use crate::access::{Revoked, UserAccount};
use crate::changes::{Mode, Refusal};
use crate::node::Broker;
use crate::operations::admin::AdminError;
use crate::operations::admin::arguments::Plan;
use crate::operations::policy::{OPERATOR_POLICY, SetError, VHOST_LIMITS};
use crate::operations::{Actor, rules};
pub use plan::ImportPlan;
pub use rehearsal::{Rehearsal, RehearsalError};
use rejection::Rejection;
use step::Step;
use target::Target;

/// The user that imported objects name as their creator.
const USER: &str = "definitions";
/// Lines of each kind that an import reports; further ones are counted.
const MAX_LINES: usize = 1000;

/// Delay before a deferred import is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of an import.
#[derive(Debug, Default)]
pub struct Count {
    done: AtomicUsize,
    /// What is shown until `done` has caught up. Hashing is the slow part of a user, and comes before any user is written.
    anticipated: AtomicUsize,
    total: AtomicUsize,
}

impl Count {
    /// Objects done, and how many there are.
    pub fn get(&self) -> (usize, usize) {
        let done = self.done.load(Ordering::Relaxed).max(self.anticipated.load(Ordering::Relaxed));
        (done, self.total.load(Ordering::Relaxed))
    }

    fn advance_to(&self, objects: usize) {
        self.anticipated.store(objects, Ordering::Relaxed);
    }

    fn add(&self, objects: usize) {
        self.done.fetch_add(objects, Ordering::Relaxed);
    }
}

/// What an import may do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ImportOptions {
    /// It may lose messages, except those of protected queues, and skip objects.
    pub is_forced: bool,
    /// It may skip objects.
    pub allows_skips: bool,
    /// Existing queues also get the document's arguments.
    pub updates_arguments: bool,
}

impl ImportOptions {
    /// The mode in which the import's plan is checked.
    pub fn mode(self) -> Mode {
        Mode::of(false, self.is_forced)
    }
}

/// What an import did.
#[derive(Debug, Default)]
pub struct Imported {
    /// Objects of the document.
    pub objects: usize,
    /// What has no effect, and what was lost to a forced change, a line each.
    pub notices: Vec<String>,
    /// The objects that were left out, each with its reason.
    pub skipped: Vec<String>,
    /// The objects that were created or overwritten.
    pub written: Vec<String>,
    /// Some of it waits for more nodes.
    pub is_partial: bool,
    /// The changes of arguments that were stored. The queues may not have applied them yet.
    pub updated: Vec<Plan>,
}

/// Why an import was refused, or stopped.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{what}: {why}")]
pub struct ImportError {
    /// The object.
    pub what: String,
    /// What is wrong with it.
    pub why: String,
    /// The kind of failure.
    pub kind: ImportFailure,
}

/// What kind of failure stopped an import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImportFailure {
    /// The plan loses messages or skips objects.
    Refused(Refusal),
    /// The object is invalid, or the cluster cannot take it.
    Rejected,
    /// The policies and arguments that must change together exceed one metadata command.
    StepTooLarge {
        /// Their virtual host.
        vhost: String,
    },
    /// The importing user was deleted or demoted, or its token has expired.
    Revoked,
    /// The metadata has no majority, so the object was not written.
    NoQuorum,
    /// It is not known whether the object was written.
    Timeout,
}

/// A document that is being imported.
struct Run<'a> {
    target: Target<'a>,
    actor: &'a Actor,
    /// The account from which the actor's rights come, as it was when the import began.
    account: Mutex<Option<UserAccount>>,
    count: &'a Count,
    mode: Mode,
    updated: Mutex<Vec<Plan>>,
    notices: Mutex<Lines>,
    skipped: Mutex<Lines>,
    written: Mutex<Lines>,
    fault: Mutex<Option<ImportError>>,
    user: Arc<str>,
}

/// A bounded list of lines for an operator.
#[derive(Default)]
struct Lines {
    first: Vec<String>,
    more: usize,
}

impl Lines {
    fn push(&mut self, line: impl FnOnce() -> String) {
        if self.first.len() < MAX_LINES {
            self.first.push(line());
        } else {
            self.more += 1;
        }
    }

    fn append(&mut self, other: Lines) {
        other.first.into_iter().for_each(|line| self.push(|| line));
        self.more += other.more;
    }

    fn finish(mut self) -> Vec<String> {
        self.first.extend((self.more > 0).then(|| format!("and {} more of the kind", self.more)));
        self.first
    }
}

/// The write that stores an object, with its approximate size in bytes. `None` if nothing has to be written.
type Prepared = Result<Option<(Write, usize)>, Rejection>;

impl Broker {
    /// Imports a document for an administrator, unless its plan is refused. Queues and bindings are deferred until the
    /// cluster has its target size.
    #[warren_env::boxed]
    pub async fn import_definitions(
        self: &Arc<Self>,
        actor: &Actor,
        document: Document,
        options: ImportOptions,
        count: &Count,
    ) -> Result<Imported, ImportError> {
        let checked = self.plan_import(actor, &document, options).await?.plan.check(options.mode());
        checked.map_err(|refusal| Failure::from(refusal).of("the definitions".to_owned()))?;

        let patches = self.patches(&document, options)?;
        let target = self.config.target_cluster_size;
        let nodes = self.metadata.nodes().len();
        let (now, later) = if nodes < target { document.split() } else { (document, Document::default()) };
        let mut imported = Run::new(Target::of(self), actor, count, options.mode()).import(&now, patches).await?;

        let waiting = later.queues.len() + later.bindings.len();
        if waiting > 0 {
            imported.is_partial = true;
            imported.notices.push(format!(
                "{waiting} queues and bindings wait until {target} nodes have joined the cluster, which has {nodes}"
            ));

            let mut waiting = self.waiting_definitions.lock();
            waiting.push_back(Arc::new(later));
            if waiting.len() == 1 {
                tokio::spawn(import_later(Arc::downgrade(self), target));
            }
        }
        Ok(imported)
    }
}

/// Imports the deferred queues and bindings once the cluster has its nodes. Documents keep their order, since a binding
/// may lead to a queue of an earlier one.
async fn import_later(broker: Weak<Broker>, target: usize) {
    let Some(mut nodes) = broker.upgrade().map(|broker| broker.metadata.nodes_changed()) else { return };
    loop {
        let Some(here) = broker.upgrade() else { return };
        if here.metadata.nodes().len() < target {
            drop(here);
            if nodes.changed().await.is_err() {
                return;
            }
            continue;
        }

        let Some(document) = here.waiting_definitions.lock().front().cloned() else { return };
        let count = Count::default();
        let run = Run::new(Target::of(&here), &Actor::Operator, &count, Mode::Safe);
        let outcome = run.import(&document, Patches::new()).await;
        match outcome {
            Ok(imported) => {
                tracing::info!(objects = imported.objects, "queues and bindings of definitions were imported");
                imported.skipped.iter().chain(&imported.notices).for_each(|notice| tracing::warn!("{notice}"));
            }
            Err(error) if matches!(error.kind, ImportFailure::NoQuorum | ImportFailure::Timeout) => {
                tracing::warn!(%error, "queues and bindings of definitions were not all imported yet");
                drop(here);
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            Err(error) => tracing::error!(%error, "queues and bindings of definitions were not all imported"),
        }

        let mut waiting = here.waiting_definitions.lock();
        waiting.pop_front();
        if waiting.is_empty() {
            // The next deferred import spawns a new task.
            return;
        }
    }
}

impl<'a> Run<'a> {
    fn new(target: Target<'a>, actor: &'a Actor, count: &'a Count, mode: Mode) -> Self {
        Run {
            target,
            actor,
            account: Mutex::new(actor.account(target.metadata)),
            count,
            mode,
            updated: Mutex::default(),
            notices: Mutex::default(),
            skipped: Mutex::default(),
            written: Mutex::default(),
            fault: Mutex::default(),
            user: USER.into(),
        }
    }

    async fn import(self, document: &Document, patches: Patches) -> Result<Imported, ImportError> {
        self.all(document, patches).await?;
        Ok(Imported {
            objects: self.count.get().0,
            notices: self.notices.into_inner().finish(),
            skipped: self.skipped.into_inner().finish(),
            written: self.written.into_inner().finish(),
            is_partial: false,
            updated: self.updated.into_inner(),
        })
    }

    async fn all(&self, document: &Document, patches: Patches) -> Result<(), ImportError> {
        let objects = [
            document.users.len(),
            document.vhosts.len(),
            document.permissions.len(),
            document.exchanges.len(),
            document.topic_permissions.len(),
            document.global_parameters.len(),
            document.policies.len(),
            document.parameters.len(),
            document.queues.len(),
            document.bindings.len(),
        ];
        self.count.total.fetch_add(objects.iter().sum(), Ordering::Relaxed);

        // Each kind of object comes after those that it refers to.
        self.users(&document.users).await?;
        for vhost in &document.vhosts {
            let failed = |why: Failure| why.of(format!("virtual host '{}'", vhost.name));
            self.check_actor().map_err(failed)?;
            self.vhost(vhost).await.map_err(failed)?;
            self.count.add(1);
        }
        self.check_queue_limits(document)?;
        self.check_exchange_limit(&document.exchanges)?;

        let what =
            |of: &document::Permission| format!("permissions of user '{}' in virtual host '{}'", of.user, of.vhost);
        self.each(&document.permissions, what, |permission| self.permission(permission)).await?;
        self.each(&document.exchanges, named_exchange, |exchange| self.exchange(exchange)).await?;
        let what = |of: &document::TopicPermission| {
            format!(
                "topic permission of user '{}' on exchange '{}' in virtual host '{}'",
                of.user, of.exchange, of.vhost
            )
        };
        self.each(&document.topic_permissions, what, |permission| self.topic_permission(permission)).await?;

        self.global_parameters(&document.global_parameters).await?;

        let (vhost_limits, others): (Vec<_>, Vec<_>) =
            document.parameters.iter().partition(|parameter| parameter.component == VHOST_LIMITS);
        let names: Vec<_> =
            others.iter().map(|of| (of.vhost.as_str(), of.component.as_str(), of.name.as_str())).collect();
        self.target.parameters.check_parameter_limits(&names).map_err(|error| ImportError {
            what: "parameters".to_owned(),
            why: lines(&error),
            kind: ImportFailure::Rejected,
        })?;

        // A new limit removes messages at once, so the routes of dead letters come before the settings. All other
        // objects come after them, or a new queue, binding or shovel would bring messages under the old settings.
        let (operator_policies, others): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|parameter| parameter.component == OPERATOR_POLICY);
        let steps = self.plan_steps(&document.policies, &operator_policies, patches).await?;
        let (routes, rest) = warren_env::blocking::in_place(|| self.split_off_routes(document, &steps));
        self.take_with_routes(steps, routes).await?;

        let what = named_parameter;
        self.each(&others, |of| what(of), |parameter| self.parameter(parameter)).await?;

        // Limits also change the virtual host's own record, so they are set one at a time.
        for parameter in vhost_limits {
            self.check_actor().map_err(|why| why.of(what(parameter)))?;
            let set = self.target.parameters.set_parameter(
                &Actor::Operator,
                &parameter.vhost,
                VHOST_LIMITS,
                &parameter.name,
                parameter.value.clone(),
            );
            set.await.map_err(|error| Failure::from(error).of(what(parameter)))?;
            self.written.lock().push(|| what(parameter));
            self.count.add(1);
        }

        self.queues(&rest.queues, &[]).await?;
        self.bindings(&rest.bindings).await
    }

    /// The queues are placed by the policies that they have after the `coming` steps.
    async fn queues(&self, queues: &[&document::Queue], coming: &[Step]) -> Result<(), ImportError> {
        let policies: HashMap<&str, &Policies> = coming.iter().map(Step::policies).collect();
        self.each(queues, |of| named_queue(of), |of| self.queue(of, policies.get(vhost_of(&of.vhost)).copied())).await
    }

    async fn bindings(&self, bindings: &[&document::Binding]) -> Result<(), ImportError> {
        self.each(bindings, |of| named_binding(of), |binding| self.binding(binding)).await
    }

    async fn users(&self, users: &[document::User]) -> Result<(), ImportError> {
        // Suspend the checks of the importing user while users are imported. The document may change that user's own
        // tags, which must not stop the import halfway.
        let redefines_actor = users.iter().any(|user| user.name == self.actor.name());
        if redefines_actor {
            self.check_actor().map_err(|why| why.of("users".to_owned()))?;
            *self.account.lock() = None;
        }
        // Writes are built without waiting, so what may wait for a thread that hashes comes first.
        let hashed: Vec<_> = users.iter().zip(self.clear_texts(users).await).collect();
        self.each(&hashed, |(of, _)| format!("user '{}'", of.name), |(of, text)| self.user(of, text)).await?;
        if redefines_actor {
            *self.account.lock() = self.actor.account(self.target.metadata);
        }
        Ok(())
    }

    /// Fails once the importing user's rights have ended.
    fn check_actor(&self) -> Result<(), Failure> {
        let Actor::User(user) = self.actor else { return Ok(()) };
        let revoked = |why: String| Failure { why, kind: ImportFailure::Revoked };
        if user.time_left() == Some(Duration::ZERO) {
            return Err(revoked(Revoked::Expired.to_string()));
        }
        let checked = self.account.lock().iter().try_for_each(|account| account.check(self.target.metadata));
        checked.map_err(|error| revoked(error.to_string()))
    }

    /// Imports all objects of one kind. `what` names an object in an error.
    async fn each<T: Sync>(
        &self,
        objects: &[T],
        what: impl Fn(&T) -> String + Sync,
        make: impl Fn(&T) -> Prepared + Sync,
    ) -> Result<(), ImportError> {
        // Check the importing user before each write. Writes are built only as earlier commands finish, so revoking the
        // user's rights stops every write that is not yet in flight.
        let make = |object: &T| self.check_actor().and_then(|()| make(object).map_err(Failure::from));
        let items = objects.iter().enumerate().map_while(|(index, object)| match make(object) {
            Ok(Some((write, bytes))) => {
                self.written.lock().push(|| what(object));
                Some(Some(Item { index, write, bytes }))
            }
            Ok(None) => {
                self.count.add(1);
                Some(None)
            }
            Err(why) => {
                *self.fault.lock() = Some(why.of(what(object)));
                None
            }
        });

        let items = Box::new(items.flatten());
        let written = write_all(self.target.metadata, items, MANY, |done| self.count.add(done)).await;
        if let Err(Refused { index, error }) = written {
            let what = objects.get(index).map(&what).unwrap_or_default();
            return Err(Failure::from(error).of(what));
        }
        match self.fault.lock().take() {
            Some(fault) => Err(fault),
            None => Ok(()),
        }
    }

    fn notice(&self, text: String) {
        self.notices.lock().push(|| text);
    }

    /// Notes that an object is left out.
    fn skip(&self, what: &str, why: &str) {
        self.skipped.lock().push(|| format!("{what} is left out: {why}"));
    }

    /// Refuses a document with more new queues than there may be, before the first one is declared.
    fn check_queue_limits(&self, document: &Document) -> Result<(), ImportError> {
        let view = self.target.metadata.projections().load();
        let mut new: HashMap<&str, usize> = HashMap::new();
        for queue in &document.queues {
            let vhost = vhost_of(&queue.vhost);
            if view.queue(vhost, &queue.name).is_none() {
                *new.entry(vhost).or_default() += 1;
            }
        }

        let refused = |what: String, limit: usize| {
            let why = format!("the queues of the definitions would exceed its limit of {limit}");
            Err(ImportError { what, why, kind: ImportFailure::Rejected })
        };
        for (name, new) in &new {
            let Some(vhost) = view.vhost(name) else { continue };
            let limit = vhost.record().and_then(|record| record.max_queues);
            if let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok())
                && vhost.queue_count() + new > limit
            {
                return refused(format!("virtual host '{name}'"), limit);
            }
        }

        match self.target.config.limits.queues {
            Some(limit) if !new.is_empty() && view.queue_count() + new.values().sum::<usize>() > limit => {
                refused("the cluster".to_owned(), limit)
            }
            _ => Ok(()),
        }
    }
}

/// An [`ImportError`] that does not name its object yet.
struct Failure {
    why: String,
    kind: ImportFailure,
}

impl Failure {
    fn of(self, what: String) -> ImportError {
        ImportError { what, why: self.why, kind: self.kind }
    }

    fn of_settings(self, vhost: &str) -> ImportError {
        self.of(format!("queue settings in virtual host '{vhost}'"))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Failure { why: refusal.to_string(), kind: ImportFailure::Refused(refusal) }
    }
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Failure { why: rejection.to_string(), kind: ImportFailure::Rejected }
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        let why = match &error {
            WriteError::Refused(MetaError::Aborted { code }) => match code {
                AbortCode::NoSuchUser => "the user does not exist".to_owned(),
                AbortCode::NoSuchVhost => "the virtual host does not exist".to_owned(),
                AbortCode::NoSuchExchange | AbortCode::NoSuchSourceAndDestination => {
                    "its exchange does not exist".to_owned()
                }
                AbortCode::NoSuchDestination => "what it leads to does not exist".to_owned(),
                _ => error.to_string(),
            },
            _ => error.to_string(),
        };
        let kind = match error {
            WriteError::Timeout | WriteError::Slow => ImportFailure::Timeout,
            WriteError::NoQuorum => ImportFailure::NoQuorum,
            WriteError::Refused(_) | WriteError::Standby => ImportFailure::Rejected,
        };
        Failure { why, kind }
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Write(error) => error.into(),
            other => Rejection::Admin(other).into(),
        }
    }
}

impl From<SetError> for Failure {
    fn from(error: SetError) -> Self {
        match error {
            SetError::Write(error) => error.into(),
            other => Rejection::Setting(other).into(),
        }
    }
}

/// Joins the faults of a failed validation into one line.
fn lines(error: &SetError) -> String {
    match error {
        SetError::Invalid(faults) => faults.join("; "),
        other => other.to_string(),
    }
}

fn name(name: &str) -> Result<(), Rejection> {
    Ok(rules::name(name)?)
}

/// Some versions write an empty list where they mean an empty object.
fn is_nothing(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

fn vhost_of(vhost: &Option<String>) -> &str {
    vhost.as_deref().unwrap_or_default()
}

fn named_parameter(of: &document::Parameter) -> String {
    format!("parameter '{}' of component '{}' in virtual host '{}'", of.name, of.component, of.vhost)
}

fn named_exchange(of: &document::Exchange) -> String {
    format!("exchange '{}' in virtual host '{}'", of.name, vhost_of(&of.vhost))
}

fn named_queue(of: &document::Queue) -> String {
    format!("queue '{}' in virtual host '{}'", of.name, vhost_of(&of.vhost))
}

fn named_binding(of: &document::Binding) -> String {
    format!(
        "binding from exchange '{}' to {} '{}' with routing key '{}' in virtual host '{}'",
        of.source,
        of.destination_type,
        of.destination,
        of.routing_key,
        vhost_of(&of.vhost)
    )
}
