//! Stories about messages that went to many queues. Whatever copies or repairs those queues must keep each body once.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_management::relocation::{self, State, Wish};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicGet, ConfirmSelect, Method, QueueBind};
use warren_proto::ids::{GroupId, MemberUid};
use warren_raft::driver::GroupStatus;

use crate::careless;
use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::node::{HOSTS, Intervention, Status, name};
use crate::scripts::{confirmed, delivery};
use crate::system::now;
use crate::world::{Attempt, TICK, World};

const FAR: usize = 2;
const TIMEOUT_MS: u64 = 60_000;
/// What a queue's copy of a message may take on a disk beside the shared body.
const BYTES_PER_COPY: u64 = 1 << 10;
/// The disks of the decommission's story, in MiB. They leave moves a little less than the size of one queue.
pub const SMALL_DISK_MIB: u64 = 88;

/// Queues that are all bound to `amq.fanout`.
#[derive(Clone, Copy)]
pub struct Broadcast {
    pub queues: usize,
    pub body_bytes: u64,
}

impl Broadcast {
    fn names(self) -> impl Iterator<Item = String> {
        (0..self.queues).map(|number| format!("agent{number}"))
    }

    fn body(self, number: u8) -> Bytes {
        vec![number; self.body_bytes as usize].into()
    }

    /// Declares quorum queues and default queues in turn.
    pub async fn declare(self) -> Attempt {
        let kinds = [QueueKind::Quorum, QueueKind::Classic].into_iter().cycle();
        subscribe(0, self.names().zip(kinds).map(|(name, kind)| Queue::new(&name, kind, 3))).await
    }

    pub async fn publish(self, numbers: Range<u8>) -> Attempt {
        let mut client = connect(0).await?;
        client.call(ConfirmSelect::default()).await?;
        for number in numbers {
            publisher::publish(&mut client, "amq.fanout", "", &self.body(number));
            confirmed(&mut client).await?;
        }
        client.close().await;
        Ok(())
    }

    /// Takes these messages from every queue.
    pub async fn consume(self, node: usize, numbers: Range<u8>) -> Attempt {
        self.consume_from(node, self.names(), numbers).await
    }

    async fn consume_from(self, node: usize, queues: impl Iterator<Item = String>, numbers: Range<u8>) -> Attempt {
        let mut client = connect(node).await?;
        for queue in queues {
            for number in numbers.clone() {
                let reply = client.call(BasicGet { queue: short(&queue), no_ack: true, ..Default::default() }).await?;
                assert!(matches!(reply, Method::BasicGetOk(_)), "{queue} lacks message {number}");
                assert!(delivery(&mut client).await?.body == self.body(number), "{queue} has a wrong message {number}");
            }
        }
        client.close().await;
        Ok(())
    }

    /// Checks that a node's logs hold so many messages, with each body once.
    pub fn check_disk(self, world: &World, node: usize, messages: u64) {
        let usage = world.nodes[node].borrow().log_usage();
        assert_eq!(usage.bodies, messages * self.body_bytes, "the shared bodies of {}", HOSTS[node]);

        // A queue's first entries and its snapshot count as one further copy.
        let allowed = (messages + 1) * self.queues as u64 * BYTES_PER_COPY;
        let beside = usage.entries - usage.bodies;
        assert!(beside <= allowed, "{} keeps {beside} bytes beside the shared bodies", HOSTS[node]);
    }

    fn groups(self, world: &World) -> Vec<GroupId> {
        self.names().filter_map(|name| world.group_at(0, &name)).collect()
    }
}

async fn subscribe(node: usize, queues: impl IntoIterator<Item = Queue>) -> Attempt {
    let mut client = connect(node).await?;
    for queue in queues {
        queue.declare(&mut client).await?;
        client
            .call(QueueBind { queue: short(&queue.name), exchange: short("amq.fanout"), ..Default::default() })
            .await?;
    }
    client.close().await;
    Ok(())
}

fn status(world: &World, node: usize, group: GroupId) -> Option<GroupStatus> {
    world.nodes[node].borrow().broker()?.0.queues().status(group)
}

async fn until(what: &str, is_done: impl Fn() -> bool) -> Attempt {
    let deadline = now() + TIMEOUT_MS;
    while !is_done() {
        if now() > deadline {
            return Err(format!("timed out waiting until {what}").into());
        }
        sleep(TICK).await;
    }
    Ok(())
}

/// Brings a fault about at the far node, and returns once that node is down.
async fn strike(world: &World, fault: Fault, lasts_ms: u64) {
    world.order.set(Some(Order { fault, node: FAR, lasts_ms }));
    sleep(TICK).await;
}

async fn await_catch_up(world: &World, groups: &[GroupId]) -> Attempt {
    let applied = |node, group| status(world, node, group).map(|status| status.applied);
    let is_level = |group: &GroupId| applied(FAR, *group) >= applied(0, *group);
    until("the far node has caught up", || {
        world.nodes[FAR].borrow().status() == Status::Ready && groups.iter().all(is_level)
    })
    .await
}

async fn take_snapshots(world: &World, groups: &[GroupId]) {
    sleep(TICK).await;
    for (broker, _) in world.nodes.iter().filter_map(|node| node.borrow().broker()) {
        groups.iter().for_each(|group| drop(broker.queues().force_snapshot(*group)));
    }
    sleep(TICK).await;
}

