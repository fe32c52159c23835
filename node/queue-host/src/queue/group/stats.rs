//! A quorum queue's statistics.

use std::sync::Arc;

use warren_proto::ids::{GroupId, NodeId, Reference, SessionRef};
use warren_queues::quorum::{ConsumerStatus, GroupSize, Mode};
use warren_queues::{ConsumerKey, ConsumerRef, Inventory};
use warren_raft::machine::GroupCx;

use super::QuorumMachine;
use super::replica::Replica;
use crate::queue::inspect::PEEK_BYTES;
use crate::queue::pins::PinnedRanges;
use crate::queue_rpc::protocol::{BatchRoom, Body, ConsumerStats, Continuity, Delivery, QueueEvent, QueueStats};

impl QuorumMachine {
    /// Up to `count` messages from `offset` on: the ready ones, and then those that wait.
    pub fn peek(&self, offset: usize, count: usize) -> Vec<Delivery> {
        let mut room = BatchRoom::new(PEEK_BYTES);
        let all = self.replica.queue.peek().chain(self.replica.queue.peek_waiting());
        let messages = all.skip(offset).take(count).take_while(|message| room.take(message.size));
        messages
            .map(|message| Delivery {
                msg_id: 0,
                acquired_count: message.acquired_count,
                delivery_count: message.delivery_count,
                body: Body::InLog(message.reference, message.annotations),
            })
            .collect()
    }

    /// The oldest unacknowledged message of each consumer that has one, for at most `count` consumers.
    pub fn peek_held(&self, count: usize) -> Vec<(ConsumerKey, Delivery)> {
        let mut room = BatchRoom::new(PEEK_BYTES);
        let oldest = |key: ConsumerKey| Some((key, self.replica.queue.held(&ConsumerRef::Key(key), 0).next()?));
        let held = self.replica.queue.consumers().filter_map(|consumer| oldest(consumer.key)).take(count);
        held.take_while(|(_, message)| room.take(message.size))
            .map(|(key, message)| {
                let body = Body::InLog(message.reference, message.annotations);
                let (acquired_count, delivery_count) = (message.acquired_count, message.delivery_count);
                (key, Delivery { msg_id: message.msg_id, acquired_count, delivery_count, body })
            })
            .collect()
    }

    /// The sizes of up to `count` of the largest message groups, each with a message that has the group's name.
    pub fn largest_groups(&self, count: usize) -> Vec<(u64, Body)> {
        let mut room = BatchRoom::new(PEEK_BYTES);
        let describe = |GroupSize { messages, sample, .. }| {
            (messages, if room.take(sample.size) { Body::InLog(sample.reference, None) } else { Body::Gone })
        };
        self.replica.queue.largest_groups(count).into_iter().map(describe).collect()
    }

    /// The replicated state.
    pub fn state(&self) -> &warren_queues::quorum::Queue {
        &self.replica.queue
    }

    /// Lists all messages, and returns a pin that keeps their log entries until it is dropped.
    pub(crate) fn scan(&self) -> (Inventory, Arc<PinnedRanges>) {
        (self.replica.queue.inventory(), self.replica.pins.pin_ranges(self.replica.queue.live()))
    }

    /// Lists the waiting results for each of their targets, and keeps their log entries. `None` stands for the results
    /// that have no target.
    pub(crate) fn scan_results(&self) -> (Vec<(Option<GroupId>, Inventory)>, Arc<PinnedRanges>) {
        let results = self.replica.queue.results();
        let mut lists = Vec::new();
        for target in results.targets() {
            let mut owed = Inventory::default();
            owed.extend(results.envelopes(target, 0).map(|envelope| envelope.letter.listed()));
            lists.push((Some(target), owed));
        }

        let mut unrouted = Inventory::default();
        unrouted.extend(results.unrouted(0).map(|(_, letter)| letter.listed()));
        lists.extend((unrouted.len() > 0).then_some((None, unrouted)));

        let entries = results.letters().map(|letter| Reference(letter.position).index());
        (lists, self.replica.pins.pin_ranges(entries.map(|index| index..=index).collect()))
    }

