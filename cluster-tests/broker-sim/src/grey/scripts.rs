//! Fixed stories of slow disks, with tighter bounds than the [`probes`] have.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicConsume, ConfirmSelect, ExchangeDeclare, FieldTable};

use super::probes::{self, Messenger, QUEUES};
use crate::clients::{Queue, connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::node::{self, ip};
use crate::scripts::{confirmed, delivery};
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, TICK, World};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
/// A write of a slow disk. Any request takes less on fast disks, also across a transfer of its leader.
const SLOW_MS: u64 = 700;
/// Large enough to outweigh the heartbeats on a link.
const DECLARATION_BYTES: u64 = 4_000;

/// Returns once the fault is in effect.
pub async fn inject(world: &World, fault: Fault, node: usize, lasts_ms: u64) {
    world.disks.ordered_ms.set(Some(SLOW_MS));
    world.order.set(Some(Order { fault, node, lasts_ms }));
    sleep(Duration::from_millis(2 * world.plan.step_ms)).await;
}

pub fn is_sound(world: &World) -> bool {
    world.health.borrow().condition().is_sound()
}

pub async fn await_repair(world: &World) {
    while !is_sound(world) {
        sleep(TICK).await;
    }
    sleep(Duration::from_millis(SLOW_MS)).await;
}

/// Fails if a request takes as long as a slow write.
pub async fn unhindered(what: &str, request: impl Future<Output = Attempt>) -> Attempt {
    let began = now();
    request.await?;
    match now() - began {
        ..SLOW_MS => Ok(()),
        took => Err(format!("{what} took {took} ms").into()),
    }
}

async fn set_up(world: &World, client: usize) -> Attempt<[Messenger; 2]> {
    probes::declare_queues(world, LEADER).await?;
    let [quorum, mirrored] = QUEUES;
    let messengers = [Messenger::open(world, client, quorum).await?, Messenger::open(world, client, mirrored).await?];
    sleep(Duration::from_secs(1)).await;
    Ok(messengers)
}

/// No message of the clients of one node waits for the `disk` of one node.
async fn beside_one_disk(world: &World, fault: Fault, disk: usize, client: usize) -> Attempt {
    let mut messengers = set_up(world, client).await?;
    inject(world, fault, disk, 8_000).await;
    while !is_sound(world) {
        for (messenger, queue) in messengers.iter_mut().zip(QUEUES) {
            unhindered(queue, messenger.round_trip(world)).await?;
        }
    }
    Ok(())
}

pub async fn leader_stalls(world: &World) -> Attempt {
    beside_one_disk(world, Fault::StalledDisk, LEADER, LEADER).await
}

pub async fn leader_slow(world: &World) -> Attempt {
    beside_one_disk(world, Fault::SlowDisk, LEADER, FOLLOWER).await
}

pub async fn own_node_slow(world: &World) -> Attempt {
    beside_one_disk(world, Fault::SlowDisk, FOLLOWER, FOLLOWER).await
}

pub async fn quiet_queue_in_stall(world: &World) -> Attempt {
    // So many queues reach every shard, and one message of each is more than a shard may apply from memory.
    const BUSY_QUEUES: usize = 6;
    const BUSY_BYTES: usize = 3 << 20;

    let mut busy = connect(LEADER).await?;
    busy.call(ConfirmSelect::default()).await?;
    let names: Vec<String> = (0..BUSY_QUEUES).map(|number| format!("busy-{number}")).collect();
    for name in &names {
        Queue::new(name, QueueKind::Quorum, 3).declare(&mut busy).await?;
    }
    let mut messengers = set_up(world, FOLLOWER).await?;
    sleep(Duration::from_secs(2)).await;

    inject(world, Fault::StalledDisk, FOLLOWER, 8_000).await;
    for name in &names {
        publisher::publish(&mut busy, "", name, &vec![0; BUSY_BYTES].into());
        confirmed(&mut busy).await?;
    }
    for (messenger, queue) in messengers.iter_mut().zip(QUEUES) {
        unhindered(queue, messenger.round_trip(world)).await?;
    }
    assert!(!is_sound(world), "the stall ended too soon");
    await_repair(world).await;
    Ok(())
}

