//! Fixed stories in which a publish either arrives, or its client is told that it has not.

pub mod closes;
pub mod cut_off;
pub mod outages;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::{sleep, timeout};
use warren_client::{amqp10, amqp091, stomp};
use warren_proto::amqp10::{Role, Sections};

use crate::clients::sender::publish;
use crate::clients::{connect, uri};
use crate::node::{AMQP_PORT, STOMP_PORT};
use crate::world::{Attempt, TICK, World};

/// Outlasts an election, and every wait of a node for current metadata.
const PATIENCE: Duration = Duration::from_secs(20);

/// A client that asks for no confirms, and reads only when the story says so.
enum Sensor {
    Amqp091(amqp091::Client),
    Amqp10(amqp10::Client),
    Stomp(stomp::Client),
}

impl Sensor {
    /// One for each protocol in which the client answers a close.
    async fn answering(node: usize, queue: &str) -> Attempt<Vec<Sensor>> {
        let mut amqp10 = amqp10::Client::open(&uri(node, AMQP_PORT, "guest"), 1).await?;
        amqp10.attach(Role::Sender, queue, true).await?;
        Ok(vec![Sensor::Amqp091(connect(node).await?), Sensor::Amqp10(amqp10)])
    }

    async fn all(node: usize, queue: &str) -> Attempt<Vec<Sensor>> {
        let mut sensors = Sensor::answering(node, queue).await?;
        sensors.push(Sensor::Stomp(stomp::Client::open(&uri(node, STOMP_PORT, "guest")).await?));
        Ok(sensors)
    }

    async fn send(&mut self, queue: &str) -> Attempt {
        const BODY: &[u8] = b"reading";
        match self {
            Sensor::Amqp091(client) => {
                publish(client, "", queue, &Bytes::from(BODY));
                client.flush()?;
            }
            Sensor::Amqp10(client) => {
                let mut message = BytesMut::new();
                Sections::begin_data(&mut message, BODY.len());
                message.extend_from_slice(BODY);
                client.send(0, &message);
                client.flush()?;
            }
            Sensor::Stomp(client) => {
                client.write("SEND").header("destination", format!("/amq/queue/{queue}")).body(BODY);
                while client.unsent() > 0 {
                    client.exchange().await?;
                }
            }
        }
        Ok(())
    }

    async fn read(&mut self) -> Attempt {
        match self {
            Sensor::Amqp091(client) => client.exchange().await?,
            Sensor::Amqp10(client) => client.exchange(TICK, |_| {}).await?,
            Sensor::Stomp(client) => drop(client.next().await?),
        }
        Ok(())
    }

    /// The error that the client gets within `wait`, if any.
    async fn notice(&mut self, wait: Duration) -> Option<String> {
        let failure = async {
            loop {
                if let Err(error) = self.read().await {
                    return error.to_string();
                }
            }
        };
        timeout(wait, failure).await.ok()
    }

    async fn expect_notice(&mut self, cause: &str) {
        let notice = self.notice(PATIENCE).await;
        assert!(notice.as_ref().is_some_and(|text| text.contains(cause)), "{notice:?} does not say {cause:?}");
    }
}

/// The publishes without a confirm that a node has counted as dropped.
fn dropped_at(world: &World, node: usize) -> Attempt<u64> {
    Ok(world.nodes[node].borrow().broker().ok_or("the node is down")?.0.sessions().dropped_publishes())
}

/// Fails unless the queue comes to hold exactly `count` messages.
pub async fn expect_messages(world: &World, queue: &str, count: u64) -> Attempt {
    let arrival = async {
        while !world.queue_stats(queue).await.is_ok_and(|stats| stats.ready >= count) {
            sleep(TICK).await;
        }
    };
    let _ = timeout(PATIENCE, arrival).await;
    assert_eq!(world.queue_stats(queue).await?.ready, count, "{queue}");
    Ok(())
}
