//! The node's side of a tool's [leases](crate::leases).

use std::time::Duration;

use bytes::Bytes;
use warren_broker::moves::queue_config;
use warren_broker::node::QUEUE_TIMEOUT;
use warren_management::Result;
use warren_proto::ids::NodeId;

use super::Node;
use crate::protocol::answers::{Drains, Leased, Moves, Survey};
use crate::protocol::{Operation, Suspension};
use crate::{Error, QueueName, Request};

/// The timeout for sending a hold to one peer. It is well below a hold's lifetime, so that a silent peer cannot make
/// the hold expire on the others.
const HOLD_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    pub(super) async fn hold(&self, hold: Suspension, ttl_ms: u32, is_forwarded: bool) {
        let ttl = Duration::from_millis(ttl_ms.into());
        match hold {
            Suspension::Moves(backup) => self.broker.sessions().move_hold().lease(backup, ttl),
            Suspension::Expiry => self.broker.queue_transport().hold_expiry(ttl),
        }
        if is_forwarded {
            return;
        }

        // Skip peers that are down. They get the hold with the first renewal after they return.
        for peer in self.broker.peers() {
            let node = NodeId::of_name(&peer.name);
            if node != self.broker.me() && self.is_up(node) {
                let request = Request::new(Operation::Hold { hold, ttl_ms }, Bytes::new());
                let _ = tokio::time::timeout(HOLD_TIMEOUT, self.forward(node, request)).await;
            }
        }
    }

    pub(super) fn own_moves(&self) -> Moves {
        // Read the count before `in_transit`, so that a message that leaves in between shows both in this reply and in
        // the next count.
        let hold = self.broker.sessions().move_hold();
        let count = hold.moves();
        let in_transit = hold.in_transit();

        let node = || self.broker.name().to_owned();
        Moves {
            moves: Some((count > 0).then(|| (node(), count)).into_iter().collect()),
            in_transit: in_transit.values().sum(),
            carriers: in_transit.keys().map(ToString::to_string).collect(),
            latest_movers: hold.latest_mover().map(|mover| (node(), mover.to_string())).into_iter().collect(),
        }
    }

    /// Gathers the counts of moves from all nodes. Returns no counts if a node is too old to report them. A node that
    /// does not reply is left out, so if it replies to only one of a backup's two requests, its count looks like a
    /// change.
    pub(super) async fn cluster_moves(&self) -> Moves {
        let mut total = self.own_moves();
        for Survey { own_moves: peer, .. } in self.survey_peers().await {
            let Some(moves) = peer.moves else { return Moves::default() };
            total.moves.get_or_insert_default().extend(moves);
            total.in_transit += peer.in_transit;
            total.carriers.extend(peer.carriers);
            total.latest_movers.extend(peer.latest_movers);
        }
        total
    }

    /// Finds deleted queues that still pass messages on. A backup must wait for them, because a deleted queue cannot be
    /// leased or scanned.
    pub(super) async fn drains(&self) -> Drains {
        let view = self.broker.metadata().projections().load();
        let vhosts: Vec<String> = view.vhosts().map(|vhost| vhost.name.to_string()).collect();

        // First wait for all nodes to apply this revision. A node that has not applied a deletion counts as draining,
        // and with frequent deletions there would always be one.
        let nodes = view.nodes().map(|node| node.id).collect();
        let _ = self.broker.metadata().await_revision(nodes, view.applied(), HOLD_TIMEOUT).await;
        let report = self.broker.queue_hosts().find_drains(&view, &vhosts).await;
        // Survey again to pass the result on to the other nodes, since this node may be down at the next backup.
        self.broker.queue_hosts().find_drains(&view, &vhosts).await;

        let queues = report.queues.into_iter().map(|(vhost, name)| QueueName { vhost, name }.to_string());
        let homes = view.nodes().filter(|node| report.homes.contains(&node.id));
        let draining = queues.chain(homes.map(|node| format!("a classic queue on node {}", node.name))).collect();

        let mut reply = Drains { draining, ..Drains::default() };
        for (kind, state) in
            [("replicated queue or exchange", report.replicated), ("classic queue", report.unreplicated)]
        {
            reply.is_draining |= state.is_draining;
            for node in view.nodes().filter(|node| state.silent.contains(&node.id)) {
                reply.notices.push(format!(
                    "node {} is down, and a deleted {kind} may still have messages to forward there, which would be missing: start that node, or forget it",
                    node.name
                ));
            }
        }
        reply
    }

    /// The surveys of the peers that answer.
    async fn survey_peers(&self) -> Vec<Survey> {
        let mut surveys = Vec::new();
        for peer in self.broker.peers() {
            let node = NodeId::of_name(&peer.name);
            if node == self.broker.me() || !self.is_up(node) {
                continue;
            }
            let survey = self.forward(node, Request::new(Operation::Survey, Bytes::new()));
            if let Ok(Ok(reply)) = tokio::time::timeout(QUEUE_TIMEOUT, survey).await
                && let Ok(survey) = reply.answer()
            {
                surveys.push(survey);
            }
        }
        surveys
    }

    pub(super) async fn lease(&self, queue: &QueueName, backup: u64, ttl_ms: u32) -> Result<Leased> {
        let target = self.target(queue).await?;
        let leased = self.broker.lease_outbox(&target, backup, Duration::from_millis(ttl_ms.into())).await;
        Ok(Leased { unbroken: leased.map_err(|_| Error::NoLeader)? })
    }

    pub(super) async fn renew(&self, queues: &[QueueName]) -> Result<()> {
        for queue in queues {
            let target = self.broker.metadata().queue_target(&queue.vhost, &queue.name);
            if let Some(target) = target.filter(|target| queue_config(&self.broker, target).expires_ms.is_some()) {
                self.broker.router().renew(&target, QUEUE_TIMEOUT).await?;
            }
        }
        Ok(())
    }
}
