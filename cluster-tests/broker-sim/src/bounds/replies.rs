//! Servers that send more direct replies than their requester's node has room for.
//!
//! A requester gets every reply in order, however slowly it reads, and no server waits for it.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_broker::direct_reply::REPLY_TO;
use warren_client::amqp091::{Client, Event};
use warren_proto::amqp091::{BasicConsume, BasicQos, Properties, PropertiesRef, QueueDeclare};

use crate::clients::sender::{publish, publish_with};
use crate::clients::{connect_without_heartbeats, short};
use crate::faults::Fault;
use crate::grey::scripts::inject;
use crate::health::{Incident, Needs};
use crate::node::{HOSTS, Status};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

const REPLY_BYTES: usize = 20_000;
/// More replies than fit in a connection's output buffer and its socket.
const BURST: u32 = 100;
/// How far replies may exceed their accounts, while a backlog is being written to disk.
const OVERSHOOT_BYTES: usize = 4 << 20;

/// A connection that consumes direct replies.
struct Requester {
    client: Client,
    address: String,
    received: u32,
}

impl Requester {
    async fn open(world: &World, node: usize) -> Attempt<Self> {
        let mut client = connect_without_heartbeats(node).await?;
        let queue = format!("own-requests-{}", world.new_id());
        client.call(QueueDeclare { queue: short(&queue), exclusive: true, ..Default::default() }).await?;
        client.call(BasicConsume { queue: short(&queue), no_ack: true, ..Default::default() }).await?;
        let address = reply_address(&mut client, &queue).await?;
        Ok(Requester { client, address, received: 0 })
    }

    /// Reads once, and checks that no reply is missing so far. Returns false if nothing came for `wait`.
    async fn read(&mut self, wait: Duration) -> Attempt<bool> {
        let Ok(exchanged) = timeout(wait, self.client.exchange()).await else { return Ok(false) };
        exchanged?;

        for event in self.client.events().drain(..) {
            let Event::Delivery(reply) = event else { return Err(format!("{event:?}").into()) };
            let number = u32::from_be_bytes(reply.body[..4].try_into()?);
            if number != self.received {
                return Err(format!("reply #{number} came in place of #{}", self.received).into());
            }
            self.received += 1;
        }
        Ok(true)
    }

    /// Reads `count` replies, and is busy for one of `pauses_ms` after each read.
    async fn read_slowly(&mut self, world: &World, count: u32, pauses_ms: &[u64]) -> Attempt {
        let mut progress_at = now();
        while self.received < count {
            if self.read(TICK).await? {
                sleep(Duration::from_millis(world.pick(pauses_ms))).await;
                progress_at = now();
            } else if world.is_overdue(0, Needs::AllNodes, progress_at) {
                return Err(format!("reply #{} does not come", self.received).into());
            }
        }
        Ok(())
    }
}

/// Starts the consumer of direct replies, and returns their address. The client learns it from a request to `queue`,
/// which it must be consuming.
pub async fn reply_address(client: &mut Client, queue: &str) -> Attempt<String> {
    client.call(BasicConsume { queue: short(REPLY_TO), no_ack: true, ..Default::default() }).await?;
    let properties = Properties { reply_to: Some(short(REPLY_TO)), ..Properties::default() };
    publish_with(client, "", queue, &Bytes::new(), &properties);
    while client.events().is_empty() {
        client.exchange().await?;
    }
    let Some(Event::Delivery(request)) = client.events().pop_front() else { return Err("no request".into()) };
    let properties = PropertiesRef::parse(&request.properties)?;
    Ok(properties.reply_to().ok_or("no address")?.to_owned())
}

/// Queues `count` numbered replies in the server's output.
fn reply(server: &mut Client, address: &str, count: u32) {
    for number in 0..count {
        let mut body = vec![0; REPLY_BYTES];
        body[..4].copy_from_slice(&number.to_be_bytes());
        publish(server, "", address, &body.into());
    }
}

/// Keeps the server's output flowing until `work` is done.
async fn serve_during<T>(server: &mut Client, work: impl Future<Output = Attempt<T>>) -> Attempt<T> {
    let serving = async {
        loop {
            server.exchange().await?;
        }
    };
    tokio::select! {
        biased;
        outcome = work => outcome,
        failure = serving => failure,
    }
}

