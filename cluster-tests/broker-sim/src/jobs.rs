//! Fixed stories in which the node of a job goes away, and the operator runs the command again.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_broker::operations::Actor;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicGet, ConfirmSelect, Method};
use warren_queue_jobs::{Action, Job, Spec, State};

use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::scripts::{confirmed, delivery};
use crate::world::{Attempt, TICK, World};

/// The node that leads the source at first, and so runs the first job.
const AWAY: usize = 0;
const NEAR: usize = 1;
const TARGET: &str = "parked";
const MESSAGES: u8 = 120;
/// Messages per second. A batch is then one message, and the second job still runs when the node is back.
const RATE: u32 = 10;
const ABSENCE_MS: u64 = 10_000;

pub async fn overtaken(world: &World) -> Attempt {
    Queue::new(TARGET, QueueKind::Quorum, 3).declare_at(NEAR).await?;
    for (source, fault) in [("paused", Fault::Pause), ("isolated", Fault::Isolate), ("killed", Fault::Kill)] {
        fill(source).await?;
        let first = start(world, source).await?;
        sleep(Duration::from_secs(1)).await;
        assert!(start(world, source).await.is_err(), "a job that can be reached keeps its queue");

        world.order.set(Some(Order { fault, node: AWAY, lasts_ms: ABSENCE_MS }));
        sleep(Duration::from_secs(4)).await;
        let second = start(world, source).await?;
        let second = await_end(world, &second).await?;
        assert_eq!(second.state, State::Completed, "{second:?}");

        if fault != Fault::Kill {
            let first = await_end(world, &first).await?;
            let error = first.error.as_deref().unwrap_or_default();
            assert!(error.contains(&second.id) && error.contains("may have arrived twice"), "{first:?}");
        }
        check_arrivals().await?;
    }
    Ok(())
}

async fn fill(source: &str) -> Attempt {
    let mut client = connect(AWAY).await?;
    Queue::new(source, QueueKind::Quorum, 3).declare(&mut client).await?;
    client.call(ConfirmSelect::default()).await?;
    for number in 0..MESSAGES {
        publisher::publish(&mut client, "", source, &Bytes::from(vec![number]));
        confirmed(&mut client).await?;
    }
    Ok(())
}

async fn start(world: &World, source: &'static str) -> Attempt<Job> {
    let spec = Spec {
        action: Action::Move,
        to: Some(TARGET.to_owned()),
        count: None,
        rate: Some(RATE),
        conditions: Default::default(),
        dry_run: false,
    };
    world
        .operate(
            NEAR,
            |broker| async move { warren_queue_jobs::start(&broker, &Actor::Operator, "/", source, spec).await },
        )
        .await
}

async fn await_end(world: &World, job: &Job) -> Attempt<Job> {
    loop {
        let Job { queue, id, .. } = job.clone();
        let found = world.operate(NEAR, |broker| async move {
            warren_queue_jobs::find(&broker, &Actor::Operator, "/", &queue, Some(&id)).await
        });
        let job = found.await?;
        if job.state != State::Running {
            return Ok(job);
        }
        sleep(TICK).await;
    }
}

/// Empties the target. It has every message, and at most one batch twice.
async fn check_arrivals() -> Attempt {
    let mut client = connect(NEAR).await?;
    let mut numbers = Vec::new();
    let get = || BasicGet { queue: short(TARGET), no_ack: true, ..Default::default() };
    while let Method::BasicGetOk(_) = client.call(get()).await? {
        numbers.push(delivery(&mut client).await?.body[0]);
    }
    assert!(numbers.len() <= usize::from(MESSAGES) + 1, "{numbers:?}");

    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers, Vec::from_iter(0..MESSAGES));
    Ok(())
}
