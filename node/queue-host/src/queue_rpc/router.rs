//! Finds a queue's leader and calls it, retrying across elections.

use std::sync::Arc;
use std::time::Duration;

use warren_cluster::feature_flags::FeatureFlags;
use warren_cluster::metadata::Metadata;
use warren_cluster::peer_calls::PeerCalls;
use warren_error::{BrokerError, Failure, Unavailable};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{NodeId, SessionRef};
use warren_raft::disk::DiskHealth;
use warren_raft::machine::EntryReader;
use warren_raft::transport::PeerStatus;

use crate::mqtt::takeover_wait::{IS_WRITING, TIME_LEFT};
use crate::queue_rpc::home::{StoppedPeers, home_is_down};
use crate::queue_rpc::protocol::{QueueEvent, QueueItem, QueueReply, QueueRequest, QueueStats, ToQueue, ToSession};
use crate::queue_rpc::queue_transport::QueueTransport;
use crate::queue_rpc::registry::Sessions;
use crate::queue_rpc::restarts::{HomeStatus, Restarts};
use crate::session::ClosedChannels;

/// How long an operation waits for a queue that has no leader.
pub const QUEUE_TIMEOUT: Duration = Duration::from_secs(15);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The first pause between attempts. It is short because a newly declared queue elects its leader within milliseconds.
const MIN_BACKOFF: Duration = Duration::from_millis(2);
const MAX_BACKOFF: Duration = Duration::from_millis(30);

