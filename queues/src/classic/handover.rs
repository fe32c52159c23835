//! The classic machine's side of a [handover](crate::handover).

use super::config::Config;
use super::consumer::{Consumer, DeliveryWindow, Held, Kind, Lifecycle};
use super::entry::Entry;
use super::event::Events;
use super::state::Machine;
use super::subscription::new_consumer;
use crate::checked_out::CheckedOut;
use crate::handover::{Backlog, Clients, ConsumerRole, Copies, Flow, MovedConsumer, NotCopied};
use crate::outbox::{Letter, Outbox};
use crate::quorum::DeadReason;

impl Machine {
    /// The ready, unacknowledged and dead messages from a position on.
    pub fn backlog(&self, from: u64) -> Backlog {
        self.backlog_with_letters(&Outbox::default(), from)
    }

    /// Like [`backlog`](Self::backlog), with the dead letters in the host's outbox.
    pub fn backlog_with_letters(&self, outbox: &Outbox, from: u64) -> Backlog {
        let held = self.consumers.iter().flat_map(|consumer| consumer.held.iter()).map(|(_, held)| held.entry);
        let letters = outbox.letters().map(Letter::entry).chain(self.departures.dead.iter());
        Backlog::new(letters.chain(held).chain(self.messages.iter()), from)
    }

    /// The dead letters that the host has not taken yet, in order.
    pub(crate) fn untaken_letters(&self) -> impl Iterator<Item = Letter> {
        self.departures.letters().map(|(reason, entry)| Letter::of_entry(reason, entry))
    }

    /// Adds a dead letter of a mirrored queue.
    pub(crate) fn inherit_letter(&mut self, reason: DeadReason, entry: Entry) {
        self.departures.keep(reason, entry);
    }

    /// The sessions that publish or consume here.
    pub fn sessions(&self) -> impl Iterator<Item = warren_proto::ids::SessionRef> {
        self.sessions.iter().map(|(session, _)| *session)
    }

    pub(crate) fn clients(&self) -> Clients {
        Clients {
            publishers: self.sessions.publishers().collect(),
            rejections: self.rejections.clone(),
            receipts: self.receipts.clone(),
            consumers: self.consumers.iter().map(moved).collect(),
            turns: self.consumers.service().iter().map(|(_, key)| key).collect(),
            allowance: self.allowance,
            last_key: self.last_key,
            last_active_ms: self.last_active_ms,
        }
    }

    /// Builds a machine from the messages and clients of a mirrored queue. `ready` is in the order of delivery.
    pub(crate) fn take_over(
        (config, next_position): (Config, u64),
        mut ready: impl Iterator<Item = Entry>,
        clients: Clients,
        copies: &mut Copies,
    ) -> Result<Self, NotCopied> {
        let Clients { publishers, rejections, receipts, consumers, turns, allowance, last_key, last_active_ms } =
            clients;
        let mut machine = Machine {
            config,
            next_position,
            rejections,
            receipts,
            allowance,
            ..Machine::new(last_active_ms, last_key)
        };
        ready.try_for_each(|entry| copies.claim(entry).map(|entry| machine.messages.restore_ready(entry)))?;
        for (session, next_seq) in publishers {
            machine.sessions.enqueuer_or_insert(session, &mut Events::new()).next_seq = next_seq;
        }
        consumers.into_iter().try_for_each(|consumer| machine.adopt(consumer, copies))?;
        machine.consumers.schedule_all(&turns);
        Ok(machine)
    }

    fn adopt(&mut self, moved: MovedConsumer, copies: &mut Copies) -> Result<(), NotCopied> {
        let (window, prefetch) = match moved.flow {
            Flow::Prefetch(prefetch) => (DeliveryWindow::new(prefetch, moved.meta.ack), prefetch),
            Flow::Unlimited { unsent } => (DeliveryWindow::Unsent(unsent), 0),
            Flow::Credit { credit, delivery_count } => (DeliveryWindow::Credit { credit, delivery_count }, 0),
        };
        let held = moved.held.into_iter().map(|(msg_id, entry, since_ms)| {
            let entry = copies.claim(entry)?;
            self.messages.restore_held(&entry);
            Ok((msg_id, Held { entry, since_ms }))
        });

        let mut consumer = Consumer {
            prefetch,
            meta: moved.meta,
            withholding: moved.withholding,
            cut_off: moved.cut_off,
            timeout: moved.timeout,
            held: CheckedOut::restore(moved.next_msg_id, held.collect::<Result<_, _>>()?),
            ..new_consumer(&moved.id, moved.key, Kind::Subscription, window)
        };
        consumer.common.priority = moved.priority;
        match moved.role {
            ConsumerRole::Served => self.active = self.config.single_active.then_some(moved.key),
            ConsumerRole::Exclusive => consumer.exclusive = true,
            ConsumerRole::Waiting => consumer.waiting = true,
            ConsumerRole::Cancelled => consumer.lifecycle = Lifecycle::Cancelled,
            ConsumerRole::Dequeue => consumer.kind = Kind::Dequeue,
        }

        if !consumer.finished() {
            self.attached += u64::from(consumer.attached());
            self.sessions.consumer_added(moved.id.session, &mut Events::new());
            self.consumers.insert(consumer);
        }
        Ok(())
    }
}

fn moved(consumer: &Consumer) -> MovedConsumer {
    MovedConsumer {
        id: consumer.common.id.clone(),
        key: consumer.common.key,
        priority: consumer.common.priority,
        meta: consumer.meta.clone(),
        role: match (consumer.kind, consumer.lifecycle) {
            (Kind::Dequeue, _) => ConsumerRole::Dequeue,
            (_, Lifecycle::Cancelled) => ConsumerRole::Cancelled,
            _ if consumer.waiting => ConsumerRole::Waiting,
            _ if consumer.exclusive => ConsumerRole::Exclusive,
            _ => ConsumerRole::Served,
        },
        flow: match consumer.window {
            DeliveryWindow::Held(_) => Flow::Prefetch(if consumer.meta.ack { consumer.prefetch } else { 0 }),
            DeliveryWindow::Unsent(unsent) => Flow::Unlimited { unsent },
            DeliveryWindow::Credit { credit, delivery_count } => Flow::Credit { credit, delivery_count },
        },
        withholding: consumer.withholding,
        cut_off: consumer.cut_off,
        timeout: consumer.timeout,
        next_msg_id: consumer.held.next_id(),
        held: consumer.held.iter().map(|(msg_id, held)| (msg_id, held.entry, held.since_ms)).collect(),
    }
}
