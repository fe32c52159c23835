//! Applies the prefetch limit that a session's consumers share (`basic.qos` with `global`).

use warren_cluster::feature_flags::Feature;

use crate::queue_rpc::protocol::QueueRequest;
use crate::session::Session;
use crate::session::consume::consumer::SessionConsumer;
use crate::session::ordered::OrderedStream;

impl Session {
    /// The limit that [`limit_all`](Self::limit_all) set.
    pub fn shared_limit(&self) -> u16 {
        self.window.limit()
    }

    /// Limits the unacknowledged deliveries of all consumers of classic queues together, running ones included; 0 is
    /// no limit. Returns false, and changes nothing, if the deprecated feature `global_qos` is denied.
    pub fn limit_all(&mut self, limit: u16) -> bool {
        if self.router.feature_flags().permits(Feature::GlobalQos).is_err() {
            return false;
        }

        self.flush();
        self.window.set_limit(limit);
        for number in self.by_tag.values().copied().collect::<Vec<_>>() {
            self.update_prefetch(number);
        }
        self.serve_waiting();
        self.flush();
        true
    }

    /// Tells a consumer's queue its new prefetch, by attaching it again under the same tag.
    fn update_prefetch(&mut self, number: u32) {
        let consumer = &mut self.consumers[number as usize];
        if !consumer.shares_window || consumer.no_ack || consumer.cancelling {
            return;
        }

        let wanted = u32::from(self.window.cap(consumer.prefetch));
        let Some(attach) = consumer.attach.as_deref_mut() else { return };
        match attach {
            QueueRequest::Attach { prefetch, .. } if *prefetch != wanted => *prefetch = wanted,
            _ => return,
        }
        consumer.reports_sent = wanted == 0;

        let group = consumer.group;
        let attach = attach.clone();
        let correlation = self.command(group, attach);
        // This attach supersedes a reattachment in progress.
        let attaching = &mut self.consumers[number as usize].attaching;
        *attaching = attaching.and(correlation);
    }

    /// Fetches the deliveries that were held back while the window was full.
    pub(in crate::session) fn serve_waiting(&mut self) {
        let mut room = self.window.room();
        while room > 0 {
            let Some(number) = self.window.next_waiting() else { return };
            let waits = |c: &&mut SessionConsumer| !c.cancelled && c.resync.is_some();
            let Some(consumer) = self.consumers.get_mut(number as usize).filter(waits) else { continue };
            if let Some(leader) = self.streams.get(&consumer.group).and_then(OrderedStream::leader) {
                consumer.request_missed(self.me, leader, &mut self.requests);
                room -= usize::from(!consumer.no_ack);
            }
        }
    }
}
