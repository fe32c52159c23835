//! The queues of a session's own subscriptions: one for QoS 0, and one for QoS 1 and 2.
//!
//! If the session ends with its connection, the first of them is only a record and a mailbox on this node.

use std::sync::Arc;

use warren_broker::Broker;
use warren_broker::mqtt::mailbox::Mailbox;
use warren_broker::stats::{Metric, Recorder};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;

use crate::sessions::Queues;
use crate::subscriptions::SessionQueue;

#[derive(Default)]
pub struct OwnQueues {
    queues: Queues,
    /// It is opened before its queue is written, so that it misses no message.
    mailbox: Option<Box<OpenMailbox>>,
}

/// A mailbox that receives messages until it is dropped.
struct OpenMailbox {
    messages: Arc<Mailbox>,
    recorder: Recorder,
    broker: Arc<Broker>,
    group: GroupId,
}

impl Drop for OpenMailbox {
    fn drop(&mut self) {
        self.broker.queue_transport().mailboxes().close(self.group);
    }
}

impl OwnQueues {
    pub fn get(&self, which: SessionQueue) -> Option<&Arc<QueueTarget>> {
        self.queues[which as usize].as_ref()
    }

    /// The queues that exist.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<QueueTarget>> {
        self.queues.iter().flatten()
    }

    /// The places of both queues, in the order of [`SessionQueue::BOTH`].
    pub fn both(&self) -> &Queues {
        &self.queues
    }

    /// Takes over the queues that the session's earlier connections have left.
    pub fn resume(&mut self, queues: Queues) {
        debug_assert!(self.mailbox.is_none(), "a session is resumed before its first SUBSCRIBE");
        self.queues = queues;
    }

    /// Adds a queue whose record was just written.
    pub fn insert(&mut self, which: SessionQueue, queue: Arc<QueueTarget>) {
        self.queues[which as usize] = Some(queue);
    }

    /// Opens the mailbox of a planned QoS 0 queue. `recorder` counts the deliveries from it.
    pub fn open_mailbox(&mut self, broker: &Arc<Broker>, group: GroupId, soft_limit: usize, recorder: Recorder) {
        debug_assert!(self.get(SessionQueue::Qos0).is_none(), "the session has a QoS 0 queue already");
        let messages = broker.queue_transport().mailboxes().open(group, soft_limit);
        self.mailbox = Some(Box::new(OpenMailbox { messages, recorder, broker: Arc::clone(broker), group }));
    }

    #[inline]
    pub fn mailbox(&self) -> Option<&Arc<Mailbox>> {
        self.mailbox.as_ref().map(|open| &open.messages)
    }

    /// Counts messages that were sent from the mailbox as deliveries of its queue.
    #[inline]
    pub fn count_mail(&mut self, count: u64) {
        if let (1.., Some(mailbox), [Some(queue), _]) = (count, &mut self.mailbox, &self.queues) {
            mailbox.recorder.add_at(queue, Metric::DeliverNoAck, count);
            mailbox.recorder.flush();
        }
    }
}
