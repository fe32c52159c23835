//! MQTT publishers with QoS 1 and 2, and subscribers on quorum queues. All resume their sessions on other nodes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::{Rng, RngExt};
use rumqttc::{Packet, PubAck, PubComp, PubRec, PubRel, Publish, QoS, Subscribe};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::queues::Scribe;
use super::{Broken, OperationError, Workload};
use crate::client::mqtt::{Connection, MQTT_PORT, unexpected};
use crate::context::Context;
use crate::run::stalls;

const RETRY: Duration = Duration::from_millis(100);
const GROUP_MEMBERS: usize = 3;

/// The workload, with the subscribers' side of their sessions.
pub struct Mqtt {
    /// Also the topic.
    name: &'static str,
    filter: String,
    /// For each subscriber, the identifiers of QoS 2 messages that are received and not released.
    unreleased: Vec<Mutex<BTreeSet<u16>>>,
}

/// A publisher's side of its session.
struct Publisher {
    topic: &'static str,
    count: u64,
    /// The PUBLISH or PUBREL to send until it is acknowledged.
    pending: Option<Packet>,
}

impl Workload for Mqtt {
    fn name(&self) -> &'static str {
        self.name
    }

    fn settings(&self) -> Vec<String> {
        // By default a session's queue is on one node, whose faults would lock its client out or take its messages.
        vec![format!("mqtt.listeners.tcp.1 = {{address}}:{MQTT_PORT}"), "mqtt.durable_queue_type = quorum".to_owned()]
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            for slot in 0..self.unreleased.len() {
                let subscribe =
                    Packet::Subscribe(Subscribe { pkid: 1, ..Subscribe::new(&self.filter, QoS::ExactlyOnce) });
                let reply = async { open(context, 0, &self.client_id(slot)).await?.call(subscribe).await };
                reply.await.map_err(Broken::Subscribe)?;
            }
            Ok(())
        })
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(self.unreleased.len() + 1)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut random = context.streams.stream(&format!("{}/{slot}", self.name));
            let client_id = self.client_id(slot);
            let mut publisher = Publisher::new(self.name);
            while context.rest(RETRY).await {
                let node = random.random_range(0..context.options.nodes);
                let Ok(mut connection) = open(&context, node, &client_id).await else { continue };
                let scribe = Scribe::new(&context, self.name, node);
                let stay = Duration::from_millis(random.random_range(1_000..6_000));
                // The socket is dropped wherever the flows happen to be.
                let _ = match self.unreleased.get(slot) {
                    Some(unreleased) => timeout(stay, receive(unreleased, &scribe, &mut connection)).await,
                    None => timeout(stay, publisher.run(&context, &scribe, &mut connection, &mut random)).await,
                };
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move {
            let scribe = Scribe::new(context, self.name, node);
            let mut publisher = Publisher::new(self.name);
            let published = async {
                publisher.step(&scribe, &mut open(context, node, &format!("{}-probe-{node}", self.name)).await?).await
            };
            published.await.map_err(OperationError::Io)
        })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let is_complete = |is_drained: &bool| *is_drained && self.has_received_all(context);
            if stalls::reread(context, || self.drain_all(context), is_complete).await? {
                Scribe::new(context, self.name, 0).ok("drained", json!({}));
            }
            Ok(())
        })
    }
}

async fn open(context: &Context, node: usize, client_id: &str) -> io::Result<Connection> {
    Connection::open(context.cluster.node(node).amqp().ip(), client_id).await
}

fn describe(publish: &Publish) -> Value {
    json!({"message": String::from_utf8_lossy(&publish.payload), "qos": publish.qos as u8})
}

impl Mqtt {
    /// With one subscriber.
    pub fn plain() -> Self {
        Mqtt { name: "mqtt", filter: "mqtt".to_owned(), unreleased: vec![Mutex::default()] }
    }

    /// With the members of a shared subscription.
    pub fn shared() -> Self {
        let name = "mqtt-shared";
        let unreleased = (0..GROUP_MEMBERS).map(|_| Mutex::default()).collect();
        Mqtt { name, filter: format!("$share/group/{name}"), unreleased }
    }