/// A node misses messages, and later loses its disk. Half of the queues have to send it a snapshot.
pub async fn rebuilt_node(world: &World) -> Attempt {
    let broadcast = Broadcast { queues: 8, body_bytes: 32 << 10 };
    broadcast.declare().await?;
    let groups = broadcast.groups(world);
    broadcast.publish(0..2).await?;

    strike(world, Fault::Kill, 8_000).await;
    broadcast.publish(2..4).await?;
    take_snapshots(world, &groups[..4]).await;
    await_catch_up(world, &groups).await?;
    broadcast.check_disk(world, FAR, 4);

    strike(world, Fault::DiskLoss, 1_000).await;
    await_catch_up(world, &groups).await?;
    broadcast.check_disk(world, FAR, 4);
    let written = world.nodes[FAR].borrow().log_usage().written;
    assert!(written < 6 * broadcast.body_bytes, "the rebuilt node wrote {written} bytes");

    // The last queue is slow, and keeps only the body that it still needs.
    broadcast.consume(FAR, 0..3).await?;
    broadcast.consume_from(FAR, broadcast.names().take(7), 3..4).await?;
    take_snapshots(world, &groups).await;
    let bodies = || world.nodes[FAR].borrow().log_usage().bodies;
    until("the consumed bodies are freed", || bodies() == broadcast.body_bytes).await?;
    broadcast.consume_from(FAR, broadcast.names().skip(7), 3..4).await
}

/// A node starts with a damaged body, which all its replicas meet at once as they replay their logs. Later the body is
/// damaged again, and only a queue without other replicas reads it.
pub async fn damaged_body(world: &World) -> Attempt {
    const LONE: &str = "lone";
    let broadcast = Broadcast { queues: 60, body_bytes: 32 << 10 };
    broadcast.declare().await?;
    subscribe(FAR, [Queue::new(LONE, QueueKind::Quorum, 1)]).await?;
    broadcast.publish(0..1).await?;

    let mut groups = broadcast.groups(world);
    await_catch_up(world, &groups).await?;
    groups.extend(world.group_at(0, LONE));
    let members = || -> Option<Vec<MemberUid>> { groups.iter().map(|it| Some(status(world, FAR, *it)?.me)).collect() };
    let founders = members().ok_or("the far node lacks a replica")?;

    let read_by_peers = || (0..FAR).map(|node| world.nodes[node].borrow().log_usage().read).sum::<u64>();
    let read_before = read_by_peers();
    restart_with_damage(world, &groups).await?;
    let fetched = (read_by_peers() - read_before) / broadcast.body_bytes;
    assert!((1..=4).contains(&fetched), "the body was fetched {fetched} times");

    // With a snapshot, a replica reads the body only to deliver it.
    take_snapshots(world, &groups[..broadcast.queues]).await;
    restart_with_damage(world, &groups).await?;

    broadcast.check_disk(world, FAR, 1);
    broadcast.consume_from(FAR, broadcast.names().chain([LONE.to_owned()]), 0..1).await?;
    assert_eq!(members(), Some(founders), "a replica was rebuilt");
    Ok(())
}

/// Damages the far node's only body while that node is down, and waits for the repair.
async fn restart_with_damage(world: &World, groups: &[GroupId]) -> Attempt {
    let far = &world.nodes[FAR];
    strike(world, Fault::Kill, 1_000).await;
    assert_eq!(far.borrow().damage_bodies(|_| true), 1);

    until("the body is repaired", || far.borrow().damage_bodies(|_| false) == 0).await?;
    await_catch_up(world, groups).await?;
    let (broker, _) = far.borrow().broker().ok_or("the far node is down")?;
    until("no replica counts as damaged", || broker.repairs().damaged_groups().is_empty()).await?;
    let found = broker.repairs().stats().damaged_entries;
    assert!(found <= 4, "one body was reported as {found} damaged entries");
    Ok(())
}

/// A node leaves a cluster of four. No other node has room for a second copy of the backlog, and none needs one.
pub async fn decommission(world: &World) -> Attempt {
    const LEAVING: usize = 3;
    const MESSAGES: u8 = 12;
    let broadcast = Broadcast { queues: 8, body_bytes: 512 << 10 };
    broadcast.declare().await?;
    broadcast.publish(0..MESSAGES).await?;
    // The nodes measure their disks every few seconds.
    sleep(Duration::from_secs(10)).await;
    assert!(broadcast.groups(world).into_iter().any(|group| status(world, LEAVING, group).is_some()));

    world.nodes[LEAVING].borrow_mut().is_given_up = true;
    let wish = Wish::Decommission { nodes: vec![name(LEAVING)], allows_fewer: false, accepts_loss: false };
    careless::relocation::start(world, 0, wish).await?;
    let (broker, _) = world.nodes[0].borrow().broker().ok_or("the node is down")?;
    let has_left = || world.nodes[LEAVING].borrow().status() == Status::Down;
    until("the node has left", || relocation::status(&broker).state == State::Done && has_left()).await?;
    (0..LEAVING).for_each(|node| broadcast.check_disk(world, node, MESSAGES.into()));

    // The end of a run expects all nodes, and a decommissioned one can join as a new one.
    world.nodes[LEAVING].borrow_mut().interventions.extend([Intervention::Wipe, Intervention::Start]);
    until("the node is back", || world.nodes[LEAVING].borrow().status() == Status::Ready).await
}
