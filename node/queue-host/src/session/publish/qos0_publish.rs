//! Gathers a session's publishes to MQTT QoS 0 queues. Nothing is kept after a flush.
//!
//! These queues confirm nothing, so their publisher is slowed down by congestion on the links that it uses. A paused
//! node blocks no publisher: QoS 0 messages for that node are buffered up to a limit instead.

use std::sync::Arc;

use bytes::BufMut;
use smallvec::SmallVec;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId};

use crate::mqtt::mailbox::MailBatch;
use crate::queue_rpc::protocol::QueuedMessage;
use crate::queue_rpc::queue_transport::QueueTransport;

/// Bytes at which a batch is closed. A subscriber encodes a whole batch at once.
const BATCH_BYTES: usize = 60 << 10;

/// Consecutive messages for the same mailboxes.
struct Run {
    mailboxes: SmallVec<(NodeId, GroupId), 2>,
    batch: Vec<u8>,
}

#[derive(Default)]
pub(in crate::session) struct Mail {
    runs: Vec<Run>,
    /// The nodes of mailboxes that were congested at the last flush.
    nodes: Vec<NodeId>,
}

pub(in crate::session) fn is_mailbox(target: &QueueTarget) -> bool {
    target.kind == QueueKind::MqttQos0
}

impl Mail {
    /// Adds a message for those of `targets` that are mailboxes. Returns how many are.
    #[inline]
    pub fn add(&mut self, targets: &[Arc<QueueTarget>], message: &QueuedMessage) -> usize {
        let mailboxes = || targets.iter().filter(|target| is_mailbox(target)).map(|target| (target.home, target.group));
        if mailboxes().next().is_none() {
            return 0;
        }

        if !self
            .runs
            .last()
            .is_some_and(|run| run.batch.len() < BATCH_BYTES && mailboxes().eq(run.mailboxes.iter().copied()))
        {
            self.runs.push(Run {
                mailboxes: mailboxes().collect(),
                batch: Vec::with_capacity(size_of::<u32>() + message.len()),
            });
        }

        let Some(run) = self.runs.last_mut() else { return 0 };
        run.batch.put_u32(message.len() as u32);
        run.batch.extend_from_slice(&message.head);
        run.batch.extend_from_slice(&message.body);
        run.mailboxes.len()
    }

    /// Sends each batch once to every node that has mailboxes for it.
    pub fn flush(&mut self, queue_transport: &QueueTransport) {
        for Run { mut mailboxes, batch } in std::mem::take(&mut self.runs) {
            let batch = MailBatch(batch.into());
            mailboxes.sort_unstable_by_key(|(node, _)| *node);
            for of_node in mailboxes.chunk_by(|a, b| a.0 == b.0) {
                queue_transport.to_mailboxes(of_node[0].0, of_node.iter().map(|(_, group)| *group), &batch);
                if !self.nodes.contains(&of_node[0].0) {
                    self.nodes.push(of_node[0].0);
                }
            }
        }
        self.nodes.retain(|node| queue_transport.is_congested(*node));
    }

    /// Whether the publisher should wait. Only a later flush ends the wait.
    pub fn is_held_up(&self) -> bool {
        !self.nodes.is_empty()
    }
}
