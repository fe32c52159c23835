//! Declaring, deleting and purging queues, and finding them for consumers.

mod record;
mod redeclare;

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use warren_cluster::events::{Attributed, Importance, RequestDetails, Requester};
use warren_cluster::metadata::batch::{FEW, Item, write_all};
use warren_cluster::metadata::{WriteError, in_line_of};
use warren_error::{BrokerError, Failure, Lock, Missing, Precondition, Refusal, Unavailable, Unsupported, no_queue};
use warren_metastore::machine::Write;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{CreateOrGet, Queue, QueueKind, Record, SessionOwner, Stored};
use warren_metastore::tree::{AbortCode, MetaError};
use warren_proto::ids::NodeId;
use warren_proto::table::{FieldTable, FieldValue};
use warren_queue_host::capabilities::Capabilities;
use warren_queue_host::queue_rpc::protocol::QueueStats;
use warren_queue_host::stats::{Metric, Subject};

use super::admin::{check_unprotected, recheck_unprotected};
use super::arguments::{self, Named};
use super::seal::Deletion;
use super::{Actor, Context, clean_name, write_failed};
use crate::access::{Permission, Resource};
use crate::node::QUEUE_TIMEOUT;
use crate::operations::Topology;

/// What names of the direct reply-to pseudo-queue begin with.
pub const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// How long a declare of a known queue waits for its stats before it replies with zeros.
const STATS_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the deletion of an unknown queue waits for current metadata. It outlasts an election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds a declare that keeps losing races with other declares and deletes of its name.
const DECLARE_ATTEMPTS: usize = 32;

/// The declaration of a queue.
#[derive(Debug, Clone)]
pub struct QueueSpec {
    /// Its name; empty = the broker makes one.
    pub name: String,
    /// Only check that it exists.
    pub passive: bool,
    /// Survives a restart.
    pub durable: bool,
    /// Belongs to this connection and goes with it.
    pub exclusive: bool,
    /// Goes with its last consumer.
    pub auto_delete: bool,
    /// No reply is wanted, so no stats are gathered.
    pub nowait: bool,
    /// Its arguments.
    pub arguments: FieldTable,
}

impl QueueSpec {
    /// Fails if the type in its arguments cannot be transient, exclusive or auto-delete as asked.
    pub fn check_flags(&self, vhost: &str) -> Result<(), BrokerError> {
        let named = Named { vhost, name: &self.name };
        match arguments::queue_kind(&self.arguments, named) {
            Ok(Some(QueueKind::Quorum | QueueKind::Stream)) => check_quorum_flags(self, named),
            Ok(Some(QueueKind::Classic | QueueKind::MqttQos0) | None) | Err(_) => Ok(()),
        }
    }
}

/// A queue that was declared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueDeclared {
    /// Its name.
    pub name: String,
    /// Messages ready.
    pub messages: u64,
    /// Consumers.
    pub consumers: u64,
    /// Whether this declare created it.
    pub created: bool,
}

impl Topology {
    /// Declares a queue, or checks that it exists.
    #[warren_env::boxed]
    pub async fn queue_declare(&self, cx: &Context, spec: QueueSpec) -> Result<QueueDeclared, BrokerError> {
        self.queue_declare_on(cx, spec, None).await
    }

    /// [`queue_declare`](Self::queue_declare) with the node that is to host or lead a new queue, which overrides the
    /// leader locator.
    #[warren_env::boxed]
    pub async fn queue_declare_on(
        &self,
        cx: &Context,
        mut spec: QueueSpec,
        home: Option<NodeId>,
    ) -> Result<QueueDeclared, BrokerError> {
        spec.name = clean_name(&spec.name);
        let prefix = name_prefix(&mut spec)?;
        self.queue_declare_prefixed(cx, spec, home, &prefix).await
    }

