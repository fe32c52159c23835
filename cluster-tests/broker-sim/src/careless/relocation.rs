//! Moves of replicas: rebalances at any moment, and the story of a cluster that goes from five nodes to three.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_management::Actor;
use warren_management::queues::Selector;
use warren_management::relocation::{self, State, Wish};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicGet, ConfirmSelect, Method};

use super::recovery::await_ready;
use crate::clients::{Queue, connect_without_heartbeats as connect, publisher, short};
use crate::faults::{Fault, Order};
use crate::health::Incident;
use crate::node::{self, HOSTS, Status, name};
use crate::replicas::newest_membership;
use crate::scripts::{confirmed, delivery};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, PROGRESS_BOUND_MS, World};

/// The queues of the story, with their numbers of copies. All are declared on the first node.
const QUEUES: [(&str, QueueKind, usize); 5] = [
    ("first", QueueKind::Quorum, 3),
    ("second", QueueKind::Quorum, 3),
    ("single", QueueKind::Quorum, 1),
    ("log", QueueKind::Stream, 3),
    ("classic", QueueKind::Classic, 1),
];
/// The node of the story's client and operator, which no fault hits.
const STEADY: usize = 4;
/// Moves end within this time once the faults have.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);

pub async fn start(world: &World, asked: usize, wish: Wish) -> Attempt {
    note!("{} starts {wish:?}", HOSTS[asked]);
    world
        .operate(asked, |broker| async move { relocation::start(&broker, &Actor::Operator, wish).await.map(drop) })
        .await
}

async fn cancel(world: &World, asked: usize) -> Attempt {
    note!("{} cancels the moves", HOSTS[asked]);
    world.operate(asked, |broker| async move { relocation::cancel(&broker, &Actor::Operator).await.map(drop) }).await
}

/// Rebalances some queues, and cancels that after a while.
pub(super) async fn rebalance(world: &World, queues: &[String]) -> Attempt {
    let selector = Selector::new(None, Some(&format!("^({})$", queues.join("|"))))?;
    start(world, world.any_node(), Wish::Rebalance(selector)).await?;
    world.sleep(0..world.pick(&[1_500, 6_000])).await;
    cancel(world, world.any_node()).await
}

/// Whether a node that leads the metadata has moves to make.
fn is_moving(world: &World) -> bool {
    let brokers = world.nodes.iter().filter_map(|node| node.borrow().broker());
    brokers.filter(|(broker, _)| broker.metadata().leader() == Some(broker.me())).any(|(broker, _)| {
        let latest = broker.relocations().relocation();
        latest.is_some_and(|latest| latest.is_active() || !broker.relocations().moves_under_way().is_empty())
    })
}

/// A move may hand a leadership from any node to any other.
pub(super) fn note_moves(world: &World) {
    if is_moving(world) {
        (0..world.plan.nodes).for_each(|node| world.health.borrow_mut().note(Incident::LeaderMoved, node));
    }
}

/// Whatever the faults have interrupted has to end by itself.
pub async fn await_end(world: &World) {
    let ended = async {
        while is_moving(world) {
            note_moves(world);
            sleep(Duration::from_millis(50)).await;
        }
    };
    if timeout(SETTLE_TIMEOUT, ended).await.is_err() {
        violation!("the moves of replicas do not end");
    }
}

/// Each decommission names `at_once` of the first two nodes.
pub async fn five_to_three(world: &World, at_once: usize) -> Attempt {
    for (queue, kind, size) in QUEUES {
        Queue::new(queue, kind, size).declare_at(0).await?;
    }

    let is_done = Cell::new(false);
    let operator = async {
        relocate(world, Wish::Rebalance(Selector::default()), 0).await?;
        for leaving in [0, 1].chunks(at_once) {
            leaving.iter().for_each(|node: &usize| world.nodes[*node].borrow_mut().is_given_up = true);
            let nodes = leaving.iter().map(|node| name(*node)).collect();
            relocate(world, Wish::Decommission { nodes, allows_fewer: false, accepts_loss: false }, leaving[0]).await?;
            while leaving.iter().any(|node| world.nodes[*node].borrow().status() != Status::Down) {
                sleep(Duration::from_millis(100)).await;
            }
        }
        is_done.set(true);
        Ok(())
    };
    let ((), (count, refused), ()) =
        tokio::try_join!(operator, publish(world, &is_done), watch_voters(world, &is_done))?;

    let (broker, _) = world.nodes[STEADY].borrow().broker().ok_or("the node is down")?;
    assert_eq!(broker.metadata().nodes().len(), 3);
    for (queue, kind, size) in QUEUES {
        let record = broker.metadata().queue("/", queue).ok_or("a queue is missing")?;
        assert_eq!(record.members.len(), if kind == QueueKind::Classic { 0 } else { size }, "{queue}");
        assert!(record.members.iter().all(|member| node::number(member.node) > Some(1)), "{queue}");
        if kind != QueueKind::Stream {
            expect_messages(queue, count, if kind == QueueKind::Classic { &refused } else { &[] }).await?;
        }
    }

    // The end of a run expects all nodes, and a decommissioned one can join as a new one.
    for node in [0, 1] {
        world.nodes[node].borrow_mut().interventions.extend([node::Intervention::Wipe, node::Intervention::Start]);
        await_ready(world, node).await;
    }
    Ok(())
}

