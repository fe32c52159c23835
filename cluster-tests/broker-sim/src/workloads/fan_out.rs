//! Large messages go to several queues, which then share their bodies. Some queues are consumed at once, and the others
//! only late in the run. Meanwhile one node's disk keeps damaging bodies.
//!
//! Each queue has a ledger of its own, so a body that is freed too early or mixed up shows in the queue that suffers.

use std::rc::Rc;

use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{FieldTable, FieldValue, Properties};
use warren_proto::batch::MIN_SHARED_BYTES;

use super::Workload;
use crate::clients::Queue;
use crate::clients::consumer::{self, Settlement};
use crate::clients::sender::{Mode, Sender};
use crate::ledger::{Ledger, Promises};
use crate::node::HOSTS;
use crate::plan::Plan;
use crate::trace::note;
use crate::world::{Attempt, Phase, TICK, World};

/// Lower seeds have no such workload, since tests name them for what they draw.
const FIRST_SEED: u64 = 8_000;
const SEED_INTERVAL: u64 = 10;
/// Some bodies are too small to be shared, so that entries hold both kinds.
const LENGTHS: std::ops::Range<u64> = MIN_SHARED_BYTES as u64 - 1_000..24 << 10;
/// Messages without an outcome, at most.
const WINDOW: usize = 8;

impl Plan {
    /// Gives every tenth seed a fan-out in place of its first workload.
    pub fn with_fan_out(mut self, seed: u64) -> Self {
        let has_own_subject = self.strikes_conversion || self.partition_handling.is_some();
        if seed >= FIRST_SEED && seed.is_multiple_of(SEED_INTERVAL) && !has_own_subject {
            self.workloads[0] = Workload::FanOut;
            self.instances = 1;
        }
        self
    }
}

pub async fn start(world: &Rc<World>, name: &str) {
    // The faults would not tell the later ledgers that an unreplicated queue has lost their messages.
    let replicated = if world.plan.classic_copies() > 1 { QueueKind::Classic } else { QueueKind::Quorum };
    let mut ledgers: Vec<Rc<Ledger>> = Vec::new();
    for number in 0..world.number(3..7) {
        let queue = Queue::new(&format!("{name}-{number}"), world.pick(&[QueueKind::Quorum, replicated]), 3);
        queue.set_up(world).await;
        let promises = Promises::of_queue(&queue);
        let ledger = match ledgers.first() {
            Some(first) => first.open_sibling(world, &queue.name, promises),
            None => Ledger::open(world, &queue.name, promises),
        };
        ledgers.push(Rc::clone(&ledger));

        let is_slow = number % 2 == 1;
        let idle_ms = if is_slow { world.plan.duration_ms / 2..world.plan.duration_ms } else { 0..1 };
        let world = Rc::clone(world);
        tokio::task::spawn_local(async move {
            world.sleep(idle_ms).await;
            consumer::spawn(&world, &queue, &ledger, Settlement::Ack);
        });
    }

    world.spawn_duty(keep_publishing(Rc::clone(world), ledgers));
    // Damage must not meet the loss or removal of the only other replica that has an entry.
    if !world.plan.may_lose_a_node() && !world.plan.workloads.contains(&Workload::Operator) {
        tokio::task::spawn_local(keep_damaging(Rc::clone(world), world.any_node()));
    }
}

async fn keep_publishing(world: Rc<World>, ledgers: Vec<Rc<Ledger>>) {
    while world.is_publishing() {
        if let Err(error) = publish(&world, &ledgers).await {
            note!("the publisher of {} failed: {error}", ledgers[0].name);
        }
        world.sleep(20..300).await;
    }
}

async fn publish(world: &World, ledgers: &[Rc<Ledger>]) -> Attempt {
    let others = ledgers[1..].iter().map(|ledger| FieldValue::text(&ledger.name));
    let headers = FieldTable::new().with("CC", FieldValue::Array(others.collect()));
    let properties = Properties { headers: Some(headers), ..Properties::persistent() };

    let mut sender = Sender::open(world.any_node(), &ledgers[0].name, Mode::Confirms).await?;
    let me = world.new_id();
    while world.is_publishing() {
        let burst = if world.one_in(4) { world.number(1..4) } else { 0 };
        for length in (0..burst).map(|_| world.number(LENGTHS) as usize) {
            if sender.pending().len() < WINDOW && sender.can_send(length) {
                let (id, body) = ledgers[0].send(me, length);
                ledgers[1..].iter().for_each(|ledger| drop(ledger.send(me, length)));
                sender.send(id, &body, &properties);
            }
        }
        for (id, outcome) in sender.exchange(world, &ledgers[0], TICK).await? {
            ledgers.iter().for_each(|ledger| ledger.resolve(id, outcome));
        }
    }
    Ok(())
}

async fn keep_damaging(world: Rc<World>, node: usize) {
    while world.phase.get() <= Phase::Faults {
        let damaged = world.nodes[node].borrow().damage_bodies(|_| world.one_in(4));
        note!("{} has {damaged} damaged bodies", HOSTS[node]);
        world.sleep(1_000..8_000).await;
    }
}
