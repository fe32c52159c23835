//! What one large message to many queues sends and writes, summed over three nodes. The bytes sent include the client's.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, ConfirmSelect, ExchangeDeclare, QueueBind};

use super::check;
use crate::clients::{Queue, connect, sender, short};
use crate::node::ip;
use crate::scripts::{confirmed, delivery};
use crate::world::{Attempt, World};

/// Each shard sends and writes its own groups' entries, so many shards are the hard case.
pub const SHARDS: usize = 16;

const NODES: [usize; 3] = [0, 1, 2];
/// The publisher's node, which differs from that of the leaders where they have a single one.
const NEAR: usize = 0;
const BODY: u64 = 32 << 10;
const MESSAGES: u64 = 10;
const QUEUES: usize = 60;
const MANY_QUEUES: usize = 1000;
/// A single client would need minutes to declare all queues.
const DECLARING_CLIENTS: usize = 30;
/// What each further queue may add to the bytes sent, and to the bytes written.
const BYTES_PER_QUEUE: u64 = 2 << 10;
/// Time for the slowest follower to get the last message.
const SETTLING: Duration = Duration::from_millis(200);

/// The bytes for each message.
struct Cost {
    sent: u64,
    written: u64,
}

pub async fn fan_out(world: &World) -> Attempt {
    subscribe("together", 0..QUEUES, &[2]).await?;
    let together = measure(world, ("together", ""), "together-0").await?;
    check("a fan-out to leaders on one node sent", together.sent, 5 * BODY);
    check("a fan-out to leaders on one node wrote", together.written, 12 * BODY);

    subscribe("spread", 0..QUEUES, &NODES).await?;
    let spread = measure(world, ("spread", ""), "spread-1").await?;
    check("a fan-out to spread leaders sent", spread.sent, 10 * BODY);
    check("a fan-out to spread leaders wrote", spread.written, 12 * BODY);

    // These bodies go to the source, to its two followers, to the leaders and to their other follower. Each copy also has
    // a head with its death, which is not shared. Each node stores one more body for the source.
    let source =
        Queue::new("source", QueueKind::Quorum, 3).with("x-message-ttl", 0_i64).with("x-dead-letter-exchange", "dead");
    subscribe("dead", 0..QUEUES, &[2]).await?;
    source.declare_at(NEAR).await?;
    let dead = measure(world, ("", "source"), "dead-0").await?;
    check("a dead letter to many queues sent", dead.sent, 5 * BODY + QUEUES as u64 * BYTES_PER_QUEUE);
    check("a dead letter to many queues wrote", dead.written, (12 + 3) * BODY);

    subscribe("spread", QUEUES..MANY_QUEUES, &NODES).await?;
    let wide = measure(world, ("spread", ""), &format!("spread-{}", MANY_QUEUES - 1)).await?;
    let further = (MANY_QUEUES - QUEUES) as u64 * BYTES_PER_QUEUE;
    check("a wide fan-out sent", wide.sent, spread.sent + further);
    check("a wide fan-out wrote", wide.written, spread.written + further);
    Ok(())
}

/// Binds default queues to a fanout exchange. They are declared at `nodes` in turn, which then lead them.
async fn subscribe(exchange: &'static str, numbers: Range<usize>, nodes: &[usize]) -> Attempt {
    let mut clients = JoinSet::new();
    for turn in 0..DECLARING_CLIENTS {
        let own_numbers = numbers.clone().skip(turn).step_by(DECLARING_CLIENTS);
        clients.spawn_local(subscribe_at(nodes[turn % nodes.len()], exchange, own_numbers));
    }
    clients.join_all().await.into_iter().collect()
}

async fn subscribe_at(node: usize, exchange: &str, numbers: impl Iterator<Item = usize>) -> Attempt {
    let mut client = connect(node).await?;
    let declare =
        ExchangeDeclare { exchange: short(exchange), kind: short("fanout"), durable: true, ..Default::default() };
    client.call(declare).await?;

    for number in numbers {
        let queue = Queue::new(&format!("{exchange}-{number}"), QueueKind::Classic, 1);
        queue.declare(&mut client).await?;
        client.call(QueueBind { queue: short(&queue.name), exchange: short(exchange), ..Default::default() }).await?;
    }
    client.close().await;
    Ok(())
}

/// Publishes messages one by one, and checks that they reach the queue `witness` unchanged.
async fn measure(world: &World, (exchange, key): (&str, &str), witness: &str) -> Attempt<Cost> {
    let body = |number: u64| Bytes::from(vec![number as u8; BODY as usize]);
    let totals = || Cost {
        sent: NODES.iter().map(|node| world.network.bytes_received(ip(*node))).sum(),
        written: NODES.iter().map(|node| world.nodes[*node].borrow().log_usage().written).sum(),
    };
    let mut client = connect(NEAR).await?;
    client.call(ConfirmSelect::default()).await?;

    // The first message is not counted, because it also registers the publisher with each queue.
    let mut before = totals();
    for number in 0..=MESSAGES {
        sender::publish(&mut client, exchange, key, &body(number));
        confirmed(&mut client).await?;
        if number == 0 {
            sleep(SETTLING).await;
            before = totals();
        }
    }
    sleep(SETTLING).await;
    let after = totals();

    client.call(BasicConsume { queue: short(witness), no_ack: true, ..Default::default() }).await?;
    for number in 0..=MESSAGES {
        assert!(delivery(&mut client).await?.body == body(number), "{witness} has a wrong message {number}");
    }
    client.close().await;
    Ok(Cost { sent: (after.sent - before.sent) / MESSAGES, written: (after.written - before.written) / MESSAGES })
}