    /// [`queue_declare_on`](Self::queue_declare_on) for a name that is valid or empty. `prefix` begins a generated
    /// name, and has at most 232 bytes and no control characters.
    #[warren_env::boxed]
    pub async fn queue_declare_prefixed(
        &self,
        cx: &Context,
        mut spec: QueueSpec,
        home: Option<NodeId>,
        prefix: &str,
    ) -> Result<QueueDeclared, BrokerError> {
        if spec.passive {
            let declared = self.declare_passive(cx, &spec).await?;
            self.metadata.announce_routes(&cx.vhost).await;
            return Ok(declared);
        }
        self.stats.node().add(Metric::QueueDeclared, 1);

        arguments::drop_undefined_type(&mut spec.arguments);
        let asked = arguments::queue_kind(&spec.arguments, Named { vhost: &cx.vhost, name: &spec.name })?;
        let kind = asked.unwrap_or_else(|| self.rules().default_kind(&cx.vhost, &spec));
        if asked.is_none() && arguments::needs_type_argument(kind) {
            spec.arguments.set("x-queue-type", FieldValue::text(kind.name()));
        }

        // Exclusive queues are transient whatever the client says.
        spec.durable &= !spec.exclusive;
        if spec.name.is_empty() {
            if !Capabilities::of(kind).temporary {
                return Err(Precondition::ServerNamed { kind: kind.name() }.into());
            }
            spec.name = generated_name(prefix);
        } else if spec.name.starts_with("amq.") {
            return Err(Refusal::ReservedPrefix { kind: "queue", name: spec.name.to_string() }.into());
        }
        self.access.check(&cx.user, &cx.vhost, Permission::Configure, Resource::Queue(&spec.name)).await?;

        // Catch up first. A node that is behind could still find a queue whose deletion was already confirmed to a
        // client.
        self.metadata.await_routes(&cx.vhost).await;

        // An attempt starts over when a concurrent declare or delete has changed whether the queue exists.
        for _ in 0..DECLARE_ATTEMPTS {
            let declared = match self.metadata.queue_target(&cx.vhost, &spec.name) {
                Some(existing) => self.redeclare(cx, &existing, kind, &spec).await?,
                None => self.create_queue(cx, kind, &spec, home).await?,
            };
            if let Some(declared) = declared {
                // Count the declare, so that a cutover can tell which of its imported queues clients rely on.
                if let Some(target) = self.metadata.queue_target(&cx.vhost, &spec.name) {
                    self.stats.meter(Subject::Queue(target.group)).add(Metric::Declarations, 1);
                }
                if !declared.created {
                    self.metadata.announce_routes(&cx.vhost).await;
                }
                return Ok(declared);
            }
        }
        Err(no_queue(&cx.vhost, &spec.name))
    }

