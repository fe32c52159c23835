//! Fixed stories of nodes whose metadata is behind, or is applied but not stored.

use std::num::NonZeroU32;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_broker::operations::Actor;
use warren_broker::operations::admin::DeleteConditions;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, ConfirmSelect, ExchangeDeclare, FieldTable, QueueDelete};

use super::{EXCHANGE, REPLIES, REQUESTS, call};
use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::faults::Fault;
use crate::grey::scripts::{await_repair, inject, is_sound, metadata_leader, unhindered};
use crate::node::{HOSTS, ip};
use crate::scripts::{confirmed, delivery};
use crate::world::{Attempt, World};

/// The bytes per second of each connection on a narrow link.
pub const NARROW: Option<NonZeroU32> = NonZeroU32::new(30_000);

/// The three nodes, beginning with the metadata's leader.
pub fn roles(world: &World) -> Attempt<[usize; 3]> {
    let leader = metadata_leader(world)?;
    Ok([0, 1, 2].map(|place| (leader + place) % 3))
}

async fn confirming(node: usize) -> Attempt<Client> {
    let mut client = connect(node).await?;
    client.call(ConfirmSelect::default()).await?;
    Ok(client)
}

async fn send(client: &mut Client, queue: &str, bytes: usize) -> Attempt {
    publisher::publish(client, "", queue, &Bytes::from(vec![0; bytes]));
    confirmed(client).await
}

/// Declares a new exchange whose record has at least `bytes`, and returns its name.
pub async fn declare_exchange(world: &World, client: &mut Client, bytes: usize) -> Attempt<String> {
    let name = format!("exchange-{}", world.new_id());
    let arguments = FieldTable::new().with("note", "x".repeat(bytes).as_str());
    let declare = ExchangeDeclare {
        exchange: short(&name),
        kind: short("direct"),
        durable: true,
        arguments,
        ..Default::default()
    };
    client.call(declare).await?;
    Ok(name)
}

pub async fn declarations_in_stall(world: &World) -> Attempt {
    // The node leads the metadata in the second round. Each stall outlasts the 10 s for which heartbeats are answered.
    for role in [1, 0] {
        let stalled = roles(world)?[role];
        let healthy = (stalled + 1) % 3;
        let queue = Queue::new(&format!("orders-{role}"), QueueKind::Quorum, 3);
        let mut declarer = connect(healthy).await?;
        queue.declare(&mut declarer).await?;
        let mut publisher = confirming(stalled).await?;
        send(&mut publisher, &queue.name, 10).await?;

        inject(world, Fault::StalledDisk, stalled, 20_000).await;
        for round in (1..).take_while(|_| !is_sound(world)) {
            declare_exchange(world, &mut declarer, 0).await?;
            unhindered("a publish through the stalled node", send(&mut publisher, &queue.name, 10)).await?;

            // Lost appends make the leader probe.
            if round % 40 == 0 {
                world.network.reset(ip(metadata_leader(world)?), ip(stalled));
            }
        }
        await_repair(world).await;
    }
    Ok(())
}

