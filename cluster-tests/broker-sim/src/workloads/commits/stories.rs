//! Fixed stories in which a fault strikes amid a commit under any seed. The workload's own invariant judges them.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use warren_metastore::records::QueueKind;

use super::receipts::Receipt;
use super::worker::Worker;
use super::{Pipeline, opt_in};
use crate::clients::Queue;
use crate::clients::receiver::Mode;
use crate::faults::{Fault, Order};
use crate::node::ip;
use crate::world::{Attempt, TICK, World};

/// The leader of the jobs' queue, that of all other queues, and the worker's node.
const SOURCE: usize = 0;
const TARGETS: usize = 1;
const WORKER: usize = 2;

/// The worker's node dies amid a commit that can reach its targets, but not the job's queue.
pub async fn half_commit(world: &Rc<World>) -> Attempt {
    let pipeline = set_up(world, 1).await?;
    let (mut worker, receipts) = prepare(&pipeline).await?;

    kill(world, SOURCE).await;
    if let Ok(Ok(())) = timeout(Duration::from_secs(1), worker.commit(&receipts)).await {
        return Err("a commit succeeded without the job's queue".into());
    }
    kill(world, WORKER).await;

    recover(&pipeline).await;
    Ok(())
}

/// A leader dies after a commit has taken effect, and before its reply arrives. The worker must learn of its success.
pub async fn commit_resend(world: &Rc<World>) -> Attempt {
    let pipeline = set_up(world, 3).await?;
    let (mut worker, receipts) = prepare(&pipeline).await?;

    world.network.cut(ip(SOURCE), ip(WORKER));
    let fail_over = async {
        sleep(Duration::from_millis(400)).await;
        world.network.reset(ip(SOURCE), ip(WORKER));
        kill(world, SOURCE).await;
    };
    tokio::join!(worker.commit(&receipts), fail_over).0?;
    drop(worker);

    recover(&pipeline).await;
    Ok(())
}

async fn set_up(world: &Rc<World>, source_members: usize) -> Attempt<Rc<Pipeline>> {
    let jobs = opt_in(world, Queue::new("jobs", QueueKind::Quorum, source_members)).await;
    let [middle, results, receipts] =
        ["middle", "results", "receipts"].map(|name| Queue::new(name, QueueKind::Quorum, 3));
    let middle = opt_in(world, middle).await;

    jobs.declare_at(SOURCE).await?;
    for target in [&middle, &results, &receipts] {
        target.declare_at(TARGETS).await?;
    }
    Ok(Pipeline::open(world, [jobs, middle, results], receipts))
}

/// A worker of the first stage, whose transaction lacks only its commit.
async fn prepare(pipeline: &Pipeline) -> Attempt<(Worker<'_>, Vec<Receipt>)> {
    let mut worker = Worker::open(pipeline, 0, WORKER, Mode::Consume, 1).await?;
    loop {
        let jobs = worker.take().await?;
        if !jobs.is_empty() {
            let receipts = worker.prepare(&jobs, 0);
            return Ok((worker, receipts));
        }
    }
}

async fn kill(world: &World, node: usize) {
    world.order.set(Some(Order { fault: Fault::Kill, node, lasts_ms: 2_000 }));
    sleep(Duration::from_millis(2 * world.plan.step_ms)).await;
}

/// Waits until all nodes are back, and leaves the remaining jobs to the usual workers.
async fn recover(pipeline: &Rc<Pipeline>) {
    while !pipeline.world.health.borrow().condition().is_sound() {
        sleep(TICK).await;
    }
    pipeline.start_workers();
    sleep(Duration::from_secs(2)).await;
}
