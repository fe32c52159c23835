//! One connection that takes messages from a queue and settles them.

use std::time::Duration;

use bytes::Bytes;
use warren_client::{amqp10, amqp091, stomp};
use warren_proto::amqp10::{Accepted, DeliveryId, Rejected, Released, Role, Sections};
use warren_proto::amqp091::{BasicAck, BasicConsume, BasicGet, BasicNack, BasicQos, FieldTable, Method};

use super::{connect, short, uri};
use crate::node::{AMQP_PORT, STOMP_PORT};
use crate::world::Attempt;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Consume,
    Get,
    Amqp10,
    Stomp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    Ack,
    Requeue,
    Reject,
}

/// The tag of the consumer that [`Receiver::share_window`] adds.
const SECOND_CONSUMER: &str = "second";

pub struct Delivery {
    pub tag: u64,
    /// Which of the connection's consumers got it, from 0.
    pub consumer: usize,
    pub redelivered: bool,
    pub body: Bytes,
}

pub enum Receiver {
    Consume(amqp091::Client),
    /// With the queue.
    Get(amqp091::Client, String),
    /// With the credit.
    Amqp10(amqp10::Client, u16),
    /// With the `ack` header of each delivery, by its tag.
    Stomp(stomp::Client, Vec<Vec<u8>>),
}

impl Receiver {
    pub async fn open(node: usize, queue: &str, mode: Mode, prefetch: u16, priority: i64) -> Attempt<Self> {
        Ok(match mode {
            Mode::Get => Receiver::Get(connect(node).await?, queue.into()),
            Mode::Consume => {
                let mut client = connect(node).await?;
                client.call(BasicQos { prefetch_count: prefetch, ..Default::default() }).await?;
                let arguments = FieldTable::new().with("x-priority", priority);
                client.call(BasicConsume { queue: short(queue), arguments, ..Default::default() }).await?;
                Receiver::Consume(client)
            }
            Mode::Amqp10 => {
                let mut client = amqp10::Client::open(&uri(node, AMQP_PORT, "guest"), 1).await?;
                client.attach(Role::Receiver, queue, false).await?;
                Receiver::Amqp10(client, prefetch)
            }
            Mode::Stomp => {
                let mut client = stomp::Client::open(&uri(node, STOMP_PORT, "guest")).await?;
                let mut subscribe = client.write("SUBSCRIBE");
                subscribe.header("destination", format!("/amq/queue/{queue}")).header("id", "0");
                subscribe.header("ack", "client-individual").number("prefetch-count", prefetch).body(&[]);
                Receiver::Stomp(client, Vec::new())
            }
        })
    }

    /// Adds a second consumer, and limits both together. The queue may then assign them twice what they can take.
    pub async fn share_window(&mut self, queue: &str, limit: u16) -> Attempt {
        let Receiver::Consume(client) = self else { return Err("only AMQP 0-9-1 has a global prefetch".into()) };

        // The limit comes last, since it would refuse a consumer if the queue has become a quorum queue.
        let consumer_tag = short(SECOND_CONSUMER);
        client.call(BasicConsume { queue: short(queue), consumer_tag, ..Default::default() }).await?;
        client.call(BasicQos { prefetch_count: limit, global: true, ..Default::default() }).await?;
        Ok(())
    }

    /// Writes, and waits up to `wait` for deliveries. A get is waited for, however long it takes.
    pub async fn exchange(&mut self, wait: Duration) -> Attempt<Vec<Delivery>> {
        let client = match self {
            Receiver::Amqp10(client, credit) => {
                let mut deliveries = Vec::new();
                client.top_up((*credit).into());
                let on_event = |event: amqp10::Event<'_>| {
                    let amqp10::Event::Message(id, message) = event else { return };
                    let sections = Sections::locate(message).unwrap_or_default();
                    let body = Bytes::copy_from_slice(Sections::data(sections.body).next().unwrap_or_default());
                    let redelivered = sections.header.first_acquirer != Some(true);
                    deliveries.push(Delivery { tag: id.0.into(), consumer: 0, redelivered, body });
                };
                client.exchange(wait, on_event).await?;
                return Ok(deliveries);
            }
            Receiver::Stomp(client, acks) => {
                tokio::time::timeout(wait, client.exchange()).await.unwrap_or(Ok(()))?;
                let mut deliveries = Vec::new();
                while let Some(frame) = client.frame()? {
                    let tag = acks.len() as u64;
                    let redelivered = frame.headers().flag("redelivered") == Some(true);
                    acks.push(frame.headers().get("ack").ok_or("a frame that is no message")?.to_vec());
                    deliveries.push(Delivery { tag, consumer: 0, redelivered, body: frame.body });
                }
                return Ok(deliveries);
            }
            Receiver::Consume(client) => {
                tokio::time::timeout(wait, client.exchange()).await.unwrap_or(Ok(()))?;
                client
            }
            Receiver::Get(client, queue) => {
                let reply = client.call(BasicGet { queue: short(queue), ..Default::default() }).await?;
                if let Method::BasicGetEmpty(_) = reply {
                    tokio::time::sleep(wait).await;
                }
                while matches!(reply, Method::BasicGetOk(_)) && client.events().is_empty() {
                    client.exchange().await?;
                }
                client
            }
        };
        let delivery = |event| match event {
            amqp091::Event::Delivery(content) => Ok(Delivery {
                tag: content.method.delivery_tag,
                consumer: usize::from(content.method.consumer_tag == short(SECOND_CONSUMER)),
                redelivered: content.method.redelivered,
                body: content.body,
            }),
            other => Err(format!("{other:?}").into()),
        };
        client.events().drain(..).map(delivery).collect()
    }

    pub fn settle(&mut self, tag: u64, settlement: Settlement) {
        match self {
            Receiver::Consume(client) | Receiver::Get(client, _) => match settlement {
                Settlement::Ack => client.send(BasicAck { delivery_tag: tag, multiple: false }),
                _ => client.send(BasicNack {
                    delivery_tag: tag,
                    multiple: false,
                    requeue: settlement == Settlement::Requeue,
                }),
            },
            Receiver::Stomp(client, acks) => {
                let mut frame = client.write(if settlement == Settlement::Ack { "ACK" } else { "NACK" });
                if settlement == Settlement::Reject {
                    frame.header("requeue", "false");
                }
                frame.header("id", &acks[tag as usize]).body(&[]);
            }
            Receiver::Amqp10(client, _) => {
                let id = DeliveryId(tag as u32);
                match settlement {
                    Settlement::Ack => client.settle(id, id, Accepted {}),
                    Settlement::Requeue => client.settle(id, id, Released {}),
                    Settlement::Reject => client.settle(id, id, Rejected { error: None }),
                }
            }
        }
    }
}