pub async fn reply_after_absence(world: &World) -> Attempt {
    let [leader, home, absent] = roles(world)?;
    let mut caller = connect(home).await?;
    for name in [REQUESTS, REPLIES] {
        Queue::new(name, QueueKind::Classic, 1).declare(&mut caller).await?;
    }
    let mut server = confirming(absent).await?;
    server.call(BasicConsume { queue: short(REQUESTS), no_ack: true, ..Default::default() }).await?;

    let story = async {
        for is_paused in [true, false] {
            if is_paused {
                inject(world, Fault::Pause, absent, 3_000).await;
            } else {
                // The others suspect the node, which still hears them.
                [leader, home].into_iter().for_each(|peer| world.network.cut(ip(absent), ip(peer)));
            }
            sleep(Duration::from_millis(1_500)).await;

            // The binding queues behind a large record, so the request reaches the node first.
            declare_exchange(world, &mut caller, 90_000).await?;
            call(&mut caller).await?;
            [leader, home].into_iter().for_each(|peer| world.network.heal(ip(absent), ip(peer)));

            let key = delivery(&mut server).await?.body;
            publisher::publish(&mut server, EXCHANGE, str::from_utf8(&key)?, &key);
            confirmed(&mut server).await.map_err(|error| format!("{} has no route: {error}", HOSTS[absent]))?;
            await_repair(world).await;
        }
        Ok(())
    };

    // Each fault and each repair restores all links.
    let keep_narrow = async {
        loop {
            world.network.set_bandwidth(ip(leader), ip(absent), NARROW);
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        biased;
        result = story => result,
        never = keep_narrow => never,
    }
}

pub async fn metadata_on_narrow_link(world: &World) -> Attempt {
    let [leader, _, far] = roles(world)?;
    let mut busy = confirming(leader).await?;
    let mut bystander = confirming(far).await?;
    Queue::new("bulk", QueueKind::Quorum, 3).declare(&mut busy).await?;
    Queue::new("local", QueueKind::Classic, 1).declare(&mut bystander).await?;

    world.network.set_bandwidth(ip(leader), ip(far), NARROW);
    for _ in 0..5 {
        send(&mut busy, "bulk", 100_000).await?;
        declare_exchange(world, &mut busy, 0).await?;
        unhindered("a publish to a local queue", send(&mut bystander, "local", 10)).await?;
    }
    world.network.set_bandwidth(ip(leader), ip(far), None);
    Ok(())
}

pub async fn followers_lose_power(world: &World) -> Attempt {
    let [leader, followers @ ..] = roles(world)?;
    let mut client = connect(leader).await?;
    for follower in followers {
        inject(world, Fault::StalledDisk, follower, 1_500).await;
    }
    let declared = timeout(Duration::from_millis(800), declare_exchange(world, &mut client, 0)).await;

    inject(world, Fault::Kill, leader, 12_000).await;
    for follower in followers {
        inject(world, Fault::PowerLoss, follower, 1_000).await;
    }
    sleep(Duration::from_secs(8)).await;

    let (broker, _) = world.nodes[followers[0]].borrow().broker().ok_or("the node is down")?;
    if let Ok(Ok(name)) = declared
        && broker.metadata().exchange("/", &name).is_none()
    {
        return Err("an answered declaration is lost".into());
    }
    await_repair(world).await;
    Ok(())
}

pub async fn applied_metadata_forgotten(world: &World) -> Attempt {
    let [leader, _, forgetful] = roles(world)?;
    let mut near = confirming(forgetful).await?;
    let mut far = connect(leader).await?;
    let deleted = [Queue::new("old-classic", QueueKind::Classic, 1), Queue::new("old-quorum", QueueKind::Quorum, 3)];
    for queue in &deleted {
        queue.declare(&mut near).await?;
        send(&mut near, &queue.name, 1).await?;
    }

    inject(world, Fault::StalledDisk, forgetful, 8_000).await;
    Queue::new("new", QueueKind::Quorum, 3).declare(&mut far).await?;
    for queue in &deleted {
        far.call(QueueDelete { queue: short(&queue.name), ..Default::default() }).await?;
    }
    unhindered("a publish to a new queue", send(&mut near, "new", 2)).await?;
    inject(world, Fault::PowerLoss, forgetful, 1_000).await;
    await_repair(world).await;

    // The new queue has its message, and the deleted ones have not come back with theirs.
    let mut client = confirming(forgetful).await?;
    for queue in &deleted {
        assert_eq!(world.group_at(forgetful, &queue.name), None);
        queue.declare(&mut client).await?;
        send(&mut client, &queue.name, 2).await?;
    }
    for name in deleted.iter().map(|queue| queue.name.as_str()).chain(["new"]) {
        client.call(BasicConsume { queue: short(name), no_ack: true, ..Default::default() }).await?;
        assert_eq!(delivery(&mut client).await?.body.len(), 2, "{name}");
    }
    Ok(())
}

pub async fn restart_amid_prune(world: &World) -> Attempt {
    // Each of the prune's writes takes 200 ms, so the rounds strike during the first and the second after the seal.
    for after_seal_ms in [120, 360] {
        let [leader, pruner, home] = roles(world)?;
        let name = format!("pruned-{after_seal_ms}");
        Queue::new(&name, QueueKind::Quorum, 1).declare_at(home).await?;
        let mut publisher = confirming(pruner).await?;
        sleep(Duration::from_secs(1)).await;
        world.network.set_delay(ip(pruner), ip(leader), Duration::from_millis(200));

        let queue = name.clone();
        let prune = world.operate(pruner, |broker| async move {
            let conditions = DeleteConditions { if_empty: true, needs_all_replicas: true, if_unused: true };
            broker.topology().delete_queue_as(&Actor::Operator, "/", &queue, conditions, Duration::from_secs(10)).await
        });
        let publish = async {
            let (broker, _) = world.nodes[pruner].borrow().broker().ok_or("the node is down")?;
            while broker.metadata().queue("/", &name).is_some_and(|queue| !queue.is_sealed()) {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(Duration::from_millis(after_seal_ms)).await;

            // The replica returns while the metadata can elect no leader, so it knows only what it has stored.
            inject(world, Fault::Kill, leader, 6_000).await;
            inject(world, Fault::StalledDisk, pruner, 4_000).await;
            inject(world, Fault::PowerLoss, home, 200).await;
            sleep(Duration::from_secs(2)).await;
            send(&mut publisher, &name, 10).await
        };
        let (_, published) = tokio::join!(prune, publish);

        await_repair(world).await;
        if published.is_ok() && world.group_at(pruner, &name).is_none() {
            return Err("a prune has deleted a confirmed message".into());
        }
    }
    Ok(())
}
