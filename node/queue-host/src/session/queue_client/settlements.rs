//! Gathers what consumers settle between two flushes into few commands.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_proto::ids::Reference;
use warren_queues::{MsgIds, Run};

use super::QueueClient;
use crate::queue_rpc::protocol::{QueueRequest, Settlement};

/// Who settles: the consumer that the queue knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerHandle {
    /// Tag at the queue.
    pub tag: Bytes,
    /// Key at the queue.
    pub key: Reference,
}

#[derive(Debug)]
pub(super) struct PendingSettlement {
    consumer: ConsumerHandle,
    settlement: Settlement,
    ids: MsgIds,
}

impl QueueClient {
    /// Adds the settlement of a delivery to the next request; settlements of one kind to one consumer become one
    /// command.
    pub fn settle(&mut self, consumer: &ConsumerHandle, settlement: Settlement, msg_id: u64) {
        // Acknowledgements commute, so they may join an earlier run; the order of requeues is the client's.
        let joins = |p: &&mut PendingSettlement| p.settlement == settlement && p.consumer == *consumer;
        let run = match settlement {
            Settlement::Ack => {
                self.settlements.get_mut(self.ack_runs.get(&consumer.key).map_or(0, |at| *at)).filter(joins)
            }
            Settlement::Requeue { .. } | Settlement::Discard { .. } => self.settlements.last_mut().filter(joins),
        };
        match run {
            Some(run) => run.ids.push(msg_id),
            None => {
                let mut ids = MsgIds::default();
                ids.push(msg_id);
                if settlement == Settlement::Ack && !self.settlements.is_empty() {
                    self.ack_runs.insert(consumer.key, self.settlements.len());
                }
                self.settlements.push(PendingSettlement { consumer: consumer.clone(), settlement, ids });
            }
        }
    }

    /// Requeues whatever a consumer holds from a message on.
    pub fn requeue_from(&mut self, consumer: &ConsumerHandle, msg_id: u64) {
        let mut ids = MsgIds::default();
        ids.push_run(Run { start: msg_id, count: u64::MAX - msg_id });
        let settlement = Settlement::Requeue { failed: false };
        self.settlements.push(PendingSettlement { consumer: consumer.clone(), settlement, ids });
    }

    /// Turns the settlements so far into commands.
    pub fn seal_settlements(&mut self, next_correlation: &mut dyn FnMut() -> u64) {
        self.ack_runs = FxHashMap::default();
        for run in std::mem::take(&mut self.settlements) {
            let request = QueueRequest::Settle { key: run.consumer.key, settlement: run.settlement, ids: run.ids };
            self.command(next_correlation(), request);
        }
    }
}
