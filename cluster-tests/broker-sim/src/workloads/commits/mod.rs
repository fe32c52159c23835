//! Jobs pass two stages of [workers](worker), whose queues have `atomic-commit`. Either a job stays in its queue, or
//! each of its two targets gets its result once.
//!
//! One result has the job's body, and goes to the next queue. The ledger knows only the last queue, so it finds a job
//! that either stage has lost. The other result is a [receipt](receipts) that names its commit.

mod receipts;
pub mod stories;
pub mod targets;
mod worker;

use std::cell::Cell;
use std::rc::Rc;

use serde_json::json;
use warren_metastore::records::QueueKind;

use crate::clients::receiver::Settlement;
use crate::clients::{Queue, consumer, publisher};
use crate::drawn::policy;
use crate::ledger::{Ledger, Promises};
use crate::world::World;
use receipts::Receipts;

const STAGES: usize = 2;
const WORKERS_PER_STAGE: usize = 2;
const CONSUMER_TIMEOUT_MS: u64 = 2_000;

thread_local! {
    /// Whether the workers' queues get `atomic-commit`. Only the negative control turns it off.
    pub static IS_ATOMIC: Cell<bool> = const { Cell::new(true) };
}

/// The queues that jobs pass, and the accounts of their results.
struct Pipeline {
    world: Rc<World>,
    /// The queue of each stage, and then that of the final results.
    queues: [Queue; STAGES + 1],
    ledger: Rc<Ledger>,
    receipts: Receipts,
}

pub async fn start(world: &Rc<World>, name: &str) {
    let queues = [
        opt_in(world, draw_queue(world, &format!("{name}-jobs"))).await,
        opt_in(world, draw_limit(world, draw_queue(world, &format!("{name}-middle")))).await,
        draw_limit(world, Queue::new(&format!("{name}-results"), QueueKind::Quorum, 3)),
    ];
    let kind = world.pick(&[QueueKind::Quorum, QueueKind::Stream, QueueKind::Classic]);
    let receipts = Queue::new(&format!("{name}-receipts"), kind, 3);
    if kind == QueueKind::Classic {
        policy::set_up(world, &receipts.name, json!({"ha-mode": "all"})).await;
    }
    for queue in queues.iter().chain([&receipts]) {
        queue.set_up(world).await;
    }

    Pipeline::open(world, queues, receipts).start_workers();
}

/// A stage's queue, which may take jobs back from a slow worker.
fn draw_queue(world: &World, name: &str) -> Queue {
    let queue = Queue::new(name, QueueKind::Quorum, world.pick(&[3, world.plan.nodes]));
    if world.one_in(3) { queue.with("x-consumer-timeout", CONSUMER_TIMEOUT_MS as i64) } else { queue }
}

/// Makes half of the targets so short that they are often full.
fn draw_limit(world: &World, target: Queue) -> Queue {
    // A full target fails an ordinary commit, which would end the negative control before it finds a duplicate.
    if world.one_in(2) || !IS_ATOMIC.get() {
        return target;
    }
    target.with("x-max-length", world.pick(&[5_i64, 30])).with("x-overflow", "reject-publish")
}

/// Gives a queue `atomic-commit`, by its argument or by a policy.
async fn opt_in(world: &World, queue: Queue) -> Queue {
    if !IS_ATOMIC.get() {
        return queue;
    }
    if world.one_in(2) {
        return queue.with("x-atomic-commit", true);
    }
    policy::set_up(world, &queue.name, json!({"atomic-commit": true})).await;
    queue
}

impl Pipeline {
    /// Starts the clients at both ends of queues that have been declared.
    fn open(world: &Rc<World>, queues: [Queue; STAGES + 1], receipts: Queue) -> Rc<Self> {
        let [jobs, .., results] = &queues;
        let ledger = Ledger::open(world, &results.name, Promises { keeps_order: false, ..Promises::of_queue(results) });
        publisher::spawn(world, jobs, &ledger);
        consumer::spawn(world, results, &ledger, Settlement::Ack);

        let pipeline = Rc::new(Pipeline { world: Rc::clone(world), queues, ledger, receipts: Receipts::new(receipts) });
        tokio::task::spawn_local(receipts::read(Rc::clone(&pipeline)));
        world.spawn_duty(receipts::await_all(Rc::clone(&pipeline)));
        pipeline
    }

    fn start_workers(self: &Rc<Self>) {
        for number in 0..STAGES * WORKERS_PER_STAGE {
            tokio::task::spawn_local(worker::run(Rc::clone(self), number % STAGES));
        }
    }
}