    fn client_id(&self, slot: usize) -> String {
        format!("{}-{}-{slot}", self.name, if slot < self.unreleased.len() { "subscriber" } else { "publisher" })
    }

    /// Whether every acknowledged message has reached a subscriber.
    fn has_received_all(&self, context: &Context) -> bool {
        context.recorder.look(|history| {
            let messages = |f: &str| -> BTreeSet<String> {
                let records = history.iter().filter(|record| record.workload == self.name && record.f == f);
                records.map(|record| record.value["message"].to_string()).collect()
            };
            messages("acknowledged").is_subset(&messages("receive"))
        })
    }

    /// Returns whether every subscriber was drained.
    async fn drain_all(&self, context: &Arc<Context>) -> bool {
        // The second round takes what other members have handed over in the first.
        let rounds = self.unreleased.len().min(2);
        for slot in (0..rounds).flat_map(|_| 0..self.unreleased.len()) {
            if !self.drain(context, slot).await {
                return false;
            }
        }
        true
    }

    /// Returns whether a subscriber got all that it has, through any node.
    async fn drain(&self, context: &Arc<Context>, slot: usize) -> bool {
        for node in 0..context.options.nodes {
            let Ok(mut connection) = open(context, node, &self.client_id(slot)).await else { continue };
            let ended = receive(&self.unreleased[slot], &Scribe::new(context, self.name, node), &mut connection).await;
            if ended.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
                return true;
            }
        }
        false
    }
}

/// Runs until the connection fails or falls silent.
async fn receive(unreleased: &Mutex<BTreeSet<u16>>, scribe: &Scribe, connection: &mut Connection) -> io::Result<()> {
    let mut unreleased = unreleased.lock().await;
    loop {
        let reply = match connection.receive().await? {
            Packet::Publish(publish) if publish.qos == QoS::ExactlyOnce => {
                if unreleased.insert(publish.pkid) {
                    scribe.ok("receive", describe(&publish));
                }
                Packet::PubRec(PubRec::new(publish.pkid))
            }
            Packet::Publish(publish) => {
                scribe.ok("receive", describe(&publish));
                Packet::PubAck(PubAck::new(publish.pkid))
            }
            Packet::PubRel(release) => {
                unreleased.remove(&release.pkid);
                Packet::PubComp(PubComp::new(release.pkid))
            }
            other => return Err(unexpected(&other)),
        };
        connection.send(reply).await?;
    }
}

impl Publisher {
    fn new(topic: &'static str) -> Self {
        Publisher { topic, count: 0, pending: None }
    }

    async fn run(
        &mut self,
        context: &Context,
        scribe: &Scribe,
        connection: &mut Connection,
        random: &mut impl Rng,
    ) -> io::Result<()> {
        while self.pending.is_some() || context.pace(random).await {
            self.step(scribe, connection).await?;
        }
        Ok(())
    }

    /// Sends the pending packet, or a new message. Every message has the same identifier, so that stale state shows.
    async fn step(&mut self, scribe: &Scribe, connection: &mut Connection) -> io::Result<()> {
        let packet = self.pending.clone().unwrap_or_else(|| {
            let qos = if self.count.is_multiple_of(4) { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
            let publish =
                Publish { pkid: 1, ..Publish::new(self.topic, qos, format!("{}-{}", scribe.process, self.count)) };
            scribe.ok("publish", describe(&publish));
            self.count += 1;
            self.pending = Some(Packet::Publish(Publish { dup: true, ..publish.clone() }));
            Packet::Publish(publish)
        });
        self.pending = match (connection.call(packet.clone()).await?, packet) {
            (Packet::PubAck(_) | Packet::PubRec(_), Packet::Publish(publish)) => {
                scribe.ok("acknowledged", describe(&publish));
                (publish.qos == QoS::ExactlyOnce).then(|| Packet::PubRel(PubRel::new(publish.pkid)))
            }
            (Packet::PubComp(_), Packet::PubRel(_)) => None,
            (other, _) => return Err(unexpected(&other)),
        };
        Ok(())
    }
}