/// Sees a relocation through a cancellation, and through a fault of a node from `first` on.
async fn relocate(world: &World, wish: Wish, first: usize) -> Attempt {
    start(world, STEADY, wish.clone()).await?;
    world.sleep(0..1_500).await;
    if world.one_in(2) && cancel(world, STEADY).await.is_ok() {
        world.sleep(0..500).await;
        start(world, STEADY, wish).await?;
        world.sleep(0..1_500).await;
    }

    let node = world.number(first as u64..STEADY as u64) as usize;
    let fault = world.pick(&[Fault::Kill, Fault::Stop, Fault::Isolate]);
    world.order.set(Some(Order { fault, node, lasts_ms: 2_000 }));
    sleep(Duration::from_secs(4)).await;

    let (broker, _) = world.nodes[STEADY].borrow().broker().ok_or("the node is down")?;
    // The faults start no node again that is allowed to exit.
    let stays_down = world.nodes[node].borrow().is_given_up && world.nodes[node].borrow().status() == Status::Down;
    if stays_down && relocation::status(&broker).state == State::Moving {
        world.nodes[node].borrow_mut().interventions.push(node::Intervention::Start);
    }

    let done = async {
        while relocation::status(&broker).state != State::Done {
            sleep(Duration::from_millis(100)).await;
        }
    };
    Ok(timeout(SETTLE_TIMEOUT, done).await.map_err(|_| relocation::status(&broker).describe())?)
}

/// Returns the number of messages that each queue was sent, and those that the classic one has refused.
async fn publish(world: &World, is_done: &Cell<bool>) -> Attempt<(u32, Vec<u32>)> {
    let mut client = connect(STEADY).await?;
    client.call(ConfirmSelect::default()).await?;
    let mut count = 0_u32;
    let mut refused = Vec::new();
    while !is_done.get() {
        for (queue, kind, _) in QUEUES {
            let since = now().saturating_sub(PROGRESS_BOUND_MS);
            let home_before = home(world, queue);
            publisher::publish(&mut client, "", queue, &Bytes::from(count.to_string()));
            let Err(error) = confirmed(&mut client).await else { continue };

            // A classic queue refuses messages while its node is down, whether it is being moved or not.
            let is_hit = |node| !world.impact.borrow().are_well(node, node, since);
            if kind != QueueKind::Classic || !home_before.into_iter().chain(home(world, queue)).any(is_hit) {
                return Err(error);
            }
            refused.push(count);
        }
        count += 1;
        sleep(Duration::from_millis(200)).await;
    }
    Ok((count, refused))
}

fn home(world: &World, queue: &str) -> Option<usize> {
    let (broker, _) = world.nodes[STEADY].borrow().broker()?;
    node::number(broker.metadata().queue("/", queue)?.home)
}

async fn watch_voters(world: &World, is_done: &Cell<bool>) -> Attempt {
    while !is_done.get() {
        for (queue, _, size) in QUEUES.into_iter().filter(|(.., size)| *size > 1) {
            let members = world.group_at(STEADY, queue).and_then(|group| newest_membership(world, group));
            assert!(members.is_none_or(|members| members.voters().count() >= size), "{queue} has lost a voter");
        }
        sleep(Duration::from_millis(world.plan.step_ms)).await;
    }
    Ok(())
}

async fn expect_messages(queue: &str, count: u32, refused: &[u32]) -> Attempt {
    let mut client = connect(STEADY).await?;
    let get = || BasicGet { queue: short(queue), no_ack: true, ..Default::default() };
    let mut numbers: Vec<u32> = Vec::new();
    while let Method::BasicGetOk(_) = client.call(get()).await? {
        numbers.push(str::from_utf8(&delivery(&mut client).await?.body)?.parse()?);
    }
    let is_confirmed = |number: &u32| !refused.contains(number);
    let is_complete = numbers.iter().copied().filter(is_confirmed).eq((0..count).filter(is_confirmed));
    assert!(is_complete && numbers.is_sorted_by(|a, b| a < b), "of {count} messages, {queue} has {numbers:?}");
    Ok(())
}
