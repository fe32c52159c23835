//! Large messages pile up in a durable queue until its disks are full, and are consumed only then.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, QueueBind};

use crate::clients::consumer::{self, Settlement};
use crate::clients::sender::{self, Mode, Sender};
use crate::clients::{Queue, connect_without_heartbeats as connect, short};
use crate::ledger::{Ledger, Promises};
use crate::scripts::confirmed;
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, TICK, World};

const MESSAGE_BYTES: usize = 512 << 10;
/// More than any small disk holds.
const MOST_MESSAGES: u64 = 280;
const WINDOW: usize = 4;
/// Longer than a consumer takes for the backlog, also if it first waits for the messages of a gone node's consumers.
const DRAIN_TIME: Duration = Duration::from_secs(80);

pub async fn start(world: &Rc<World>, name: &str) {
    let outlasts_faults = world.plan.classic_copies() > 1 || !world.plan.may_lose_a_node();
    let queue = Queue::new(name, if outlasts_faults { QueueKind::Classic } else { QueueKind::Quorum }, 3);
    queue.set_up(world).await;
    let ledger = Ledger::open(world, name, Promises::of_queue(&queue));

    let world = Rc::clone(world);
    Rc::clone(&world).spawn_duty(async move {
        let until = now() + world.number(world.plan.duration_ms / 3..world.plan.duration_ms);
        while now() < until {
            if let Err(error) = publish(&world, &ledger, until).await {
                note!("the publisher of {} failed: {error}", ledger.name);
            }
            world.sleep(20..300).await;
        }
        consumer::spawn(&world, &queue, &ledger, Settlement::Ack);
        tokio::task::spawn_local(enlarge_disks_if_stuck(world, ledger));
    });
}

/// A leader takes messages for which a follower has no room. If the queue then loses another replica, it has no
/// majority, and its consumers cannot make room. Larger disks let the run go on and show that nothing is lost.
async fn enlarge_disks_if_stuck(world: Rc<World>, ledger: Rc<Ledger>) {
    while world.is_publishing() {
        sleep(TICK).await;
    }
    sleep(DRAIN_TIME).await;

    let filled: Vec<_> = world.nodes.iter().filter(|node| node.borrow().has_filled_disk()).collect();
    if !filled.is_empty() && !ledger.owed(&world, u64::MAX).is_empty() {
        note!("{} does not drain, so the full disks are enlarged", ledger.name);
        world.known_fault.set(Some("a queue waited for a replica that had no room for its leader's messages"));
        filled.iter().for_each(|node| node.borrow_mut().enlarge_disk());
    }
}

async fn publish(world: &World, ledger: &Ledger, until: u64) -> Attempt {
    let mut sender = Sender::open(world.any_node(), &ledger.name, Mode::Confirms).await?;
    let me = world.new_id();
    while now() < until {
        let is_enough = ledger.confirms_between(0, u64::MAX) as u64 >= MOST_MESSAGES;
        if !is_enough && sender.pending().len() < WINDOW && sender.can_send(MESSAGE_BYTES) {
            let (id, body) = ledger.send(me, MESSAGE_BYTES);
            sender.send(id, &body, &ledger.properties(id));
        }
        for (id, outcome) in sender.exchange(world, ledger, TICK).await? {
            ledger.resolve(id, outcome);
        }
    }
    Ok(())
}

/// A backlog that takes 30 of each disk's 64 MiB expires into three queues. The letters that do not fit have to wait.
pub async fn dead_letters(world: &World) -> Attempt {
    const MESSAGES: u64 = 60;
    const TTL_MS: u64 = 20_000;

    let mut client = connect(0).await?;
    let targets = ["audit", "billing", "shipping"];
    for name in targets {
        Queue::new(name, QueueKind::Classic, 3).declare(&mut client).await?;
        client.call(QueueBind { queue: short(name), exchange: short("amq.fanout"), ..Default::default() }).await?;
    }
    let source = Queue::new("orders", QueueKind::Classic, 3).with("x-dead-letter-exchange", "amq.fanout");
    source.with("x-message-ttl", TTL_MS as i64).declare(&mut client).await?;

    client.call(ConfirmSelect::default()).await?;
    for _ in 0..MESSAGES {
        sender::publish(&mut client, "", "orders", &Bytes::from(vec![0; MESSAGE_BYTES]));
        confirmed(&mut client).await?;
    }

    sleep(Duration::from_millis(2 * TTL_MS)).await;
    let waiting = world.queue_stats("orders").await?.dead;
    for name in targets {
        let arrived = world.queue_stats(name).await?.ready;
        assert!(arrived + waiting >= MESSAGES, "{name} has {arrived} letters, and {waiting} wait");
    }
    Ok(())
}
