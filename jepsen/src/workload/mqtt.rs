//! MQTT publishers with QoS 1 and 2, and one subscriber on a quorum queue. All resume their sessions on other nodes.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use rand::{Rng, RngExt};
use rumqttc::{Packet, PubAck, PubComp, PubRec, PubRel, Publish, QoS, Subscribe};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::queues::Scribe;
use super::{Broken, Workload};
use crate::client::mqtt::{Connection, MQTT_PORT, unexpected};
use crate::context::Context;

const NAME: &str = "mqtt";
const SUBSCRIBER: &str = "subscriber";
const RETRY: Duration = Duration::from_millis(100);

/// The workload, with the subscriber's side of its session.
#[derive(Default)]
pub struct Mqtt {
    /// The identifiers of QoS 2 messages that are received and not released.
    unreleased: Mutex<BTreeSet<u16>>,
}

/// A publisher's side of its session.
#[derive(Default)]
struct Publisher {
    count: u64,
    /// The PUBLISH or PUBREL to send until it is acknowledged.
    pending: Option<Packet>,
}

#[async_trait]
impl Workload for Mqtt {
    fn name(&self) -> &'static str {
        NAME
    }

    fn settings(&self) -> Vec<String> {
        vec![format!("mqtt.listeners.tcp.1 = {{address}}:{MQTT_PORT}"), "mqtt.durable_queue_type = quorum".to_owned()]
    }

    async fn set_up(&self, context: &Arc<Context>) -> Result<(), Broken> {
        let subscribe = Packet::Subscribe(Subscribe { pkid: 1, ..Subscribe::new(NAME, QoS::ExactlyOnce) });
        let reply = async { open(context, 0, SUBSCRIBER).await?.call(subscribe).await };
        reply.await.map(drop).map_err(|error| Broken(format!("cannot subscribe over MQTT: {error}")))
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(2)
    }

    async fn process(&self, context: Arc<Context>, slot: usize) {
        let (mut random, mut publisher) = (context.streams.stream(&format!("{NAME}/{slot}")), Publisher::default());
        let client_id = if slot == 0 { SUBSCRIBER.to_owned() } else { format!("publisher-{slot}") };
        while context.rest(RETRY).await {
            let node = random.random_range(0..context.options.nodes);
            let Ok(mut connection) = open(&context, node, &client_id).await else { continue };
            let (scribe, stay) =
                (Scribe::new(&context, NAME, node), Duration::from_millis(random.random_range(1_000..6_000)));
            // The socket is dropped wherever the flows happen to be.
            let _ = match slot {
                0 => timeout(stay, self.receive(&scribe, &mut connection)).await,
                _ => timeout(stay, publisher.run(&context, &scribe, &mut connection, &mut random)).await,
            };
        }
    }

    async fn probe(&self, context: &Arc<Context>, node: usize) -> Result<(), String> {
        let (scribe, mut publisher) = (Scribe::new(context, NAME, node), Publisher::default());
        let published =
            async { publisher.step(&scribe, &mut open(context, node, &format!("probe-{node}")).await?).await };
        published.await.map_err(|error| error.to_string())
    }

    async fn finish(&self, context: &Arc<Context>) -> Result<(), Broken> {
        for node in 0..context.options.nodes {
            let scribe = Scribe::new(context, NAME, node);
            let Ok(mut connection) = open(context, node, SUBSCRIBER).await else { continue };
            if self.receive(&scribe, &mut connection).await.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut)
            {
                scribe.ok("drained", json!({}));
                break;
            }
        }
        Ok(())
    }
}

async fn open(context: &Context, node: usize, client_id: &str) -> io::Result<Connection> {
    Connection::open(context.cluster.node(node).amqp().ip(), client_id).await
}

fn describe(publish: &Publish) -> Value {
    json!({"message": String::from_utf8_lossy(&publish.payload), "qos": publish.qos as u8})
}

impl Mqtt {
    /// Runs until the connection fails or falls silent.
    async fn receive(&self, scribe: &Scribe, connection: &mut Connection) -> io::Result<()> {
        let mut unreleased = self.unreleased.lock().await;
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
}

impl Publisher {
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
            let publish = Publish { pkid: 1, ..Publish::new(NAME, qos, format!("{}-{}", scribe.process, self.count)) };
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