    /// Creates a queue. `None` if a concurrent declare created it first.
    async fn create_queue(
        &self,
        cx: &Context,
        kind: QueueKind,
        spec: &QueueSpec,
        home: Option<NodeId>,
    ) -> Result<Option<QueueDeclared>, BrokerError> {
        let named = Named { vhost: &cx.vhost, name: &spec.name };
        warren_metastore::field_json::check_depth(&spec.arguments)?;
        arguments::check(kind, &spec.arguments, named)?;
        if !Capabilities::of(kind).temporary {
            check_quorum_flags(spec, named)?;
        }
        self.rules().check_deprecated(spec)?;
        self.rules().check_type_enabled(kind)?;
        self.check_queue_limit(&cx.vhost, &spec.name)?;
        self.check_dead_letter(cx, spec).await?;

        arguments::warn(kind, &spec.arguments, named);

        let owner = spec.exclusive.then(|| SessionOwner {
            node: self.me,
            incarnation: self.sessions.incarnation(),
            connection: cx.connection,
        });
        let queue = match home {
            Some(home) => self.new_queue_on(home, &cx.vhost, &cx.user.name, kind, spec, owner),
            None => self.new_queue(&cx.vhost, &cx.user.name, kind, spec, owner),
        };

        let create = self.within_queue_limit(&queue, queue.create_or_get());
        let reply = match cx.on_behalf(self.metadata.write(create)).await {
            Ok(reply) => Ok(reply),
            Err(WriteError::Refused(error)) => Err(error),
            Err(error) => return Err(write_failed(error, "declaring queue", &spec.name)),
        };
        match Queue::created(reply) {
            Ok(CreateOrGet::Created) => {}
            // The next attempt finds the queue, or the limit that was reached.
            Ok(CreateOrGet::Exists(_)) | Err(MetaError::Aborted { code: AbortCode::LIMIT_REACHED }) => return Ok(None),
            Err(MetaError::Aborted { code: AbortCode::NoSuchVhost }) => {
                return Err(Missing::Vhost { vhost: cx.vhost.to_string() }.into());
            }
            Err(error) => return Err(super::refused(&error, "declaring queue", &spec.name)),
        }

        self.hosts.start(&queue).await;
        let declared = QueueDeclared { name: spec.name.clone(), messages: 0, consumers: 0, created: true };
        // The queue was created, even if a delete has followed already.
        let Ok(target) = self.target(cx, &spec.name) else { return Ok(Some(declared)) };
        if spec.exclusive {
            let mut exclusive = self.exclusive.lock();
            exclusive.entry(cx.connection).or_default().add(Arc::clone(&target), &self.metadata);
        }

        // Returns once the queue can be used: its group has a leader.
        self.router.renew(&target, QUEUE_TIMEOUT).await?;
        Ok(Some(declared))
    }

    /// Fails if the virtual host or the cluster may have no further queue, or the node has no memory for one.
    pub fn check_queue_limit(&self, vhost: &str, name: &str) -> Result<(), BrokerError> {
        self.sessions.budget().check_room("a queue")?;
        self.rules().check_queue_limit(vhost, name)
    }

    /// Makes the `write` that creates a queue abort with `LIMIT_REACHED` if concurrent declares have reached a limit
    /// first.
    pub fn within_queue_limit(&self, queue: &Queue, write: Write) -> Write {
        match self.rules().queue_limit(&queue.vhost, &queue.name) {
            Some((limit, _)) => queue.require_room(limit).and(write),
            None => write,
        }
    }

    /// Dead-lettering moves messages, so it needs the permissions to read the queue and to publish to its target.
    async fn check_dead_letter(&self, cx: &Context, spec: &QueueSpec) -> Result<(), BrokerError> {
        if spec.arguments.get("x-dead-letter-exchange").and_then(FieldValue::as_str).is_none() {
            return Ok(());
        }
        self.access.check(&cx.user, &cx.vhost, Permission::Read, Resource::Queue(&spec.name)).await?;
        self.access.check_not_for_mqtt(&cx.user, &cx.vhost, &spec.name)?;
        self.access.check_dead_letter_target(&cx.user, &cx.vhost, &spec.arguments).await
    }

    /// What publishing and consuming need to know of a queue.
    fn target(&self, cx: &Context, name: &str) -> Result<Arc<QueueTarget>, BrokerError> {
        self.metadata.queue_target(&cx.vhost, name).ok_or_else(|| no_queue(&cx.vhost, name))
    }

    /// Finds a queue for `basic.consume`, `basic.get` and the like; checks existence, permission and exclusivity.
    #[warren_env::boxed]
    pub async fn queue_to_read(&self, cx: &Context, name: &str) -> Result<Arc<QueueTarget>, BrokerError> {
        let queue = self.permitted_queue(cx, name).await?;
        self.check_holder(&cx.user, Permission::Read, &queue).await?;
        self.target(cx, name)
    }

    /// [`queue_to_read`](Self::queue_to_read) for a subscriber's own queue, which may be private. The broker must have
    /// chosen the name, and not the client.
    #[warren_env::boxed]
    pub async fn own_queue_to_read(&self, cx: &Context, name: &str) -> Result<Arc<QueueTarget>, BrokerError> {
        let queue = self.permitted_queue(cx, name).await?;
        self.access.check_subscriptions(&cx.user, &queue).await?;
        self.target(cx, name)
    }

