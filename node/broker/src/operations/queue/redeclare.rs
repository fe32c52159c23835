//! Declaring a queue that exists.
//!
//! The deletion of an auto-delete, exclusive or expired queue is decided some time before its record is removed. A
//! declare in between must not succeed on the old queue, or the deletion would discard what the client publishes next.

use std::borrow::Cow;
use std::time::Duration;

use std::sync::Arc;
use tokio::time::Instant;
use warren_error::{BrokerError, Precondition, no_queue};

use warren_cluster::metadata::in_line_of;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Queue, QueueKind};
use warren_proto::table::FieldTable;
use warren_queues::quorum::PriorityMode;

use super::{QueueDeclared, QueueSpec, STATS_TIMEOUT, locked};
use crate::access::Resource;
use crate::operations::arguments::{self, Named};
use crate::operations::{Context, Topology};

/// How long a declare with `nowait` waits for an unavailable queue.
const NOWAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a declare waits for another connection's exclusive queue: a client can reconnect faster than its last
/// connection is torn down.
const OWNER_GRACE: Duration = Duration::from_millis(500);
const OWNER_POLL: Duration = Duration::from_millis(20);

impl Topology {
    /// [`queue_declare`](Self::queue_declare) that waits up to a minute for a classic queue whose node has crashed, if
    /// the caller has a connection. A request over HTTP has none.
    #[warren_env::boxed]
    pub async fn queue_declare_waiting(&self, cx: &Context, spec: QueueSpec) -> Result<QueueDeclared, BrokerError> {
        let since = warren_env::time::Instant::now();
        loop {
            let existing = self.metadata.queue_target(&cx.vhost, &spec.name).filter(|_| cx.connection != 0);
            match (self.queue_declare(cx, spec.clone()).await, existing) {
                (Err(error), Some(target)) if self.router.await_home(&target, &error, since).await => {}
                (outcome, _) => return outcome,
            }
        }
    }

    pub(super) async fn declare_passive(&self, cx: &Context, spec: &QueueSpec) -> Result<QueueDeclared, BrokerError> {
        self.access.check_any(&cx.user, &cx.vhost, Resource::Queue(&spec.name)).await?;
        let missing = || no_queue(&cx.vhost, &spec.name);
        let target =
            self.metadata.find(|| self.metadata.queue_target(&cx.vhost, &spec.name)).await.ok_or_else(missing)?;
        match self.check_exclusive(cx, &target.record()) {
            Ok(()) => self.renew(&target, spec).await?.ok_or_else(missing),
            Err(_) if self.router.is_being_deleted(&target).await => Err(missing()),
            Err(error) => Err(error),
        }
    }

    /// Declares an existing queue. Returns `None` if the queue was being deleted: its record is gone then, and the
    /// caller starts over.
    pub(super) async fn redeclare(
        &self,
        cx: &Context,
        target: &QueueTarget,
        kind: QueueKind,
        spec: &QueueSpec,
    ) -> Result<Option<QueueDeclared>, BrokerError> {
        let existing = target.record();

        if self.router.has_ended_with_home(target) {
            let vhost = &*existing.vhost;
            tracing::info!(queue = &*existing.name, vhost, "replacing a transient queue whose node has ended");
        } else if let Err(conflict) = self.check_equivalent(cx, &existing, kind, spec) {
            // A conflict with a queue that is about to be deleted does not count.
            let mut grace = Duration::ZERO;
            if let Some(owner) = existing.exclusive_owner.filter(|_| self.check_exclusive(cx, &existing).is_err()) {
                self.router.await_close_of(owner.node, owner.connection).await;
                grace = OWNER_GRACE;
            }
            let deadline = Instant::now() + grace;
            while !self.lost_its_owner(&existing) && !self.router.is_being_deleted(target).await {
                if Instant::now() >= deadline && !self.queue_transport.is_being_evicted(target) {
                    return Err(conflict);
                }
                tokio::time::sleep(OWNER_POLL).await;
            }
        } else if let Some(declared) = self.renew_after_closes(target, spec).await? {
            return Ok(Some(declared));
        }

        in_line_of(Some(Arc::clone(&existing.vhost)), self.delete_queue(&existing)).await?;
        Ok(None)
    }

