//! Clients that are judged while slow disks are the only fault:
//!
//! - A quorum or mirrored queue keeps the pace of its best majority of disks, whichever node leads or has the client.
//! - Disks that are slow together move no leader.
//! - A publish through any node follows an answered declaration, which waits only for a majority and its own node.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tokio::time::timeout;
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, ConfirmSelect, FieldTable, QueueBind, QueueDeclare};

use crate::bystanders::confirms_and_delivery;
use crate::clients::{Queue, connect, publisher, short};
use crate::drawn::policy;
use crate::health::Incident;
use crate::node::{self, HOSTS};
use crate::system::now;
use crate::trace::{note, violation};
use crate::workloads::Workload;
use crate::world::{Attempt, PROGRESS_BOUND_MS, World};

/// Named as bystanders, so that the operator leaves them alone.
pub const QUEUES: [&str; 2] = ["bystander-quorum", "bystander-mirrored"];
/// How long a request may take on fast disks, with a transfer of its leader.
const BASE_MS: u64 = 1_000;
/// The writes in a row that a request may wait for. Each step of a transfer or a commit can queue behind another write.
const WRITES: u64 = 10;
/// A write that began under a fault can end this long after it.
const AFTERMATH_MS: u64 = 1_000;
const POLL: Duration = Duration::from_millis(50);
const OTHER_INCIDENTS: [Incident; 3] = [Incident::Down, Incident::PowerLoss, Incident::LeaderMoved];

/// When a request may wait for the disk of its client's node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnDisk {
    Always,
    Never,
}

pub async fn declare_queues(world: &World, leader: usize) -> Attempt {
    let [quorum, mirrored] = QUEUES;
    policy::set(world, mirrored, json!({"ha-mode": "all"})).await?;
    Queue::new(quorum, QueueKind::Quorum, world.plan.nodes).declare_at(leader).await?;
    Queue::new(mirrored, QueueKind::Classic, 1).declare_at(leader).await
}

pub fn leader(world: &World, node: usize, queue: &str) -> Option<usize> {
    let (broker, _) = world.nodes[node].borrow().broker()?;
    node::number(broker.leader_of(&*broker.metadata().queue_target("/", queue)?)?)
}

/// Whether the cluster had recovered from all but slow disks by `began`, and nothing else has struck since.
fn has_only_slow_disks(world: &World, began: u64) -> bool {
    let health = world.health.borrow();
    health.drained.is_empty() && !health.had(&OTHER_INCIDENTS, None, began.saturating_sub(PROGRESS_BOUND_MS), now())
}

/// Runs a request of a client of `node`. It is a violation if that takes longer than the disks explain.
async fn paced<T>(
    world: &World,
    what: &str,
    node: usize,
    own_disk: OwnDisk,
    request: impl Future<Output = Attempt<T>>,
) -> Attempt<T> {
    let began = now();
    let mut request = pin!(request);
    let needs_own_disk = own_disk == OwnDisk::Always;
    loop {
        if let Ok(result) = timeout(POLL, &mut request).await {
            return result;
        }

        let worst_ms = |node| world.disks.worst_ms(node, began.saturating_sub(AFTERMATH_MS));
        let mut disks: Vec<u64> = (0..world.plan.nodes).map(worst_ms).collect();
        disks.sort_unstable();
        let write_ms = disks[disks.len() / 2].max(if needs_own_disk { worst_ms(node) } else { 0 });

        let waited = now() - began;
        if waited > BASE_MS + WRITES * write_ms {
            if has_only_slow_disks(world, began) {
                violation!("{what} at {} has waited {waited} ms for disks that take {write_ms} ms", HOSTS[node]);
            }
            return Err(format!("{what} takes too long").into());
        }
    }
}

/// The only publisher and consumer of a queue.
pub struct Messenger {
    client: Client,
    node: usize,
    queue: &'static str,
    published: u64,
}