    /// Finds a queue whose name the user may read, and that no other connection has locked.
    async fn permitted_queue(&self, cx: &Context, name: &str) -> Result<Arc<Stored<Queue>>, BrokerError> {
        self.access.check(&cx.user, &cx.vhost, Permission::Read, Resource::Queue(name)).await?;
        let queue = self.metadata.find(|| self.metadata.queue(&cx.vhost, name)).await;
        let queue = queue.ok_or_else(|| no_queue(&cx.vhost, name))?;
        self.check_exclusive(cx, &queue)?;
        Ok(queue)
    }

    /// Drops the ready messages of a queue. Returns how many there were.
    #[warren_env::boxed]
    pub async fn queue_purge(&self, cx: &Context, name: &str) -> Result<u64, BrokerError> {
        let target = self.queue_to_read(cx, name).await?;
        let details = RequestDetails::of(self.requester(cx), []);
        let messages = self.purge(&target, &cx.user.name).with_details(details).await?;
        if messages > 0 {
            tracing::info!(actor = %Actor::User(Arc::clone(&cx.user)), queue = name, vhost = &*cx.vhost, messages, "queue purged");
        }
        Ok(messages)
    }

    /// Fails if the queue is a standby's copy, or is protected.
    pub fn check_purgeable(&self, target: &QueueTarget) -> Result<(), BrokerError> {
        if self.metadata.is_standby_vhost(&target.vhost) {
            return Err(write_failed(WriteError::Standby, "purging queue", &target.name));
        }
        check_unprotected(&self.metadata, &target.record())
    }

    /// [`queue_purge`](Self::queue_purge) without a check of permissions. The history names `user`.
    #[warren_env::boxed]
    pub async fn purge(&self, target: &QueueTarget, user: &str) -> Result<u64, BrokerError> {
        self.check_purgeable(target)?;
        let purged = self.router.purge(target).await;

        // A purge that timed out may have happened, so it is recorded too.
        let mut fields = match &purged {
            Ok(messages) => json!({"vhost": &*target.vhost, "name": &*target.name, "messages": messages}),
            Err(error) => json!({"vhost": &*target.vhost, "name": &*target.name, "error": error.to_string()}),
        };
        for (name, value) in Requester::current().iter().flat_map(Requester::fields) {
            fields[name] = value;
        }
        let importance = Importance::of_queue_change(&target.record(), user);
        self.metadata.events().history.record_as(importance, "queue.purged", Some(user), fields);
        purged
    }