pub async fn consumed_in_stall(world: &World) -> Attempt {
    const QUEUE: &str = "one-copy";

    let mut sender = connect(LEADER).await?;
    sender.call(ConfirmSelect::default()).await?;
    Queue::new(QUEUE, QueueKind::Classic, 1).declare(&mut sender).await?;
    let mut consumer = connect(LEADER).await?;
    consumer.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;

    inject(world, Fault::StalledDisk, LEADER, 8_000).await;
    for is_acknowledged in [true, true, false] {
        publisher::publish(&mut sender, "", QUEUE, &"job".into());
        sender.flush()?;
        let delivery_tag = delivery(&mut consumer).await?.method.delivery_tag;
        if is_acknowledged {
            consumer.send(BasicAck { delivery_tag, multiple: false });
            consumer.flush()?;
        }
        let began = now();
        confirmed(&mut sender).await?;
        assert_eq!(now() - began < SLOW_MS, is_acknowledged, "only a message that is still queued needs the disk");
    }
    await_repair(world).await;
    Ok(())
}

pub async fn all_disks_slow(world: &World) -> Attempt {
    let [mut quorum, mut mirrored] = set_up(world, FOLLOWER).await?;
    inject(world, Fault::AllDisksSlow, LEADER, 25_000).await;
    let until = now() + 12_000;
    while now() < until {
        tokio::try_join!(quorum.round_trip(world), mirrored.round_trip(world))?;
        assert_eq!(QUEUES.map(|queue| probes::leader(world, FOLLOWER, queue)), [Some(LEADER); 2], "a leader has moved");
    }

    inject(world, Fault::Kill, LEADER, 12_000).await;
    tokio::try_join!(quorum.round_trip(world), mirrored.round_trip(world))?;
    await_repair(world).await;
    Ok(())
}

pub fn metadata_leader(world: &World) -> Attempt<usize> {
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
    Ok(broker.metadata().leader().and_then(node::number).ok_or("the metadata has no leader")?)
}

pub async fn replies_to_new_queues(world: &World) -> Attempt {
    // The slow node leads the metadata twice, and then follows it.
    for (fault, after_leader) in [(Fault::StalledDisk, 0), (Fault::SlowDisk, 0), (Fault::SlowDisk, 1)] {
        let slow = (metadata_leader(world)? + after_leader) % world.plan.nodes;
        let caller = (slow + 1) % world.plan.nodes;
        let mut client = connect(caller).await?;

        inject(world, fault, slow, 4_000).await;
        while !is_sound(world) {
            for kind in [QueueKind::Classic, QueueKind::Quorum] {
                let queue = Queue::new(&format!("queue-{}", world.new_id()), kind, world.plan.nodes);
                unhindered(&format!("declaring a {kind:?} queue"), queue.declare(&mut client)).await?;
            }
            probes::reply_to_new_queue(world, caller, slow).await?;
        }
        await_repair(world).await;
    }
    Ok(())
}

/// Declares so many exchanges at once, and returns the bytes that a follower of the metadata received for each.
async fn bytes_per_declaration(world: &World, count: u64) -> Attempt<u64> {
    let leader = metadata_leader(world)?;
    let received = || world.network.bytes_received(ip((leader + 1) % world.plan.nodes));
    let before = received();

    let mut declarations = JoinSet::new();
    for _ in 0..count {
        let declare = ExchangeDeclare {
            exchange: short(&format!("exchange-{}", world.new_id())),
            kind: short("direct"),
            arguments: FieldTable::new().with("note", "x".repeat(DECLARATION_BYTES as usize).as_str()),
            ..Default::default()
        };
        declarations.spawn_local(async move { Attempt::Ok(connect(leader).await?.call(declare).await?) });
    }
    for declared in declarations.join_all().await {
        declared?;
    }
    Ok((received() - before) / count)
}

pub async fn busy_metadata(world: &World) -> Attempt {
    for count in [10, 100] {
        inject(world, Fault::AllDisksStall, LEADER, 2_500).await;
        let bytes = bytes_per_declaration(world, count).await?;
        note!("{count} declarations took {bytes} bytes each");
        // The stall has time for four copies of a write with a backoff, and for twelve without one.
        assert!(bytes < 6 * DECLARATION_BYTES, "{count} declarations took {bytes} bytes each");
    }
    await_repair(world).await;
    Ok(())
}