impl Messenger {
    pub async fn open(world: &World, node: usize, queue: &'static str) -> Attempt<Self> {
        let mut client = connect(node).await?;
        client.call(ConfirmSelect::default()).await?;
        // It outranks any predecessor that the queue has not dropped yet, which would take half of the messages.
        let arguments = FieldTable::new().with("x-priority", world.new_id() as i64);
        let consume = BasicConsume { queue: short(queue), arguments, ..Default::default() };
        paced(world, queue, node, OwnDisk::Never, async { Ok(client.call(consume).await?) }).await?;
        Ok(Messenger { client, node, queue, published: 0 })
    }

    /// Publishes a message, and waits for its confirm and its delivery.
    pub async fn round_trip(&mut self, world: &World) -> Attempt {
        self.published += 1;
        let body = Bytes::from(world.new_id().to_string());
        publisher::publish(&mut self.client, "", self.queue, &body);
        let served = confirms_and_delivery(&mut self.client, [self.published].into(), &body);
        paced(world, self.queue, self.node, OwnDisk::Never, served).await
    }
}

pub async fn keep_sending(world: Rc<World>, queue: &'static str) {
    let node = world.any_node();
    while world.is_publishing() {
        world.sleep(300..600).await;
        if has_only_slow_disks(&world, now())
            && let Err(error) = send(&world, node, queue).await
        {
            note!("{queue} failed at {}: {error}", HOSTS[node]);
        }
    }
}

async fn send(world: &World, node: usize, queue: &'static str) -> Attempt {
    let mut messenger = Messenger::open(world, node, queue).await?;
    let first_leader = leader(world, node, queue);
    while world.is_publishing() {
        messenger.round_trip(world).await?;
        if !world.health.borrow().condition().is_sound() {
            world.probes_amid_faults.set(world.probes_amid_faults.get() + 1);
        }

        if first_leader.is_some_and(|first| leader(world, node, queue) != Some(first))
            && world.disks.were_alike()
            && !world.disks.had_long_stall()
            && has_only_slow_disks(world, 0)
            && !world.plan.workloads.contains(&Workload::Operator)
        {
            violation!("the leader of {queue} has moved, although all disks are alike");
        }
        world.sleep(100..500).await;
    }
    Ok(())
}

pub async fn keep_declaring(world: Rc<World>) {
    while world.is_publishing() {
        world.sleep(300..1_500).await;
        if let Err(error) = reply_to_new_queue(&world, world.any_node(), world.any_node()).await {
            note!("a reply to a new queue failed: {error}");
        }
    }
}

/// Declares a queue at the node `caller`, perhaps binds it, and at once publishes to it at the node `server`.
pub async fn reply_to_new_queue(world: &World, caller: usize, server: usize) -> Attempt {
    let began = now();
    let mut declarer = connect(caller).await?;
    let mut replier = connect(server).await?;
    replier.call(ConfirmSelect::default()).await?;

    let name = format!("bystander-reply-{}", world.new_id());
    let exchange = world.pick(&["", "amq.direct"]);
    let declare = async {
        declarer.call(QueueDeclare { queue: short(&name), exclusive: true, ..Default::default() }).await?;
        if !exchange.is_empty() {
            let bind = QueueBind {
                queue: short(&name),
                exchange: short(exchange),
                routing_key: short(&name),
                ..Default::default()
            };
            declarer.call(bind).await?;
        }
        Ok(())
    };
    paced(world, "a declaration", caller, OwnDisk::Always, declare).await?;

    publisher::publish(&mut replier, exchange, &name, &Bytes::new());
    while replier.events().is_empty() {
        // The declarer has to send heartbeats, or its queue would end.
        tokio::select! {
            biased;
            exchanged = declarer.exchange() => exchanged?,
            exchanged = replier.exchange() => exchanged?,
        }
    }
    if matches!(replier.events().front(), Some(Event::Returned(_))) && has_only_slow_disks(world, began) {
        violation!("{} has no route to {name}, which {} has declared", HOSTS[server], HOSTS[caller]);
    }
    Ok(())
}
