//! A client whose own node and queue are well is served, whatever happens to other clients, queues and nodes.
//!
//! A probe connects, and sends one message after another through a queue of its own. None of that needs the metadata's
//! majority. Each connection begins when the nodes that it needs have been well for a while, and is judged until a
//! fault touches one of them.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicConsume, ConfirmSelect, QueueBind};
use warren_proto::ids::NodeId;

use super::{Cast, NAME, confirms_and_delivery};
use crate::clients::{Queue, connect, publisher, short};
use crate::drawn::policy;
use crate::health::RECONNECT_MS;
use crate::node::{self, HOSTS, Status};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

/// How long a probe may wait to be connected, and for a message's confirm and delivery.
const BOUND: Duration = Duration::from_secs(1);
/// How often a probe that waits looks at its node's metadata.
const POLL: Duration = Duration::from_millis(100);
const EXCHANGE: &str = "amq.topic";
/// A flood sends this much before each message, until it has sent twice what makes a link count as congested.
const FLOOD_BYTES: usize = 512 << 10;
const FLOOD_MESSAGES: u32 = 8;

/// Where a probe's queue is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// A queue whose only copy is on the probe's node.
    Local,
    /// A queue whose only copy is on this other node.
    Remote(usize),
    /// A classic or quorum queue with replicas on all nodes.
    Replicated,
}

struct Probe {
    world: Rc<World>,
    node: usize,
    route: Route,
    queue: Queue,
    /// Set if it floods the subscriber.
    flood: Option<Cast>,
    flooded: Cell<u32>,
}

/// The nodes that one connection needs.
#[derive(Debug)]
struct Scope {
    /// From when on no fault may have touched them.
    since: u64,
    client: usize,
    /// The queue's home or leader. A leader that is well and has a majority has no reason to change.
    host: usize,
    /// Further replicas, of which `followers_needed` have to stay well.
    followers: Vec<usize>,
    followers_needed: usize,
}

impl Scope {
    fn is_intact(&self, world: &World) -> bool {
        let impact = world.impact.borrow();
        let is_well = |node: &&usize| impact.are_well(self.host, **node, self.since);
        is_well(&&self.client) && self.followers.iter().filter(is_well).count() >= self.followers_needed
    }
}

pub async fn start(world: &Rc<World>, node: usize, route: Route, flood: Option<Cast>) -> Attempt {
    let is_default_everywhere = world.plan.classic_copies() == world.plan.nodes && world.one_in(2);
    let (name, kind, home) = match route {
        Route::Local => ("local", QueueKind::Classic, node),
        Route::Remote(home) => ("remote", QueueKind::Classic, home),
        Route::Replicated if is_default_everywhere => ("replicated", QueueKind::Classic, world.any_node()),
        Route::Replicated => ("replicated", QueueKind::Quorum, world.any_node()),
    };
    let queue = Queue::new(&format!("{NAME}.{name}"), kind, world.plan.nodes);
    note!("{} is declared at {} and used at {}", queue.name, HOSTS[home], HOSTS[node]);

    if route != Route::Replicated {
        policy::keep_local(world, &queue.name).await;
    }
    let mut client = connect(home).await?;
    queue.declare(&mut client).await?;
    let name = short(&queue.name);
    let bind = QueueBind { queue: name.clone(), exchange: short(EXCHANGE), routing_key: name, ..Default::default() };
    client.call(bind).await?;

    world.spawn_duty(Probe { world: Rc::clone(world), node, route, queue, flood, flooded: Cell::new(0) }.run());
    Ok(())
}

impl Probe {
    async fn run(self) {
        let world = &self.world;
        while world.is_publishing() {
            world.sleep(100..300).await;
            let Some(scope) = self.scope().filter(|scope| scope.is_intact(world)) else { continue };

            note!("{} is probed: {scope:?}", self.queue.name);
            if let Err(error) = self.session(&scope).await
                && scope.is_intact(world)
            {
                let [client, host] = [scope.client, scope.host].map(|node| HOSTS[node]);
                violation!("a bystander at {client} is not served by {} at {host}: {error}", self.queue.name);
            }
        }
    }

