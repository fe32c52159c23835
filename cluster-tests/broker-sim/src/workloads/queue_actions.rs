//! An operator pauses queues, and moves and redrives their messages.

use std::cell::Cell;
use std::rc::Rc;

use warren_broker::operations::Actor;
use warren_queue_features::{Kind, Overflow, Strategy};
use warren_queue_jobs::{Action, Spec};

use super::pipelines::open_ledger;
use crate::clients::consumer::{self, Settlement};
use crate::clients::publisher;
use crate::drawn::{Chain, DrawnQueue};
use crate::ledger::{Arrival, Ledger, Stage};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Phase, World};

/// Messages reach their consumers only through jobs: they are moved from an inbox to a queue in which they expire
/// during its pauses, and redriven from its dead letters. The jobs' sources have pauses too. No loss is excused for a
/// job.
pub async fn start_redrive(world: &Rc<World>, name: &str) {
    let [mut inbox, mut dead] = ["inbox", "dead"].map(|part| DrawnQueue::draw(world, &format!("{name}-{part}"), None));
    let mut work = DrawnQueue::draw(world, &format!("{name}-work"), Some(Kind::Quorum));
    work.next = Some(dead.name.clone());
    work.features.declared.message_ttl_ms = Some(1_000);
    work.features.overflow = Overflow::RejectPublish;
    work.features.strategy = Some(Strategy::AtLeastOnce);

    let mut stages = Vec::new();
    for (queue, arrival) in
        [(&mut inbox, Arrival::Published), (&mut work, Arrival::Moved), (&mut dead, Arrival::Retried)]
    {
        queue.arrival = arrival;
        stages.push(Stage::new(&queue.set_up(world).await, arrival));
        world.spawn_duty(pause_and_resume(Rc::clone(world), queue.name.clone(), Rc::default()));
    }

    let ledger = open_ledger(world, name, &inbox, stages);
    publisher::spawn(world, &inbox.queue(), &ledger);
    consumer::spawn(world, &work.queue(), &ledger, Settlement::Ack);
    tokio::task::spawn_local(run_jobs(Rc::clone(world), inbox.name, Action::Move, Some(work.name)));
    tokio::task::spawn_local(run_jobs(Rc::clone(world), dead.name, Action::Redrive, None));
}

async fn run_jobs(world: Rc<World>, name: String, action: Action, to: Option<String>) {
    loop {
        world.sleep(200..2_000).await;
        let (count, rate) = match world.phase.get() {
            Phase::Drain => (None, None),
            _ => (world.pick(&[None, None, Some(7)]), world.pick(&[None, Some(10), Some(50)])),
        };
        let spec = Spec { action, to: to.clone(), count, rate, conditions: Default::default(), dry_run: false };
        let queue = name.clone();
        let cancels = world.one_in(5);
        let outcome = world.operate(world.any_node(), |broker| async move {
            match cancels {
                true => warren_queue_jobs::cancel(&broker, &Actor::Operator, "/", &queue, None).await,
                false => warren_queue_jobs::start(&broker, &Actor::Operator, "/", &queue, spec).await,
            }
        });
        match outcome.await {
            Ok(job) => note!("{name}: job {} is {:?}", job.id, job.state),
            Err(error) => note!("{name}: no job: {error}"),
        }
    }
}

/// What is published during a pause is not delivered before the operator asks to resume, and afterwards in order.
pub async fn start_resume(world: &Rc<World>, name: &str) {
    let mut chain = Chain::draw(world, name, None);
    let ledger = Ledger::open(world, name, chain.set_up(world, Arrival::Published).await);
    let queue = chain.first();

    let paused_at = Rc::<Cell<Option<u64>>>::default();
    world.spawn_duty(pause_and_resume(Rc::clone(world), queue.name.clone(), Rc::clone(&paused_at)));
    ledger.check_deliveries(move |ledger, id| {
        if paused_at.get().is_some_and(|at| ledger.sent_at(id) > at) {
            violation!("{}#{id} was delivered by a paused queue", ledger.name);
        }
    });

    publisher::spawn(world, &queue, &ledger);
    chain.start_consumers(world, &ledger);
}

/// `paused_at` is set while the queue is known to be paused.
async fn pause_and_resume(world: Rc<World>, name: String, paused_at: Rc<Cell<Option<u64>>>) {
    while world.phase.get() <= Phase::Faults {
        world.sleep(100..4_000).await;
        set_paused(&world, &name, true).await;
        paused_at.set(Some(now()));
        world.sleep(100..15_000).await;
        paused_at.set(None);
        set_paused(&world, &name, false).await;
    }
}

/// Tries until it succeeds, after which no earlier attempt can take effect.
async fn set_paused(world: &World, name: &str, paused: bool) {
    loop {
        let queue = name.to_owned();
        let set = world.operate(world.any_node(), |broker| async move {
            broker.topology().set_paused(&Actor::Operator, "/", &queue, paused).await
        });
        match set.await {
            Ok(()) => return note!("{name}: paused is {paused}"),
            Err(error) => note!("{name}: paused may not be {paused}: {error}"),
        }
        world.sleep(200..1_000).await;
    }
}
