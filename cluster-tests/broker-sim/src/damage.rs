//! Stories about log entries that cannot be read. Each ends with all messages delivered in order, by the replicas that
//! the queue began with.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicConsume, BasicQos, ConfirmSelect};
use warren_proto::ids::{GroupId, MemberUid};
use warren_raft::driver::GroupStatus;
use warren_raft::machine::Role;

use crate::clients::{Queue, connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::node::Status;
use crate::scripts::{confirmed, delivery};
use crate::world::{Attempt, PROGRESS_BOUND_MS, TICK, World};

const QUEUE: &str = "backlog";
const MESSAGES: u8 = 30;
const FAR: usize = 2;
const BOUND: Duration = Duration::from_millis(PROGRESS_BOUND_MS);

struct DamagedQueue<'a> {
    world: &'a World,
    group: GroupId,
    /// The member on each node.
    members: Vec<Option<MemberUid>>,
}

impl<'a> DamagedQueue<'a> {
    /// Each message has an entry of its own. Every replica has a snapshot of the first `in_snapshot`.
    async fn publish(world: &'a World, replicas: usize, in_snapshot: u8) -> Attempt<Self> {
        let mut client = connect(0).await?;
        Queue::new(QUEUE, QueueKind::Quorum, replicas).declare(&mut client).await?;
        client.call(ConfirmSelect::default()).await?;
        let group = world.group_at(0, QUEUE).ok_or("the queue is missing")?;
        let mut backlog = DamagedQueue { world, group, members: Vec::new() };

        for number in 1..=MESSAGES {
            publisher::publish(&mut client, "", QUEUE, &Bytes::from(vec![number]));
            confirmed(&mut client).await?;
            if number == in_snapshot {
                backlog.take_snapshots().await;
            }
        }
        sleep(TICK).await;
        backlog.members = backlog.present_members();
        Ok(backlog)
    }

    fn status(&self, node: usize) -> Option<GroupStatus> {
        self.world.nodes[node].borrow().broker()?.0.queues().status(self.group)
    }

    fn present_members(&self) -> Vec<Option<MemberUid>> {
        (0..self.world.plan.nodes).map(|node| self.status(node).map(|status| status.me)).collect()
    }

    async fn take_snapshots(&self) {
        sleep(TICK).await;
        for (broker, _) in self.world.nodes.iter().filter_map(|node| node.borrow().broker()) {
            let _ = broker.queues().force_snapshot(self.group);
        }
        sleep(TICK).await;
    }

    fn damage(&self, node: usize, select: impl Fn(u64) -> bool) -> usize {
        self.world.nodes[node].borrow().damage_log(self.group, select)
    }

    fn damaged(&self, node: usize) -> usize {
        self.damage(node, |_| false)
    }

    /// Empties the caches too.
    async fn restart_all(&self) {
        self.world.order.set(Some(Order { fault: Fault::Blackout, node: 0, lasts_ms: 500 }));
        sleep(TICK).await;
        self.await_nodes().await;
    }

    async fn await_nodes(&self) {
        while self.world.nodes.iter().any(|node| node.borrow().status() != Status::Ready) {
            sleep(TICK).await;
        }
        sleep(BOUND).await;
    }

    /// With a prefetch of one, no later delivery reveals one that is missing.
    async fn consume_at(&self, node: usize) -> Attempt {
        let mut client = connect(node).await?;
        client.call(BasicQos { prefetch_count: 1, ..Default::default() }).await?;
        client.call(BasicConsume { queue: short(QUEUE), ..Default::default() }).await?;
        for number in 1..=MESSAGES {
            let message = timeout(BOUND, delivery(&mut client)).await??;
            assert_eq!((&message.body[..], message.method.redelivered), (&[number][..], false));
            client.send(BasicAck { delivery_tag: message.method.delivery_tag, multiple: false });
        }
        client.close().await;
        assert_eq!(self.present_members(), self.members, "a replica was rebuilt");
        Ok(())
    }
}

pub async fn everywhere(world: &World) -> Attempt {
    let backlog = DamagedQueue::publish(world, 3, MESSAGES / 2).await?;
    for node in 0..3 {
        assert!(backlog.damage(node, |index| index % 3 != node as u64) > 0);
    }
    backlog.restart_all().await;
    backlog.consume_at(FAR).await
}

pub async fn at_leader(world: &World) -> Attempt {
    let backlog = DamagedQueue::publish(world, 2, MESSAGES).await?;
    backlog.restart_all().await;
    let leads = |node: &usize| backlog.status(*node).is_some_and(|status| status.role == Role::Leader);
    let leader = (0..3).find(leads).ok_or("the queue has no leader")?;
    let outsider = backlog.members.iter().position(Option::is_none).ok_or("every node has a replica")?;

    assert!(backlog.damage(leader, |index| index % 5 == 0) > 0);
    backlog.consume_at(outsider).await?;
    assert_eq!(backlog.damaged(leader), 0);
    Ok(())
}

pub async fn behind_snapshots(world: &World) -> Attempt {
    let backlog = DamagedQueue::publish(world, 3, 0).await?;
    world.order.set(Some(Order { fault: Fault::Kill, node: FAR, lasts_ms: 2_000 }));
    backlog.take_snapshots().await;
    // The first entry holds no message, and the others are needed only for theirs.
    assert_eq!(backlog.damage(FAR, |index| index % 10 == 1 && index < 30), 3);

    backlog.await_nodes().await;
    assert_eq!(backlog.damaged(FAR), 0);
    assert_eq!(backlog.status(FAR).map(|status| status.applied), backlog.status(0).map(|status| status.applied));
    backlog.consume_at(FAR).await
}

pub async fn scrub(world: &World) -> Attempt {
    let backlog = DamagedQueue::publish(world, 3, MESSAGES / 2).await?;
    sleep(BOUND).await;
    let damaged = backlog.damage(FAR, |index| index % 4 == 0);
    let is_asleep = || (0..3).all(|node| backlog.status(node).is_some_and(|status| status.asleep));
    assert!(damaged > 0 && is_asleep());

    let group = backlog.group;
    let scrub = world.operate(FAR, |broker| async move { Ok::<_, !>(broker.scrub(&[group]).await) });
    let (_, scrubbed) = scrub.await?.pop().ok_or("the replica was left out")?;
    assert_eq!(scrubbed?.damaged, damaged as u64);

    // A group that was woken would stay awake for two seconds.
    sleep(Duration::from_secs(1)).await;
    assert!(backlog.damaged(FAR) == 0 && is_asleep());
    backlog.consume_at(FAR).await
}