    /// `None` while the queue has no leader, or the way to it leads through a relay.
    fn scope(&self) -> Option<Scope> {
        let world = &self.world;
        let broker = |node: usize| world.nodes[node].borrow().broker().map(|(broker, _)| broker);
        let host = match self.route {
            Route::Local => self.node,
            Route::Remote(home) => home,
            Route::Replicated => {
                let broker = broker(self.node)?;
                node::number(broker.leader_of(&*broker.metadata().queue_target("/", &self.queue.name)?)?)?
            }
        };

        // Nodes return to a repaired link only after some seconds, and until then depend on their relay too.
        let sends_directly = |from: usize, to: usize| {
            broker(from).is_some_and(|from| from.transport().relays_to(NodeId::of_name(&node::name(to))).is_empty())
        };
        let is_direct = |node: usize| node == host || sends_directly(node, host) && sends_directly(host, node);

        let nodes = world.plan.nodes;
        let followers = (0..nodes).filter(|node| *node != host && is_direct(*node)).collect();
        let followers_needed = if self.route == Route::Replicated { nodes / 2 } else { 0 };
        let since = now().saturating_sub(RECONNECT_MS);
        is_direct(self.node).then_some(Scope { since, client: self.node, host, followers, followers_needed })
    }

    /// Waits for a message. A node that is behind has to hold publishes, and if it has lost the metadata's leader, it
    /// gets the time to reconnect. Being behind for any other reason excuses nothing.
    async fn in_time(&self, served: impl Future<Output = Attempt>) -> Attempt {
        let mut served = std::pin::pin!(served);
        let began = now();
        let mut allowance_ms = 0;
        while now() < began + BOUND.as_millis() as u64 + allowance_ms {
            if let Ok(result) = timeout(POLL, &mut served).await {
                return result;
            }
            if self.is_behind_without_leader() {
                allowance_ms = RECONNECT_MS;
            }
        }
        let (broker, _) = self.world.nodes[self.node].borrow().broker().ok_or("the node is down")?;
        let holds: Vec<_> = broker.connections().list().iter().filter_map(|client| client.hold_reason()).collect();
        Err(format!("a message takes too long, and the node holds clients for {holds:?}").into())
    }

    fn is_behind_without_leader(&self) -> bool {
        self.world.nodes[self.node].borrow().broker().is_some_and(|(broker, _)| {
            let metadata = broker.metadata();
            metadata.route_barrier("/").is_closed() && metadata.leader().is_none_or(|leader| !metadata.is_up(leader))
        })
    }

    async fn session(&self, scope: &Scope) -> Attempt {
        let world = &self.world;
        let mut client = timeout(BOUND, self.open()).await.map_err(|_| "connecting takes too long")??;
        let leaves_at = now() + world.number(2_000..15_000);
        let mut published = 0;

        while now() < leaves_at && world.is_publishing() && scope.is_intact(world) {
            let first = published + 1;
            published += u64::from(self.flood(&mut client)) + 1;
            let body = Bytes::from(world.new_id().to_string());
            publisher::publish(&mut client, EXCHANGE, &self.queue.name, &body);

            let served = confirms_and_delivery(&mut client, (first..=published).collect(), &body);
            self.in_time(served).await?;
            if !world.health.borrow().condition().is_sound() {
                world.probes_amid_faults.set(world.probes_amid_faults.get() + 1);
            }
            world.sleep(300..900).await;
        }
        Ok(())
    }

    async fn open(&self) -> Attempt<Client> {
        let mut client = connect(self.node).await?;
        client.call(ConfirmSelect::default()).await?;
        client.call(BasicConsume { queue: short(&self.queue.name), ..Default::default() }).await?;
        Ok(client)
    }

    /// Publishes a large message for the subscriber alone, if that cannot take it now. Returns whether it has.
    fn flood(&self, client: &mut Client) -> bool {
        let Some(cast) = self.flood.filter(|_| self.flooded.get() < FLOOD_MESSAGES) else { return false };
        let health = self.world.health.borrow();
        let condition = health.condition();
        let link = (self.node, cast.neighbour);
        let is_behind = cast.is_subscriber_stalled
            || condition.statuses[cast.neighbour] == Status::Paused
            || condition.cuts.contains(&link)
            || condition.slow_links.contains(&link);

        // Without a subscription the message has no route, and a node that is cut off must not confirm such a message.
        let key = format!("{NAME}.flood");
        let floods = is_behind && self.has_route(&key);
        if floods {
            self.flooded.set(self.flooded.get() + 1);
            publisher::publish(client, EXCHANGE, &key, &Bytes::from(vec![0; FLOOD_BYTES]));
        }
        floods
    }

    /// Whether the probe's node knows a queue for this routing key.
    fn has_route(&self, key: &str) -> bool {
        let Some((broker, _)) = self.world.nodes[self.node].borrow().broker() else { return false };
        let queues = broker.metadata().projections().peek().route("/", EXCHANGE, &[key.as_bytes()], None);
        !queues.is_empty()
    }
}
