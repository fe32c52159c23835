//! Clients whose connections the broker closes while they are not reading.

use std::time::Duration;

use tokio::time::sleep;
use warren_broker::CloseReason;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, QueueDeclare};

use super::{Sensor, dropped_at, expect_messages};
use crate::clients::{Queue, connect, short};
use crate::planned::operator::drain;
use crate::world::{Attempt, World};

const QUEUE: &str = "readings";
const CLOSING: usize = 1;
const REASON: &str = "moving on";
/// The close has been sent after this time, and the broker still waits for the answer.
const MOMENT: Duration = Duration::from_secs(1);

fn close_connections(world: &World) -> Attempt {
    let (broker, _) = world.nodes[CLOSING].borrow().broker().ok_or("the node is down")?;
    broker.sessions().close_all(&CloseReason::Operator(REASON.into()));
    Ok(())
}

/// Lets each sensor publish after `delay`, and only then read its close.
async fn publish_unaware(mut sensors: Vec<Sensor>, delay: Duration, cause: &str) -> Attempt {
    sleep(delay).await;
    for sensor in &mut sensors {
        sensor.send(QUEUE).await?;
    }
    for sensor in &mut sensors {
        sensor.expect_notice(cause).await;
    }
    Ok(())
}

pub async fn publishes_cross_close(world: &World) -> Attempt {
    Queue::new(QUEUE, QueueKind::Quorum, 3).declare_at(0).await?;

    let sensors = Sensor::answering(CLOSING, QUEUE).await?;
    close_connections(world)?;
    publish_unaware(sensors, MOMENT, REASON).await?;
    expect_messages(world, QUEUE, 2).await?;
    assert_eq!(dropped_at(world, CLOSING)?, 0);

    let late = Sensor::Amqp091(connect(CLOSING).await?);
    close_connections(world)?;
    publish_unaware(vec![late], CloseReason::ANSWER_TIMEOUT + MOMENT, REASON).await?;
    sleep(MOMENT).await;
    assert_eq!(dropped_at(world, CLOSING)?, 1);

    let sensors = Sensor::answering(CLOSING, QUEUE).await?;
    tokio::try_join!(drain(world, CLOSING), publish_unaware(sensors, MOMENT, "maintenance"))?;
    expect_messages(world, QUEUE, 4).await?;
    assert_eq!(dropped_at(world, CLOSING)?, 1);
    Ok(())
}

/// What an application declares on each new connection, and what its former connection can stand in the way of.
#[derive(Debug, Clone, Copy)]
enum Claim {
    ExclusiveQueue,
    ExclusiveConsumer,
    AutoDeleteQueue,
}

impl Claim {
    async fn make(self, node: usize, name: &str) -> Attempt<Client> {
        let mut declare = QueueDeclare { queue: short(name), durable: true, ..Default::default() };
        let mut consume = BasicConsume { queue: short(name), ..Default::default() };
        match self {
            Claim::ExclusiveQueue => declare.exclusive = true,
            Claim::ExclusiveConsumer => consume.exclusive = true,
            Claim::AutoDeleteQueue => declare.auto_delete = true,
        }

        let mut client = connect(node).await?;
        client.call(declare).await?;
        // The former consumer of an auto-delete queue ends meanwhile, unless the declaration has waited for that.
        if matches!(self, Claim::AutoDeleteQueue) {
            sleep(CloseReason::ANSWER_TIMEOUT).await;
        }
        client.call(consume).await?;
        Ok(client)
    }
}

/// An application connects again before its former connection has answered the close.
pub async fn reconnects_at_once(world: &World) -> Attempt {
    for claim in [Claim::ExclusiveQueue, Claim::ExclusiveConsumer, Claim::AutoDeleteQueue] {
        for node in [CLOSING, 0] {
            let name = format!("{claim:?}-{node}");
            let _former = claim.make(CLOSING, &name).await?;
            close_connections(world)?;

            let _next = claim.make(node, &name).await.map_err(|error| format!("{name}: {error}"))?;
            sleep(CloseReason::ANSWER_TIMEOUT + MOMENT).await;
            assert_eq!(world.queue_stats(&name).await?.consumers.len(), 1, "{name}");
        }
    }
    Ok(())
}