/// The part of routing that depends on the queue type. [`QueueRouter`] documents the methods.
#[allow(missing_docs, reason = "the router documents the methods")]
pub trait QueueLocator: Send + Sync {
    fn find_leader(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId>;
    fn known_leader(&self, target: &QueueTarget) -> Option<NodeId>;
    fn home_is_lost(&self, target: &QueueTarget) -> bool;
    fn may_refuse_publishes(&self, target: &QueueTarget) -> bool;
}

/// The settings of the queues' clients: sessions and dead-letter workers.
pub struct ClientSettings {
    /// Default delivery acknowledgement timeout.
    pub consumer_timeout_ms: Option<u64>,
    /// Unconfirmed at-least-once dead letters per queue.
    pub dead_letter_prefetch: u32,
    /// Delay before a rejected or unroutable dead letter is retried.
    pub dead_letter_retry: Duration,
    /// Bytes of expired and evicted dead letters that may wait for a route on this node.
    pub unroutable_limit: u64,
}

/// What a session needs to reach any queue in the cluster.
#[derive(warren_env::SendSync)]
pub struct QueueRouter {
    /// This node.
    pub me: NodeId,
    /// This node's sessions.
    pub sessions: Arc<Sessions>,
    /// Carries requests and events.
    pub queue_transport: Arc<QueueTransport>,
    /// Says where queues are.
    pub metadata: Metadata,
    /// The feature flags, which tell which requests all nodes understand.
    pub flags: Arc<FeatureFlags>,
    /// This node's counters.
    pub stats: Arc<crate::stats::Stats>,
    /// Reads bodies from this node's log.
    pub entries: Arc<dyn EntryReader>,
    /// The disk of that log. Sessions size their windows by it, and assume that the other nodes' disks are alike.
    pub disk: Arc<DiskHealth>,
    /// What sessions are configured with.
    pub settings: ClientSettings,
    /// Finds a queue's leader.
    pub locator: Arc<dyn QueueLocator>,
    /// The streams' data.
    pub streams: Arc<crate::stream::Streams>,
    /// The messages that exchanges remember.
    pub history: Arc<warren_recent_history::RecentHistory>,
    /// Peers that have announced a clean shutdown.
    pub stopped: StoppedPeers,
    /// The peers that are expected back from a planned restart.
    pub restarts: Restarts,
    /// The publishes that closed channels have left for absent nodes.
    pub closed_channels: ClosedChannels,
}

impl QueueRouter {
    /// Registers the peer calls that concern this node's sessions.
    pub fn register_calls(self: &Arc<Self>, calls: &PeerCalls) {
        self.register_stop_calls(calls);
        self.register_closing_call(calls);
        TIME_LEFT.serve(calls, self, |router, claim| async move { Ok(router.takeover_time_left(&claim)) });
        IS_WRITING.serve(calls, self, |router, claim| async move { Ok(router.is_takeover_writing(&claim)) });
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// Sessions of this node.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// The transport for requests to queues and events to sessions.
    pub fn queue_transport(&self) -> &QueueTransport {
        &self.queue_transport
    }

    /// The metadata tree.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Feature flags and deprecated features.
    pub fn feature_flags(&self) -> &Arc<FeatureFlags> {
        &self.flags
    }

    /// Reads message bodies of quorum queues from this node's log.
    pub fn entry_reader(&self) -> Arc<dyn EntryReader> {
        Arc::clone(&self.entries)
    }

    /// The node to send a queue's requests to: the leader if known, otherwise each member in turn, with `member` as the
    /// cursor.
    pub fn find_leader(&self, target: &QueueTarget, member: &mut usize) -> Option<NodeId> {
        self.locator.find_leader(target, member)
    }

    /// An unreplicated queue's node, or else the leader that this node's member of the queue follows. `None` if this
    /// node has no member, or the member knows no leader.
    pub(crate) fn known_leader(&self, target: &QueueTarget) -> Option<NodeId> {
        self.locator.known_leader(target)
    }

    /// Whether an unreplicated queue's node is gone, and the queue is not about to be deleted as a result.
    pub fn home_is_lost(&self, target: &QueueTarget) -> bool {
        self.locator.home_is_lost(target)
    }

    /// Whether a queue lacks its node or its majority only because of nodes that are suspected or expected back from a
    /// restart. Both conditions end within `net_ticktime`.
    pub fn is_paused(&self, target: &QueueTarget) -> bool {
        if let Some(home) = target.location().sole_node() {
            return self.queue_transport.status(home) == PeerStatus::Suspected
                || self.home_status(target) == HomeStatus::Restarting;
        }
        self.is_absent(target) && !self.has_lost_majority(target)
    }

    /// Whether publishes wait for nodes of the queue to return, because it is [paused](Self::is_paused) or
    /// [lacks a majority](Self::lacks_majority).
    pub(crate) fn is_awaited(&self, target: &QueueTarget) -> bool {
        self.is_paused(target) || self.lacks_majority(target)
    }

    /// Whether a replicated queue can take nothing until lost nodes return, or an operator shrinks or deletes it.
    pub(crate) fn lacks_majority(&self, target: &QueueTarget) -> bool {
        // A queue that was shrunk by force has a leader before its record names the remaining members.
        self.has_lost_majority(target)
            && self.known_leader(target).is_none_or(|leader| !self.queue_transport.is_up(leader))
            && self.metadata.has_queue(target.group)
    }

    /// Whether a replicated queue has lost its majority. A node counts as lost if it is gone and not expected back.
    fn has_lost_majority(&self, target: &QueueTarget) -> bool {
        let members = target.members();
        let may_return = |node| self.is_expected_back(node) || !self.queue_transport.is_gone(node);
        target.location().sole_node().is_none()
            && members.iter().filter(|member| may_return(member.node)).count() <= members.len() / 2
    }

    /// Whether a queue lacks its node or its majority, for whatever reason.
    pub(crate) fn is_absent(&self, target: &QueueTarget) -> bool {
        if let Some(home) = target.location().sole_node() {
            return !self.queue_transport.is_up(home) || self.is_expected_back(home);
        }
        let members = target.members();
        members.iter().filter(|member| self.queue_transport.is_up(member.node)).count() <= members.len() / 2
    }

    /// Whether a queue may refuse what is published to it, because it has a limit.
    pub(crate) fn may_refuse_publishes(&self, target: &QueueTarget) -> bool {
        self.locator.may_refuse_publishes(target)
    }

    /// Sends a request to a queue, retrying until its leader replies or [`QUEUE_TIMEOUT`] has passed.
    #[warren_env::boxed]
    pub async fn call_queue(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        request: QueueRequest,
    ) -> Result<QueueReply, BrokerError> {
        self.call_queue_at(from, target, request).await.map(|(_, reply)| reply)
    }

    /// Like [`Self::call_queue`], and also returns the node that replied.
    #[warren_env::boxed]
    pub async fn call_queue_at(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        request: QueueRequest,
    ) -> Result<(NodeId, QueueReply), BrokerError> {
        self.call_queue_behind(from, target, &[], request).await
    }

    /// Like [`Self::call_queue_at`], but each attempt sends `preamble` ahead of the request: commands of the session,
    /// with their correlation ids.
    pub(super) async fn call_queue_behind(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        preamble: &[(u64, QueueRequest)],
        request: QueueRequest,
    ) -> Result<(NodeId, QueueReply), BrokerError> {
        let deadline = tokio::time::Instant::now() + QUEUE_TIMEOUT;
        let mut response;
        loop {
            response = self
                .ask_queue(from, target, preamble, QUEUE_TIMEOUT, |correlation| QueueItem::Command {
                    correlation,
                    request: request.clone(),
                })
                .await?;

            if response.event.needs_bodies() {
                let entries = self.entry_reader();
                let group = target.group;
                let loading = warren_env::blocking::spawn(move || {
                    response.event.load(group, &entries);
                    response
                });
                response =
                    loading.await.map_err(|e| BrokerError::from(Failure::TaskFailed { cause: e.to_string() }))?;
            }

            // Ask again while the body is unreadable. The leader returns the same message once its log is repaired, and
            // so does a new leader.
            if !response.event.is_unreadable() || tokio::time::Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(MAX_BACKOFF).await;
        }

        match response.event {
            QueueEvent::Replied { reply, .. } => match reply {
                QueueReply::Unsupported => {
                    Err(Failure::OutdatedMember { queue: target.name.to_string(), vhost: target.vhost.to_string() }
                        .into())
                }
                QueueReply::NotFound
                    if matches!(request, QueueRequest::Attach { .. } | QueueRequest::Dequeue { .. }) =>
                {
                    Err(warren_error::no_queue(&target.vhost, &target.name))
                }
                reply => Ok((response.leader, reply)),
            },
            other => Err(Failure::UnexpectedReply { from: "queue", reply: format!("{other:?}") }.into()),
        }
    }

    /// A queue's stats from its leader.
    #[warren_env::boxed]
    pub async fn queue_stats(&self, target: &QueueTarget, timeout: Duration) -> Result<QueueStats, BrokerError> {
        let from = self.nobody();
        let reply = self
            .ask_queue(from, target, &[], timeout, |correlation| QueueItem::Stat { correlation, renew: false })
            .await?;
        match reply.event {
            QueueEvent::Stats { stats, .. } => Ok(*stats),
            other => Err(Failure::UnexpectedReply { from: "queue", reply: format!("{other:?}") }.into()),
        }
    }

    /// A queue's stats once it has applied the settlements that its leader has received. That takes a log entry if a
    /// replicated queue has unacknowledged messages, so listings use [`queue_stats`](Self::queue_stats) instead.
    #[warren_env::boxed]
    pub async fn settled_stats(&self, target: &QueueTarget, timeout: Duration) -> Result<QueueStats, BrokerError> {
        let stats = self.queue_stats(target, timeout).await?;
        if stats.unacknowledged == 0 || !target.location().is_group() {
            return Ok(stats);
        }
        Ok(self.linearizable_stats(target, timeout).await?.map_or(stats, |(_, settled)| settled))
    }

    /// Stats that cover every request which the queue took before this call, with the leader that gave them. `None` if
    /// the leader changed meanwhile.
    #[warren_env::boxed]
    pub async fn linearizable_stats(
        &self,
        target: &QueueTarget,
        timeout: Duration,
    ) -> Result<Option<(NodeId, QueueStats)>, BrokerError> {
        let from = self.nobody();
        // As a barrier, send `SessionGone` for a session that never existed. It changes nothing, and every queue type
        // applies it in order with earlier requests.
        let session = SessionRef { id: u64::MAX, ..from };
        let barrier = |correlation| QueueItem::Command { correlation, request: QueueRequest::SessionGone { session } };
        let passed = self.ask_queue(from, target, &[], timeout, barrier).await?;
        if matches!(passed.event, QueueEvent::Replied { reply: QueueReply::Unsupported, .. }) {
            return Ok(None);
        }

        let stat = |correlation| QueueItem::Stat { correlation, renew: false };
        let ToSession { leader, term, event, .. } = self.ask_queue(from, target, &[], timeout, stat).await?;
        match event {
            QueueEvent::Stats { stats, .. } if leader == passed.leader && term == passed.term => {
                Ok(Some((leader, *stats)))
            }
            _ => Ok(None),
        }
    }

    /// The leader that replies for a queue.
    #[warren_env::boxed]
    pub async fn responsive_leader(&self, target: &QueueTarget, timeout: Duration) -> Option<NodeId> {
        let reply = self
            .ask_queue(self.nobody(), target, &[], timeout, |correlation| QueueItem::Stat { correlation, renew: false })
            .await;
        reply.ok().map(|reply| reply.leader)
    }

    /// Sends `item` to the queue's leader until one replies, following hints and backing off. Each attempt has a new
    /// correlation, and repeats the `preamble` first.
    pub(super) async fn ask_queue(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        preamble: &[(u64, QueueRequest)],
        timeout: Duration,
        item: impl Fn(u64) -> QueueItem,
    ) -> Result<ToSession, BrokerError> {
        let began = tokio::time::Instant::now();
        let mut deadline = began + timeout;
        let mut hint = None;
        let mut member = 0;
        let mut backoff = MIN_BACKOFF;

        loop {
            if self.metadata.projections().peek().queue_of_group(target.group).is_none() {
                return Err(warren_error::no_queue(&target.vhost, &target.name));
            }

            if let Some(leader) = hint.take().or_else(|| self.find_leader(target, &mut member)) {
                let (correlation, reply) = self.sessions.call();
                let item = item(correlation);
                let command = |(correlation, request)| QueueItem::Command { correlation, request };
                let items = preamble.iter().cloned().map(command).chain([item]).collect();
                self.queue_transport.to_queue(leader, ToQueue::new(target.group, from, items));

                let until = (tokio::time::Instant::now() + ATTEMPT_TIMEOUT).min(deadline);
                match tokio::time::timeout_at(until, reply).await {
                    Ok(Ok(ToSession { event: QueueEvent::NotLeader { leader: other, busy, .. }, .. })) => {
                        hint = other.filter(|node| !busy && *node != leader);
                    }
                    Ok(Ok(reply)) => return Ok(reply),
                    // The timeout fired very late, so this process was stalled. Extend the deadline by the lost time.
                    Err(_) if until.elapsed() > ATTEMPT_TIMEOUT => deadline += until.elapsed(),
                    Ok(Err(_)) | Err(_) => {}
                }
            } else if !target.location().is_group()
                && (self.home_is_lost(target) || began.elapsed() >= timeout.min(QUEUE_TIMEOUT))
            {
                return Err(home_is_down(target));
            }

            if tokio::time::Instant::now() >= deadline {
                return Err(
                    Unavailable::NoLeader { queue: target.name.to_string(), vhost: target.vhost.to_string() }.into()
                );
            }
            if hint.is_none() {
                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(MAX_BACKOFF);
            }
        }
    }

    /// The session identity for requests that the node makes on its own behalf.
    pub fn nobody(&self) -> SessionRef {
        SessionRef { node: self.me, incarnation: self.sessions.incarnation(), id: 0 }
    }

    /// The leader of a queue that this node knows, or else the one that replies in time.
    #[warren_env::boxed]
    pub async fn locate_leader(&self, target: &QueueTarget, timeout: Duration) -> Option<NodeId> {
        match self.locator.known_leader(target) {
            None => self.responsive_leader(target, timeout).await,
            known => known,
        }
    }
}