    /// Deletes a queue with its bindings, and returns how many messages were ready. Succeeds if it does not exist.
    #[warren_env::boxed]
    pub async fn queue_delete(
        &self,
        cx: &Context,
        name: &str,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u64, BrokerError> {
        let name = clean_name(name);
        self.access.check(&cx.user, &cx.vhost, Permission::Configure, Resource::Queue(&name)).await?;

        // Catch up before treating the queue as absent, since it may have been declared through another node. If this
        // node cannot catch up, fail instead of reporting the queue as deleted.
        if self.metadata.queue(&cx.vhost, &name).is_none() {
            let caught_up = self.metadata.fence(CATCH_UP_TIMEOUT).await;
            caught_up.map_err(|error| write_failed(error, "deleting queue", &name))?;
        }
        let Some(queue) = self.metadata.queue(&cx.vhost, &name) else { return Ok(0) };
        self.check_exclusive(cx, &queue)?;
        self.check_holder(&cx.user, Permission::Configure, &queue).await?;
        self.check_deletable(&queue)?;
        check_unprotected(&self.metadata, &queue)?;
        if !Capabilities::of(queue.kind).conditional_delete && (if_unused || if_empty) {
            return Err(Unsupported::ConditionalDelete { queue: name.to_string(), vhost: cx.vhost.to_string() }.into());
        }

        let Ok(target) = self.target(cx, &name) else { return Ok(0) };
        let conditional = if_unused || if_empty;
        let counted = match conditional {
            true => self.router.settled_stats(&target, STATS_TIMEOUT).await,
            false => self.router.queue_stats(&target, Duration::from_secs(1)).await,
        };
        let depth = counted.as_ref().ok().map(|stats| (target.group, stats.messages()));
        let stats = match counted {
            Ok(stats) => stats,
            // A queue without a leader can be deleted all the same.
            Err(_) if !conditional => {
                let vhost = &*cx.vhost;
                let user = &*cx.user.name;
                tracing::warn!(queue = &*name, vhost, user, "deleting unavailable queue, which may have messages");
                QueueStats::default()
            }
            Err(error) => return Err(error),
        };
        let check = |stats: &QueueStats| -> Result<(), BrokerError> {
            if if_unused && !stats.consumers.is_empty() {
                return Err(
                    Precondition::InUse { kind: "queue", name: name.to_string(), vhost: cx.vhost.to_string() }.into()
                );
            }
            if if_empty && stats.messages() > 0 {
                let queue = name.to_string();
                let vhost = cx.vhost.to_string();
                let QueueStats { ready, unacknowledged, delayed, dead, .. } = *stats;
                let refusal = match ready {
                    0 => Precondition::HoldsUnreadyMessages { queue, vhost, unacknowledged, delayed, dead },
                    _ => Precondition::NotEmpty { queue, vhost },
                };
                return Err(refusal.into());
            }
            Ok(())
        };
        check(&stats)?;

        recheck_unprotected(&self.metadata, &queue, stats.messages()).await?;
        let details = RequestDetails::of(self.requester(cx), depth);
        if if_empty {
            cx.on_behalf(self.delete_queue_if::<BrokerError>(&target, Deletion::IfEmpty, STATS_TIMEOUT, &check))
                .with_details(details)
                .await?;
        } else {
            cx.on_behalf(self.delete_queue(&queue)).with_details(details).await?;
        }
        Ok(stats.ready)
    }

    /// Deletes this incarnation of a queue, without a check of permissions.
    #[warren_env::boxed]
    pub async fn delete_queue(&self, queue: &Queue) -> Result<(), BrokerError> {
        let tree = self.metadata.tree();
        let stored = Queue::get(&tree, &queue.vhost, &queue.name)
            .map_err(|e| BrokerError::from(Failure::UnreadableRecord { cause: e.to_string() }))?;
        let Some(stored) = stored.filter(|s| s.group == queue.group) else { return Ok(()) };
        self.metadata.attribute_legacy_deletion(queue.group);
        match self.metadata.write(Queue::delete(&queue.vhost, &queue.name, stored.create_revision)).await {
            Ok(_) => Ok(()),
            Err(error) => Err(write_failed(error, "deleting queue", &queue.name)),
        }
    }

    /// [`delete_queue`](Self::delete_queue) for many queues, in batches. After an error, some may have been deleted.
    pub(crate) async fn delete_queues(&self, queues: &[Arc<Stored<Queue>>]) -> Result<(), BrokerError> {
        let delete = |(index, queue): (usize, &Arc<Stored<Queue>>)| {
            let write = Queue::delete(&queue.vhost, &queue.name, queue.create_revision);
            Item { index, write, bytes: queue.vhost.len() + queue.name.len() }
        };
        let all = Box::new(queues.iter().enumerate().map(delete));
        write_all(&self.metadata, all, FEW, |_| {})
            .await
            .map_err(|refused| write_failed(refused.error, "deleting queue", &queues[refused.index].name))
    }

    /// Deletes the exclusive queues of a closed connection. The scan for orphans retries those that fail.
    #[warren_env::boxed]
    pub async fn delete_exclusive_queues(&self, connection: u64) {
        let owned = self.exclusive.lock().remove(&connection).unwrap_or_default().left(&self.metadata);
        let Some(vhost) = owned.first().map(|target| Arc::clone(&target.vhost)) else { return };

        for target in &owned {
            self.classic.retire(target.record().group);
        }
        let outcome = match self.metadata.has_majority() {
            true => {
                let records: Vec<_> = owned.iter().map(|target| target.record()).collect();
                in_line_of(Some(vhost), self.delete_queues(&records)).await
            }
            // Fail at once without a majority, so that the client's close is not delayed. The scan for orphaned queues
            // deletes them later.
            false => Err(Unavailable::NoMajority.into()),
        };
        if let Err(error) = outcome {
            tracing::warn!(queues = owned.len(), %error, "a connection's exclusive queues were not all deleted yet");
        }
    }

    pub(super) fn check_exclusive(&self, cx: &Context, queue: &Queue) -> Result<(), BrokerError> {
        let mine = SessionOwner { node: self.me, incarnation: self.sessions.incarnation(), connection: cx.connection };
        match queue.exclusive_owner {
            Some(_) if cx.connection == Context::NO_CONNECTION && is_topic_subscription(queue) => Ok(()),
            Some(owner) if owner != mine => Err(locked(queue)),
            _ => Ok(()),
        }
    }

    /// Places a new queue and returns its record. The caller checks permissions and limits, and writes it.
    pub fn plan_queue(&self, cx: &Context, kind: QueueKind, spec: &QueueSpec) -> Queue {
        let owner = SessionOwner { node: self.me, incarnation: self.sessions.incarnation(), connection: cx.connection };
        self.new_queue(&cx.vhost, &cx.user.name, kind, spec, spec.exclusive.then_some(owner))
    }
}

/// Whether a queue is exclusive only so that it goes with its subscriber's node. It is not locked against the HTTP API,
/// since RabbitMQ has an ordinary queue in its place.
pub(super) fn is_topic_subscription(queue: &Queue) -> bool {
    queue.name.starts_with(super::TOPIC_SUBSCRIPTION_PREFIX)
}

pub(super) fn locked(queue: &Queue) -> BrokerError {
    BrokerError::from(Lock::Exclusive { queue: queue.name.to_string(), vhost: queue.vhost.to_string() })
}

pub(crate) fn check_quorum_flags(spec: &QueueSpec, queue: Named<'_>) -> Result<(), BrokerError> {
    let invalid = |property: &str| {
        Err(Precondition::InvalidProperty {
            property: property.to_string(),
            queue: queue.name.to_string(),
            vhost: queue.vhost.to_string(),
        }
        .into())
    };
    if spec.exclusive {
        return invalid("exclusive-owner");
    }
    if !spec.durable {
        return invalid("non-durable");
    }
    if spec.auto_delete {
        return invalid("auto-delete");
    }
    Ok(())
}

fn name_prefix(spec: &mut QueueSpec) -> Result<String, BrokerError> {
    let prefix = spec.arguments.remove("x-name-prefix");
    let prefix = prefix.as_ref().and_then(FieldValue::as_str).map(clean_name).unwrap_or_default();
    if prefix.len() > 64 && spec.name.is_empty() {
        return Err(Precondition::NamePrefixTooLong.into());
    }
    Ok(if prefix.is_empty() { "amq.gen".to_owned() } else { prefix })
}

fn generated_name(prefix: &str) -> String {
    use base64::Engine as _;
    let bytes = [warren_env::random::id().to_le_bytes(), warren_env::random::id().to_le_bytes()].concat();
    format!("{prefix}-{}", base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::{FieldTable, QueueSpec, name_prefix};

    #[test]
    fn a_name_prefix_loses_its_line_breaks() {
        for (asked, expected) in [("re\rply\n", "reply"), ("\r\n", "amq.gen")] {
            let mut spec = QueueSpec {
                name: String::new(),
                passive: false,
                durable: false,
                exclusive: true,
                auto_delete: false,
                nowait: false,
                arguments: FieldTable::new().with("x-name-prefix", asked),
            };
            assert_eq!(name_prefix(&mut spec).unwrap(), expected);
        }
    }
}
