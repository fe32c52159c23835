//! Servers that send more direct replies than their requester's node has room for.
//!
//! A requester that reads gets every reply in order, however slow it is. Only one that has stopped reading loses
//! replies. They are counted, and its server goes on serving others.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use warren_broker::direct_reply::{REPLY_TO, STOPPED_AFTER};
use warren_client::amqp091::{Client, Event};
use warren_proto::amqp091::{BasicConsume, Properties, PropertiesRef, QueueDeclare};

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
/// How far replies may exceed their account. A server keeps sending until a hold has reached its node.
const OVERSHOOT_BYTES: usize = 1 << 20;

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
        let account = &broker.sessions().budget().direct_replies;
        if account.used() > account.limit() + OVERSHOOT_BYTES {
            violation!("{host} holds {} bytes of direct replies", account.used());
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
            sleep(STOPPED_AFTER / 2).await;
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

/// A requester that has stopped reading loses replies. It delays its server's next caller only until the broker detects
/// that it has stopped.
pub async fn stopped_requester(world: &World) -> Attempt {
    /// The replies for the stopped requester that precede a call, and how long that call may take. A small window lets
    /// only a reply or two pass for each receipt, which takes 100 ms.
    const ROUNDS: [(u32, Duration); 2] = [(BURST, STOPPED_AFTER.saturating_mul(4)), (3, Duration::from_secs(1))];

    for server_node in [0, 1] {
        let mut stopped = Requester::open(world, 0).await?;
        let mut other = Requester::open(world, 0).await?;
        let mut server = connect_without_heartbeats(server_node).await?;
        let dropped_before = dropped_replies(world);

        for (replies, longest_wait) in ROUNDS {
            reply(&mut server, &stopped.address, replies);
            other.received = 0;
            reply(&mut server, &other.address, 1);
            let is_served = serve_during(&mut server, other.read(longest_wait)).await?;
            assert!(is_served, "the other caller has waited for {longest_wait:?}");
            while other.received == 0 {
                other.read(TICK).await?;
            }
        }

        while stopped.read(Duration::from_secs(1)).await? {}
        let dropped = dropped_replies(world) - dropped_before;
        let sent: u32 = ROUNDS.iter().map(|(replies, _)| replies).sum();
        assert!(dropped > 0 && dropped == u64::from(sent - stopped.received), "{dropped} drops were counted");
    }
    Ok(())
}
