//! The outcomes that consumers give: acknowledged, requeued, rejected for good, modified.

use warren_proto::ids::Reference;

use super::Reply;
use super::command::Modify;
use super::effects::{DeadReason, Effects};
use super::handling::Key;
use super::messages::{Message, Messages, ReturnRule};
use super::state::{Meta, Queue};
use super::version::{MV2, MV10, MV11};
use crate::consumer::{ConsumerKey, ConsumerRef};
use crate::consumers::Schedulable;
use crate::defect::{Defect, broken};
use crate::msg_ids::MsgIds;

/// The command in which the values of annotations stay, if the machine version leaves them in the log.
fn logged_at(meta: &Meta) -> Option<Reference> {
    (meta.version >= MV10).then_some(meta.reference)
}

impl Queue {
    pub(super) fn settle(&mut self, meta: &Meta, consumer: &ConsumerRef, ids: &MsgIds, fx: &mut Effects) -> Reply {
        self.note_acknowledged(meta, consumer, ids);
        self.settle_with(meta, consumer, ids, DeadReason::Rejected, fx, |messages, message| {
            messages.release(&message);
            None
        })
    }

    pub(super) fn discard(
        &mut self,
        meta: &Meta,
        consumer: &ConsumerRef,
        ids: &MsgIds,
        failed: bool,
        annotations: &[(bytes::Bytes, bytes::Bytes)],
        fx: &mut Effects,
    ) -> Reply {
        self.settle_with(meta, consumer, ids, DeadReason::Rejected, fx, |messages, mut message| {
            messages.uncount_held(&message);
            message.deadline = Default::default();
            message.count(failed);
            message.annotate(annotations, logged_at(meta));
            Some(message)
        })
    }

    /// Applies a [`Return`](super::Command::Return).
    pub(super) fn give_back(
        &mut self,
        meta: &Meta,
        consumer: &ConsumerRef,
        ids: &MsgIds,
        failed: bool,
        fx: &mut Effects,
    ) -> Reply {
        // Version 1 counts a rejected message as merely returned.
        let rule = self.return_rule(meta, failed && meta.version >= MV2);
        let rule = ReturnRule { to_back: failed && self.options().requeues_to_back, ..rule };
        self.requeue(meta, consumer, ids, &rule, &[], fx)
    }

    pub(super) fn requeue(
        &mut self,
        meta: &Meta,
        consumer: &ConsumerRef,
        ids: &MsgIds,
        rule: &ReturnRule,
        annotations: &[(bytes::Bytes, bytes::Bytes)],
        fx: &mut Effects,
    ) -> Reply {
        self.settle_with(meta, consumer, ids, DeadReason::DeliveryLimit, fx, |messages, mut message| {
            message.annotate(annotations, logged_at(meta));
            messages.requeue(message, rule)
        })
    }

    pub(super) fn modify(&mut self, meta: &Meta, modify: &Modify, fx: &mut Effects) -> Reply {
        self.modify_under(meta, modify, None, fx)
    }

    /// With a `token`, the messages can be claimed while they wait for their delivery time.
    pub(super) fn modify_under(&mut self, meta: &Meta, modify: &Modify, token: Option<Key>, fx: &mut Effects) -> Reply {
        let Modify { consumer, ids, failed, undeliverable_here, deliver_at_ms, annotations } = modify;
        if *undeliverable_here {
            return self.discard(meta, consumer, ids, *failed, annotations, fx);
        }
        let deliver_at = deliver_at_ms.filter(|_| meta.version >= MV2);
        let rule = ReturnRule { deliver_at, token, ..self.return_rule(meta, *failed) };
        self.requeue(meta, consumer, ids, &rule, annotations, fx)
    }

    /// Takes messages from a consumer in the order of the ids, and then reschedules or removes that consumer. A message
    /// that `each` returns is dead-lettered for `reason`.
    fn settle_with(
        &mut self,
        meta: &Meta,
        consumer: &ConsumerRef,
        ids: &MsgIds,
        reason: DeadReason,
        fx: &mut Effects,
        mut each: impl FnMut(&mut Messages, Message) -> Option<Message>,
    ) -> Reply {
        let Some(consumer) = self.consumers.key_of(consumer).and_then(|key| self.consumers.get_mut(key)) else {
            return Reply::Ok;
        };

        let mut dead = Vec::new();
        for run in ids.runs() {
            if meta.version >= MV11 {
                consumer.widen_window(run);
            }
            consumer.held.take_run(run.start, run.count, |message| dead.extend(each(&mut self.messages, message)));
        }
        if !consumer.timed_out.is_empty() {
            ids.runs().iter().for_each(|run| consumer.timed_out_settled(run));
        }

        let key = consumer.common.key;
        let finished = consumer.finished();
        if consumer.can_receive() && !consumer.common.in_service() && !broken(Defect::CreditNotRefilled) {
            self.consumers.reschedule(key);
        } else if finished {
            self.remove_consumer(meta, key, fx);
        }
        self.dead_letter_all(reason, dead, fx);
        Reply::Ok
    }

    /// Requeues all that a consumer holds, oldest first.
    pub(super) fn return_all(&mut self, key: ConsumerKey, rule: &ReturnRule, fx: &mut Effects) {
        let Some(consumer) = self.consumers.get_mut(key) else {
            return;
        };
        let mut dead = Vec::new();
        consumer.held.take_all(|message| dead.extend(self.messages.requeue(message, rule)));
        self.dead_letter_all(DeadReason::DeliveryLimit, dead, fx);
        self.consumers.reschedule(key);
    }
}
