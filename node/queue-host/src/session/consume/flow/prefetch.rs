//! Applies the prefetch limit that a session's consumers share (`basic.qos` with `global`).
//!
//! Each queue may assign a consumer up to the whole limit, so the session can be sent more than it may deliver. While
//! the [window](super::window) is full, the consumers are therefore *withheld*: their queues take back what the client
//! has not seen, and serve other consumers. Once there is room, they attach again, in turn.

use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId};

use crate::queue_rpc::protocol::{QueueReply, QueueRequest};
use crate::session::consume::Consuming;
use crate::session::driver::Driver;

impl Consuming {
    pub fn shared_limit(&self) -> u16 {
        self.window.limit()
    }

    /// Sets the shared limit, and applies it to the running consumers.
    pub fn limit_all(&mut self, driver: &mut Driver, limit: u16) {
        self.window.set_limit(limit);
        for number in self.consumers.tags().map(|(_, number)| number).collect::<Vec<_>>() {
            self.update_prefetch(driver, number);
        }
        self.serve_waiting(driver);
    }

    /// Tells a consumer's queue its new prefetch, by attaching it again under the same tag.
    fn update_prefetch(&mut self, driver: &mut Driver, number: u32) {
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
        if consumer.is_withheld {
            // Send nothing now. The stored attach has the new prefetch, and is sent when the consumer resumes.
            return;
        }

        let group = consumer.group;
        let attach = attach.clone();
        let correlation = driver.command(group, attach);
        // If a reattach is pending, wait for the reply to this newer attach instead.
        let attaching = &mut self.consumers[number as usize].attaching;
        *attaching = attaching.and(correlation);
    }

    /// Enforces the prefetch limit that the consumers share. If it is reached, pauses them and has their queues take
    /// back the deliveries that the client has not seen. Otherwise serves up to `turns` waiting consumers, not counting
    /// `no_ack` ones. Returns true if it may have queued commands, which the session should flush at once.
    #[inline]
    pub fn share_window(&mut self, driver: &mut Driver, turns: usize) -> bool {
        if self.window.limit() == 0 {
            return false;
        }

        if self.window.is_full() { self.withhold_all(driver) } else { self.give_turns(driver, turns) }
    }

    /// Withholds all consumers. Does nothing and returns false if they do not compete for the window, or if they were
    /// withheld too recently.
    fn withhold_all(&mut self, driver: &mut Driver) -> bool {
        // A single consumer need not be withheld, because its prefetch already stops its queue. The exception is when
        // deliveries to earlier consumers fill part of the window, so that it has to wait.
        let is_contended = self.consumers.tags().len() > 1 || self.window.has_waiting();
        if !is_contended || !self.window.start_withholding(Instant::now()) {
            return false;
        }

        // Consumers with the fewest unsettled deliveries resume first. The sort also makes the order the same in every
        // run.
        let mut numbers: Vec<u32> = self.consumers.tags().map(|(_, number)| number).collect();
        numbers.sort_unstable_by_key(|number| (self.consumers[*number as usize].unsettled, *number));
        for number in numbers {
            if self.withhold(driver, number) {
                self.window.wait(number);
            }
        }
        true
    }

    /// Gives back what a consumer's client has not seen, and stops its deliveries. Returns false if it is withheld
    /// already, or cannot be.
    pub(in crate::session::consume) fn withhold(&mut self, driver: &mut Driver, number: u32) -> bool {
        let consumer = &mut self.consumers[number as usize];
        let Some(stream) = driver.streams.get_mut(&consumer.group) else { return false };
        let is_supported = stream.target().kind == QueueKind::Classic;
        // Skip a consumer with an unanswered attach, because the reply may change the key that `Withhold` names.
        if !is_supported || !consumer.shares_window || consumer.is_withheld || consumer.attaching.is_some() {
            return false;
        }

        self.last_tag += 1;
        let request = QueueRequest::Withhold {
            key: consumer.handle.key,
            from_msg_id: consumer.next_msg_id,
            serial: self.last_tag,
        };
        consumer.withholding = stream.command(request);
        consumer.is_withheld = true;
        consumer.resync = None;
        true
    }

    /// Completes the withholding that this reply answers, if there is one.
    pub(in crate::session::consume) fn on_withhold_reply(
        &mut self,
        driver: &mut Driver,
        group: GroupId,
        correlation: u64,
        leader: NodeId,
        reply: &QueueReply,
    ) {
        let Some((number, _)) = self.consumers.of(group).find(|(_, c)| c.withholding == Some(correlation)) else {
            return;
        };
        let consumer = &mut self.consumers[number];
        consumer.withholding = None;

        // Skip the ids of the deliveries that the queue took back. Copies of them may still arrive, and must not reach
        // the client.
        if let QueueReply::Credited(state) = reply {
            consumer.next_msg_id = consumer.next_msg_id.max(state.next_msg_id);
        }
        // Ask for missed deliveries in two cases. If the consumer resumed before this reply, its new deliveries were
        // ignored. If the queue has forgotten the consumer, the answer to the request makes it attach again.
        let must_ask = !consumer.is_withheld || matches!(reply, QueueReply::NotFound);
        if must_ask && !consumer.cancelled && consumer.attaching.is_none() {
            consumer.request_missed(leader, &mut driver.requests);
        }
    }

    /// Gives as many waiting consumers their turn as the window has room for.
    pub(in crate::session::consume) fn serve_waiting(&mut self, driver: &mut Driver) {
        self.give_turns(driver, self.window.room());
    }

    /// Resumes waiting consumers, or fetches the deliveries that were held back. Returns whether any has resumed.
    fn give_turns(&mut self, driver: &mut Driver, mut turns: usize) -> bool {
        let mut has_resumed = false;
        while turns > 0
            && let Some(number) = self.window.next_waiting()
        {
            let Some(consumer) = self.consumers.get_mut(number as usize).filter(|c| !c.cancelled) else { continue };
            let Some(stream) = driver.streams.get_mut(&consumer.group) else { continue };

            if consumer.is_withheld {
                // Do not resume a consumer that is being cancelled: the attach would undo the cancel.
                let Some(attach) = consumer.attach.as_deref().filter(|_| !consumer.cancelling) else { continue };
                consumer.attaching = stream.command(attach.clone());
                consumer.is_withheld = false;
                has_resumed = true;
            } else if let Some(leader) = stream.leader().filter(|_| consumer.resync.is_some()) {
                consumer.request_missed(leader, &mut driver.requests);
            } else {
                continue;
            }
            turns -= usize::from(!consumer.no_ack);
        }
        has_resumed
    }
}
