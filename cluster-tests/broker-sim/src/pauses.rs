//! Fixed stories in which the leader of a quorum queue stands still for a while.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_client::amqp091::Event;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, ConfirmSelect, Method, QueueDeclare};

use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::node::Status;
use crate::scripts::{confirmed, delivery};
use crate::world::{Attempt, PROGRESS_BOUND_MS, TICK, World};

const LEADER: usize = 0;
const NEAR: usize = 1;
const FAR: usize = 2;

fn pause(world: &World, node: usize, lasts_ms: u64) {
    world.order.set(Some(Order { fault: Fault::Pause, node, lasts_ms }));
}

fn is_paused(world: &World, node: usize) -> bool {
    world.nodes[node].borrow().status() == Status::Paused
}

async fn await_resume(world: &World, node: usize) {
    while is_paused(world, node) {
        sleep(TICK).await;
    }
}

pub async fn consumer_returns_without_leader(world: &World) -> Attempt {
    const QUEUE: &str = "watched";
    // Longer than it takes to suspect a node.
    const WHILE_MS: u64 = 3_000;
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(LEADER).await?;
    let mut far = connect(FAR).await?;
    far.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;

    // The leader suspects the consumer, and then stands still itself until the consumer has to be served again.
    pause(world, FAR, 2 * WHILE_MS);
    sleep(Duration::from_millis(WHILE_MS)).await;
    pause(world, LEADER, WHILE_MS + PROGRESS_BOUND_MS);
    await_resume(world, FAR).await;

    let mut near = connect(NEAR).await?;
    near.call(ConfirmSelect::default()).await?;
    publisher::publish(&mut near, "", QUEUE, &Bytes::from("hello"));
    confirmed(&mut near).await?;
    assert_eq!(delivery(&mut far).await?.body[..], *b"hello");
    assert!(is_paused(world, LEADER), "only the old leader has served the consumer");

    await_resume(world, LEADER).await;
    Ok(())
}

pub async fn publishes_across_pause(world: &World) -> Attempt {
    const MESSAGES: u64 = 1_000;
    // The leader resumes during the election, and after it.
    for pause_ms in [1_000, 4_000] {
        let queue = Queue::new(&format!("pause{pause_ms}"), QueueKind::Quorum, 3);
        queue.declare_at(LEADER).await?;
        let mut near = connect(NEAR).await?;
        near.call(ConfirmSelect::default()).await?;

        // In a steady flow, the pause meets publishes at every step of their way.
        for number in 1..=MESSAGES {
            if number == MESSAGES / 2 {
                pause(world, LEADER, pause_ms);
            }
            publisher::publish(&mut near, "", &queue.name, &Bytes::from(number.to_string()));
            if number.is_multiple_of(50) {
                near.flush()?;
                sleep(Duration::from_millis(world.plan.step_ms)).await;
            }
        }

        let mut unconfirmed: BTreeSet<u64> = (1..=MESSAGES).collect();
        while !unconfirmed.is_empty() {
            match near.events().pop_front() {
                Some(Event::Confirm { tag, multiple, accepted: true }) => {
                    unconfirmed.retain(|other| if multiple { *other > tag } else { *other != tag });
                }
                Some(other) => return Err(format!("{other:?} in place of a confirm").into()),
                None => near.exchange().await?,
            }
        }

        // The old leader still has publishes in its sockets.
        await_resume(world, LEADER).await;
        sleep(Duration::from_secs(1)).await;
        let mut far = connect(FAR).await?;
        let declared = far.call(QueueDeclare { passive: true, ..queue.declaration() }).await?;
        let Method::QueueDeclareOk(declared) = declared else { return Err("no reply to a declare".into()) };
        assert_eq!(u64::from(declared.message_count), MESSAGES);

        far.call(BasicConsume { queue: short(&queue.name), no_ack: true, ..Default::default() }).await?;
        for number in 1..=MESSAGES {
            assert_eq!(delivery(&mut far).await?.body, Bytes::from(number.to_string()));
        }
    }
    Ok(())
}