    /// The last consumer of an auto-delete queue may belong to the client's former connection. Its end would delete the
    /// queue right after this declare.
    async fn renew_after_closes(
        &self,
        target: &QueueTarget,
        spec: &QueueSpec,
    ) -> Result<Option<QueueDeclared>, BrokerError> {
        let declared = self.renew(target, spec).await?;
        if !spec.auto_delete || spec.exclusive || declared.as_ref().is_none_or(|declared| declared.consumers == 0) {
            return Ok(declared);
        }
        self.router.await_closes().await;
        self.renew(target, spec).await
    }

    async fn renew(&self, target: &QueueTarget, spec: &QueueSpec) -> Result<Option<QueueDeclared>, BrokerError> {
        let stats = if spec.nowait {
            self.router.renew(target, NOWAIT_TIMEOUT).await.unwrap_or_else(|_| Some(Default::default()))
        } else {
            self.router.renew(target, STATS_TIMEOUT).await?
        };
        Ok(stats.map(|stats| QueueDeclared {
            name: spec.name.clone(),
            messages: stats.ready,
            created: false,
            consumers: stats.consumer_count(),
        }))
    }

    /// Adds the node's default priority mode to arguments that name none, so that they compare as they take effect.
    fn with_priority_mode<'a>(&self, arguments: &'a FieldTable) -> Cow<'a, FieldTable> {
        match (arguments.get("x-priority-mode"), self.config.queues.default_priority_mode) {
            (None, PriorityMode::Fair) => Cow::Owned(arguments.clone().with("x-priority-mode", "fair")),
            _ => Cow::Borrowed(arguments),
        }
    }

    fn check_equivalent(
        &self,
        cx: &Context,
        existing: &Queue,
        kind: QueueKind,
        spec: &QueueSpec,
    ) -> Result<(), BrokerError> {
        let named = Named { vhost: &cx.vhost, name: &spec.name };
        self.check_exclusive(cx, existing)?;
        if existing.exclusive_owner.is_some() != spec.exclusive {
            return Err(locked(existing));
        }

        if self.config.queues.relaxed_redeclaration && (existing.kind, kind) == (QueueKind::Quorum, QueueKind::Classic)
        {
            return match_any_set(existing, |set| arguments::equivalent_across_types(set, &spec.arguments, named));
        }

        let flags =
            [("durable", spec.durable, existing.durable), ("auto_delete", spec.auto_delete, existing.auto_delete)];
        for (field, received, current) in flags {
            if received != current {
                return Err(Precondition::InequivalentProperty {
                    argument: field.to_string(),
                    kind: "queue",
                    name: existing.name.to_string(),
                    vhost: existing.vhost.to_string(),
                    received: received.to_string(),
                    current: current.to_string(),
                }
                .into());
            }
        }
        if kind != existing.kind {
            return Err(Precondition::InequivalentProperty {
                argument: "x-queue-type".to_string(),
                kind: "queue",
                name: existing.name.to_string(),
                vhost: existing.vhost.to_string(),
                received: kind.name().to_string(),
                current: existing.kind.name().to_string(),
            }
            .into());
        }

        if kind == QueueKind::Stream {
            arguments::same_initial_offset(existing, &spec.arguments, named)?;
        }
        let wanted = self.with_priority_mode(&spec.arguments);
        match_any_set(existing, |set| {
            arguments::equivalent(existing.kind, &self.with_priority_mode(set), &wanted, named)?;
            arguments::warn_of_unapplied(existing.kind, set, &spec.arguments, named);
            Ok(())
        })
    }
}

/// Succeeds if `compare` accepts the queue's current arguments or one of its former sets. The error is that for the
/// current arguments.
fn match_any_set(queue: &Queue, compare: impl Fn(&FieldTable) -> Result<(), BrokerError>) -> Result<(), BrokerError> {
    let compare = |set: &[u8]| compare(&FieldTable::decode_bare(set).unwrap_or_default());
    match compare(&queue.arguments) {
        Err(_) if queue.former_arguments().iter().any(|set| compare(set).is_ok()) => Ok(()),
        outcome => outcome,
    }
}
