//! Once a node is gone, its clients own nothing, and their exclusive queues fail no publish.
//!
//! An owner has an exclusive queue, and holds a job as the single active consumer of a quorum queue. When its node must
//! be gone, a successor on another node publishes to the exclusive queue's binding, takes the job, and takes the name.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, ConfirmSelect, QueueBind, QueueDeclare};

use super::{Cast, NAME, confirms_and_delivery};
use crate::clients::{Queue, connect, connect_without_heartbeats, publisher, short};
use crate::health::{Incident, Needs, RECONNECT_MS};
use crate::node::{HOSTS, Status};
use crate::plan::DEFAULT_TIMEOUT_MS;
use crate::scripts::delivery;
use crate::system::now;
use crate::trace::note;
use crate::world::{Attempt, PROGRESS_BOUND_MS, Phase, TICK, World};

const EXCHANGE: &str = "amq.direct";
/// An owner that has not got its queue and its job by then begins anew.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

struct Owner {
    world: Rc<World>,
    node: usize,
    successor: usize,
    jobs: Queue,
}

pub async fn start(world: &Rc<World>, cast: Cast) -> Attempt {
    let jobs = Queue::new(&format!("{NAME}.jobs"), QueueKind::Quorum, world.plan.nodes);
    let jobs = jobs.with("x-single-active-consumer", true);
    jobs.declare_at(world.any_node()).await?;

    world.spawn_duty(Owner { world: Rc::clone(world), node: cast.neighbour, successor: cast.witness, jobs }.run());
    Ok(())
}

fn exclusive(name: &str) -> QueueDeclare {
    QueueDeclare { queue: short(name), exclusive: true, ..Default::default() }
}

impl Owner {
    async fn run(self) {
        let world = &self.world;
        while world.phase.get() <= Phase::Faults {
            // The name of the exclusive queue, its binding's key, and the body of the job.
            let name = format!("{NAME}.owned{}", world.new_id());
            if world.has_baseline()
                && let Ok(Ok(client)) = timeout(ACQUIRE_TIMEOUT, self.acquire(&name)).await
                && self.hold(client).await
            {
                note!("{} is gone, and {} takes {name} over", HOSTS[self.node], HOSTS[self.successor]);
                let what = "succeeding the owner on a gone node";
                let _ = world.expect(what, self.successor, Some(Needs::Majority), self.succeed(&name)).await;
            }
            world.sleep(200..1_000).await;
        }
    }

    async fn acquire(&self, name: &str) -> Attempt<Client> {
        let mut client = connect_without_heartbeats(self.node).await?;
        client.call(exclusive(name)).await?;
        let (queue, routing_key) = (short(name), short(name));
        client.call(QueueBind { queue, exchange: short(EXCHANGE), routing_key, ..Default::default() }).await?;

        client.call(BasicConsume { queue: short(&self.jobs.name), ..Default::default() }).await?;
        publisher::publish(&mut client, "", &self.jobs.name, &Bytes::from(name.to_owned()));
        while delivery(&mut client).await?.body != name.as_bytes() {}
        note!("{name} is owned at {}", HOSTS[self.node]);
        Ok(client)
    }

    /// Returns `true` once the node must be gone, or `false` if the owner has lost its connection in another way, or the
    /// run ends.
    async fn hold(&self, mut client: Client) -> bool {
        let world = &self.world;
        let acquired_at = now();
        let has_ended = || world.health.borrow().had(&[Incident::Down], Some(self.node), acquired_at, now());

        while world.is_publishing() || world.has_departed(self.node) {
            if self.must_be_released_at(has_ended()).is_some_and(|at| at < now()) {
                return true;
            }
            if has_ended() {
                sleep(TICK).await;
            } else if matches!(timeout(TICK, client.exchange()).await, Ok(Err(_))) && !has_ended() {
                return false;
            }
        }
        false
    }

    /// By when the owner must have lost everything, if the cluster stays as it is. `has_ended`: the process to which the
    /// owner connected no longer runs.
    fn must_be_released_at(&self, has_ended: bool) -> Option<u64> {
        let Owner { world, node, successor, .. } = self;
        let plan = &world.plan;
        let health = world.health.borrow();
        let condition = health.condition();
        let impact = world.impact.borrow();

        let is_cut =
            |other: usize| condition.cuts.contains(&(*node, other)) && condition.cuts.contains(&(other, *node));
        let is_isolated = (0..plan.nodes).filter(|other| other != node).all(is_cut);
        let refuses_connections = !impact.is_off(*node) && condition.cuts.is_empty();
        let stable_since = |needs: Needs| world.stable_since(*successor, needs);

        // A node evicts nobody while others may still be reconnecting.
        let gone_at = match condition.statuses[*node] {
            Status::Down if refuses_connections => {
                stable_since(Needs::Majority)?.max(impact.off_at(*node)) + RECONNECT_MS
            }
            Status::Down | Status::Paused => stable_since(Needs::Majority)? + plan.net_ticktime_ms + RECONNECT_MS,
            _ if is_isolated => stable_since(Needs::Majority)? + plan.net_ticktime_ms + RECONNECT_MS,
            Status::Ready if has_ended => stable_since(Needs::AllNodes)?,
            Status::Ready | Status::Booting | Status::Drained | Status::Stopping => return None,
        };

        // Only a timeout that someone has set outlasts the node.
        let timeout_ms = Some(plan.consumer_disconnected_timeout_ms).filter(|ms| *ms != DEFAULT_TIMEOUT_MS);
        Some(gone_at + timeout_ms.unwrap_or(0) + PROGRESS_BOUND_MS)
    }

    async fn succeed(&self, name: &str) -> Attempt {
        let mut client = connect(self.successor).await?;
        client.call(ConfirmSelect::default()).await?;
        client.call(BasicConsume { queue: short(&self.jobs.name), ..Default::default() }).await?;
        publisher::publish(&mut client, EXCHANGE, name, &Bytes::new());
        confirms_and_delivery(&mut client, [1].into(), &Bytes::from(name.to_owned())).await?;

        client.call(exclusive(name)).await?;
        client.close().await;
        Ok(())
    }
}