/// Makes calls throughout a run in which nodes only pause or restart as planned. So a failure is excused only if a
/// client's own node has stopped.
pub async fn keep_calling(world: Rc<World>) {
    while world.is_publishing() {
        world.sleep(1_000..6_000).await;
        let nodes = [world.any_node(), world.any_node()];
        let began = now();
        let Ok(mut requester) = Requester::open(&world, nodes[0]).await else { continue };
        let Ok(mut server) = connect_without_heartbeats(nodes[1]).await else { continue };

        note!("a server at {} replies to a requester at {}", HOSTS[nodes[1]], HOSTS[nodes[0]]);
        reply(&mut server, &requester.address, BURST);
        let reading = requester.read_slowly(&world, BURST, &[0, 0, 50, 300, 1_000]);
        let Err(error) = serve_during(&mut server, reading).await else { continue };

        world.sleep(20..50).await;
        let has_ended = |node: usize| {
            matches!(world.nodes[node].borrow().status(), Status::Drained | Status::Stopping | Status::Down)
                || world.health.borrow().had(&[Incident::Down], Some(node), began, now())
        };
        if !nodes.into_iter().any(has_ended) {
            violation!("a requester at {} failed: {error}", HOSTS[nodes[0]]);
        }
    }
}

/// Fails if the direct replies on any node take much more than their account.
pub fn check_bound(world: &World) {
    for (node, host) in world.nodes.iter().zip(HOSTS) {
        let Some((broker, _)) = node.borrow().broker() else { continue };
        let budget = broker.sessions().budget();
        let used = budget.direct_replies.used() + budget.reply_backlogs.used();
        if used > budget.direct_replies.limit() + budget.reply_backlogs.limit() + OVERSHOOT_BYTES {
            violation!("{host} holds {used} bytes of direct replies");
        }
    }
}

fn dropped_replies(world: &World) -> u64 {
    let brokers = world.nodes.iter().filter_map(|node| node.borrow().broker());
    brokers.map(|(broker, _)| broker.sessions().dropped_replies()).sum()
}

/// A slow requester gets all replies from a server on its own node and on another, also if its node pauses.
pub async fn slow_requester(world: &World) -> Attempt {
    const REQUESTER: usize = 0;
    for (server_node, is_paused) in [(REQUESTER, false), (1, false), (1, true)] {
        let mut requester = Requester::open(world, REQUESTER).await?;
        let mut server = connect_without_heartbeats(server_node).await?;
        reply(&mut server, &requester.address, 3 * BURST);

        let reading = async {
            sleep(Duration::from_secs(1)).await;
            if is_paused {
                inject(world, Fault::Pause, REQUESTER, 8_000).await;
            }
            requester.read_slowly(world, 3 * BURST, &[100]).await
        };
        serve_during(&mut server, reading).await?;
    }
    assert_eq!(dropped_replies(world), 0);
    Ok(())
}

/// A requester that has stopped reading delays no other caller of its server, and gets all its replies later. What it
/// leaves unread when it closes is counted.
pub async fn stopped_requester(world: &World) -> Attempt {
    const REPLIES: u32 = 4 * BURST;

    for server_node in [0, 1] {
        let mut stopped = Requester::open(world, 0).await?;
        let mut other = Requester::open(world, 0).await?;
        let mut server = connect_without_heartbeats(server_node).await?;

        reply(&mut server, &stopped.address, REPLIES);
        reply(&mut server, &other.address, 1);
        let call = timeout(Duration::from_secs(5), other.read_slowly(world, 1, &[0]));
        serve_during(&mut server, async { call.await? }).await?;

        sleep(Duration::from_secs(30)).await;
        stopped.read_slowly(world, REPLIES, &[0]).await?;
        assert_eq!(dropped_replies(world), 0);
    }

    let leaver = Requester::open(world, 0).await?;
    let mut server = connect_without_heartbeats(1).await?;
    reply(&mut server, &leaver.address, REPLIES);
    server.call(BasicQos::default()).await?;
    sleep(Duration::from_secs(2)).await;
    drop(leaver);
    sleep(Duration::from_secs(2)).await;
    assert!(dropped_replies(world) > 0, "the unread replies were not counted");
    Ok(())
}
