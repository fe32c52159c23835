//! What one consumer tells the ledger.

use std::rc::Rc;

use super::Ledger;
use crate::clients::receiver::{Mode, Settlement};
use crate::system::now;
use crate::trace::note;

#[derive(Debug)]
pub(super) struct Consumer {
    /// Its name in the trace.
    pub id: u64,
    pub node: usize,
    pub stage: usize,
    pub opened_at: u64,
    pub left_at: Option<u64>,
    /// Its socket may stay open after it has left, until its session is taken over.
    pub lingers: bool,
    /// When the broker accepted the next connection of its session.
    pub taken_over_at: Option<u64>,
    /// It sees every dead letter as marked, as `first-acquirer` of AMQP 1.0 has it.
    pub sees_deaths_as_marks: bool,
    /// Its channel has a global prefetch limit, and gives back what it cannot take.
    pub shares_window: bool,
}

#[derive(Debug)]
pub(super) struct Delivery {
    pub message: u64,
    /// An index into the ledger's consumers.
    pub consumer: usize,
    pub at: u64,
    pub redelivered: bool,
    pub settled: Option<(Settlement, u64)>,
}

/// Stands for a delivery until it is settled.
pub struct Held(usize);

/// One connection of a consumer. Dropping it says that the consumer has left.
pub struct Subscription {
    ledger: Rc<Ledger>,
    consumer: usize,
}

impl Subscription {
    /// To be called before the client connects: the broker may deliver to one that never learns that it has subscribed.
    pub fn open(ledger: &Rc<Ledger>, id: u64, node: usize, queue: &str) -> Self {
        let stage = ledger.promises.stages.iter().position(|stage| stage.queue == queue).expect("the queue is a stage");
        let consumers = &mut ledger.entries.borrow_mut().consumers;
        consumers.push(Consumer {
            id,
            node,
            stage,
            opened_at: now(),
            left_at: None,
            lingers: false,
            taken_over_at: None,
            sees_deaths_as_marks: false,
            shares_window: false,
        });
        Subscription { ledger: Rc::clone(ledger), consumer: consumers.len() - 1 }
    }

    /// For a connection of an MQTT session, whose queue is the only stage and has no other consumer. To be called once
    /// the broker has accepted the connection.
    pub fn resume(ledger: &Rc<Ledger>, id: u64, node: usize) -> Self {
        if let Some(previous) = ledger.entries.borrow_mut().consumers.last_mut() {
            previous.taken_over_at = Some(now());
        }

        let subscription = Subscription::open(ledger, id, node, &ledger.promises.stages[0].queue);
        ledger.entries.borrow_mut().consumers[subscription.consumer].lingers = true;
        subscription
    }

    pub fn sharing_window(self) -> Self {
        self.ledger.entries.borrow_mut().consumers[self.consumer].shares_window = true;
        self
    }

    pub fn set_mode(&self, mode: Mode) {
        self.ledger.entries.borrow_mut().consumers[self.consumer].sees_deaths_as_marks = mode == Mode::Amqp10;
    }

    pub fn deliver(&self, id: u64, redelivered: bool) -> Held {
        let ledger = &*self.ledger;
        let Consumer { id: consumer, stage, .. } = ledger.entries.borrow().consumers[self.consumer];
        if let Some(check) = ledger.check.get().filter(|_| ledger.promises.stages[stage].queue == ledger.name) {
            check(ledger, id);
        }

        let entries = &mut *ledger.entries.borrow_mut();
        let verb = if redelivered { "redelivered" } else { "delivered" };
        note!("{}#{id} {verb} to c{consumer} by {}", ledger.name, ledger.promises.stages[stage].queue);

        let index = entries.deliveries.len();
        entries.deliveries.push(Delivery {
            message: id,
            consumer: self.consumer,
            at: now(),
            redelivered,
            settled: None,
        });
        let message = &mut entries.messages[id as usize];
        message.deliveries.push(index);
        ledger.check_refusal(id, message);
        Held(index)
    }

    pub fn settle(&self, Held(index): Held, settlement: Settlement) {
        let entries = &mut *self.ledger.entries.borrow_mut();
        let delivery = &mut entries.deliveries[index];
        note!("{}#{} {settlement:?} by c{}", self.ledger.name, delivery.message, entries.consumers[self.consumer].id);
        delivery.settled = Some((settlement, now()));
        entries.messages[delivery.message as usize].is_consumed |= settlement == Settlement::Ack;
    }

    /// A delivery that is acknowledged at once.
    pub fn consume(&self, id: u64, redelivered: bool) {
        self.settle(self.deliver(id, redelivered), Settlement::Ack);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let consumer = &mut self.ledger.entries.borrow_mut().consumers[self.consumer];
        note!("c{} leaves", consumer.id);
        consumer.left_at = Some(now());
    }
}