    pub(crate) fn log_usage(&self) -> (u64, u64) {
        let overview = self.replica.queue.overview();
        (
            overview.bytes
                + overview.bytes_dead.max(self.replica.queue.outbox().bytes())
                + self.replica.queue.results().bytes(),
            self.replica.queue.reclaimable_bytes(),
        )
    }

    /// The queue's depths and consumers.
    pub fn stats(&self) -> QueueStats {
        self.replica.stats()
    }
}

impl Replica {
    /// Replies to a request for the statistics. A declare needs only the counts.
    pub(super) fn send_stats(&self, session: SessionRef, correlation: u64, is_declare: bool, cx: &GroupCx<'_>) {
        let stats = Box::new(if is_declare { self.counts() } else { self.stats() });
        self.send_event(session, cx, QueueEvent::Stats { correlation, stats });
    }

    /// The reply to a declare.
    fn counts(&self) -> QueueStats {
        let (ready, consumers) = self.queue.ready_and_consumers();
        let absent = self.queue.suspected_consumers().filter(|(key, session)| self.is_absent(*key, session.node));
        QueueStats::of_declare(ready, consumers.saturating_sub(absent.count() as u64))
    }

    /// Whether a suspected consumer is kept only in case its evicted node returns, and so is neither listed nor
    /// counted. A consumer that still holds messages or is the single active one is shown, since others wait for it.
    fn is_absent(&self, key: ConsumerKey, node: NodeId) -> bool {
        self.queue.disconnected_holder(key).is_none() && self.context.queue_transport.is_evicted(node)
    }

    fn stats(&self) -> QueueStats {
        let overview = self.queue.overview();
        let longest_waiting = self.queue.longest_waiting();
        QueueStats {
            ready: overview.ready,
            unacknowledged: overview.unacked,
            ready_bytes: overview.bytes_ready,
            unacknowledged_bytes: overview.bytes_unacked,
            publishers: overview.publishers,
            publisher_sessions: self.queue.publishers().take(QueueStats::LISTED_PUBLISHERS).collect(),
            oldest: longest_waiting.first().map(|oldest| self.queue.arrival_of(*oldest)),
            longest_waiting,
            dead: overview.dead.max(self.queue.outbox().len()),
            dead_bytes: overview.bytes_dead.max(self.queue.outbox().bytes()),
            results: self.queue.results().len(),
            result_bytes: self.queue.results().bytes(),
            delayed: overview.delayed,
            delayed_bytes: overview.bytes - overview.bytes_ready - overview.bytes_unacked,
            returned: overview.ready_returned,
            by_priority: self.queue.ready_by_priority().collect(),
            delayed_until: self.queue.delayed_until(),
            delivery_limit: self.queue.config().delivery_limit,
            delayed_retry: self.queue.config().delayed_retry,
            unlisted_consumers: 0,
            gates: self.queue.gate_counts(),
            transient: 0,
            transient_bytes: 0,
            in_memory: 0,
            continuity: Some(Continuity::here(
                self.queue.latest_purge(),
                self.queue.drops(),
                self.context.sessions.incarnation(),
            )),
            memory_bytes: self.queue.memory_bytes(),
            consumers: self
                .queue
                .consumers()
                .filter(|c| c.status != ConsumerStatus::Suspected || !self.is_absent(c.key, c.id.session.node))
                .map(|c| ConsumerStats {
                    tag: c.id.tag.clone(),
                    session: c.id.session,
                    ack_required: c.meta.ack,
                    prefetch: match c.mode {
                        Mode::SimplePrefetch(n) => n,
                        Mode::Credited { .. } => 0,
                    },
                    status: c.status,
                    priority: c.priority,
                    unacknowledged: Some(c.num_checked_out as u64),
                    oldest_delivery: self.queue.oldest_delivery(c.key),
                    arguments: c.meta.args.clone(),
                    exclusive: self.queue.exclusive_consumer() == Some(c.key),
                    user: String::from_utf8_lossy(&c.meta.username).into_owned(),
                })
                .collect(),
        }
    }
}
