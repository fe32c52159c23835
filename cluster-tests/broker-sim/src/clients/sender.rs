//! One connection that publishes to a queue, in any of the ways that end with an outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use warren_client::{amqp10, amqp091, stomp};
use warren_proto::amqp10::{DeliveryState, Encode, Header, Role, Sections};
use warren_proto::amqp091::{BasicQos, ConfirmSelect, Properties, RawPublish, TxCommit, TxRollback, TxSelect};

use super::{connect, uri};
use crate::ledger::{Ledger, PublishResult};
use crate::node::{AMQP_PORT, STOMP_PORT};
use crate::world::{Attempt, World};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Confirms,
    Transactions,
    Amqp10,
    Stomp,
}

enum Wire {
    Confirms(amqp091::Client),
    Transactions(amqp091::Client),
    Amqp10(amqp10::Client),
    Stomp(stomp::Client),
}

pub struct Sender {
    wire: Wire,
    queue: String,
    published: u64,
    /// The messages without an outcome, by the order in which they were published, from 0.
    pending: BTreeMap<u64, u64>,
}

/// Publishes a persistent message, which is returned if it has no route.
pub fn publish(client: &mut amqp091::Client, exchange: &str, key: &str, body: &Bytes) {
    publish_with(client, exchange, key, body, &Properties::persistent());
}

pub fn publish_with(client: &mut amqp091::Client, exchange: &str, key: &str, body: &Bytes, properties: &Properties) {
    let publish = RawPublish { exchange, routing_key: key.as_bytes(), mandatory: true, immediate: false };
    client.publish(publish, |out| properties.encode(out), body);
}

impl Sender {
    pub async fn open(node: usize, queue: &str, mode: Mode) -> Attempt<Self> {
        let wire = if mode == Mode::Amqp10 {
            let mut client = amqp10::Client::open(&uri(node, AMQP_PORT, "guest"), 1).await?;
            client.attach(Role::Sender, queue, false).await?;
            Wire::Amqp10(client)
        } else if mode == Mode::Stomp {
            Wire::Stomp(stomp::Client::open(&uri(node, STOMP_PORT, "guest")).await?)
        } else if mode == Mode::Transactions {
            let mut client = connect(node).await?;
            client.call(TxSelect {}).await?;
            Wire::Transactions(client)
        } else {
            let mut client = connect(node).await?;
            client.call(ConfirmSelect::default()).await?;
            Wire::Confirms(client)
        };
        Ok(Sender { wire, queue: queue.into(), published: 0, pending: BTreeMap::new() })
    }

    /// The messages without an outcome, oldest first.
    pub fn pending(&self) -> impl ExactSizeIterator<Item = u64> {
        self.pending.values().copied()
    }

    pub fn can_send(&self, length: usize) -> bool {
        match &self.wire {
            Wire::Confirms(client) | Wire::Transactions(client) => client.can_publish(),
            // With room for the sections around the body.
            Wire::Amqp10(client) => client.can_send(0, length + 64),
            Wire::Stomp(client) => client.unsent() < 1 << 20,
        }
    }

    /// AMQP 1.0 and STOMP send only the delivery mode, the priority and the TTL of `properties`.
    pub fn send(&mut self, id: u64, body: &Bytes, properties: &Properties) {
        let durable = properties.delivery_mode.map(|mode| mode == 2);
        let priority = properties.priority;
        let ttl: Option<u32> = properties.expiration.as_ref().and_then(|ms| ms.parse().ok());

        self.pending.insert(self.published, id);
        self.published += 1;
        match &mut self.wire {
            Wire::Confirms(client) | Wire::Transactions(client) => {
                publish_with(client, "", &self.queue, body, properties)
            }
            Wire::Amqp10(client) => {
                let mut message = BytesMut::new();
                Header { durable, priority, ttl, ..Header::default() }.encode(&mut message);
                Sections::begin_data(&mut message, body.len());
                message.extend_from_slice(body);
                client.send(0, &message);
            }
            Wire::Stomp(client) => {
                let mut send = client.write("SEND");
                send.header("destination", format!("/amq/queue/{}", self.queue));
                if let Some(durable) = durable {
                    send.header("persistent", durable.to_string());
                }
                if let Some(priority) = priority {
                    send.number("priority", priority);
                }
                if let Some(ttl) = ttl {
                    send.number("expiration", ttl);
                }
                send.number("receipt", self.published - 1).body(body);
            }
        }
    }

    /// Writes, and waits up to `wait` for outcomes. A transaction is ended, however long that takes.
    pub async fn exchange(
        &mut self,
        world: &World,
        ledger: &Ledger,
        wait: Duration,
    ) -> Attempt<Vec<(u64, PublishResult)>> {
        let is_pending = !self.pending.is_empty();
        let mut outcomes = Vec::new();
        let pending = &mut self.pending;
        let mut resolve = |outcomes: &mut Vec<_>, first: u64, last: u64, outcome: PublishResult| {
            outcomes.extend(pending.extract_if(first..=last, |_, _| true).map(|(_, id)| (id, outcome)));
        };
        match &mut self.wire {
            Wire::Amqp10(client) => {
                let on_event = |event: amqp10::Event<'_>| {
                    let amqp10::Event::Outcome(first, last, state) = event else { return };
                    let outcome = match state {
                        DeliveryState::Accepted => PublishResult::Confirmed,
                        DeliveryState::Released => PublishResult::Returned,
                        _ => PublishResult::Refused,
                    };
                    resolve(&mut outcomes, first.0.into(), last.0.into(), outcome);
                };
                client.exchange(wait, on_event).await?;
            }
            Wire::Stomp(client) => {
                tokio::time::timeout(wait, client.exchange()).await.unwrap_or(Ok(()))?;
                while let Some(frame) = client.frame()? {
                    let number = frame.headers().number("receipt-id")?.ok_or("a frame that is no receipt")?;
                    resolve(&mut outcomes, number, number, PublishResult::Confirmed);
                }
            }
            Wire::Transactions(client) if is_pending => {
                // A transaction reaches the disk only if it stays open for a moment.
                if world.plan.has_narrow_windows() {
                    client.call(BasicQos::default()).await?;
                }

                let commits = !world.one_in(5);
                if commits {
                    client.call(TxCommit {}).await?
                } else {
                    client.call(TxRollback {}).await?
                };
                for event in client.events().drain(..) {
                    let amqp091::Event::Returned(back) = event else { return Err("an unexpected event".into()) };
                    outcomes.extend(ledger.identify(&back.body).map(|id| (id, PublishResult::Returned)));
                }
                resolve(
                    &mut outcomes,
                    0,
                    u64::MAX,
                    if commits { PublishResult::Confirmed } else { PublishResult::Returned },
                );
            }
            Wire::Confirms(client) | Wire::Transactions(client) => {
                tokio::time::timeout(wait, client.exchange()).await.unwrap_or(Ok(()))?;
                for event in client.events().drain(..) {
                    match event {
                        amqp091::Event::Returned(back) => {
                            outcomes.extend(ledger.identify(&back.body).map(|id| (id, PublishResult::Returned)));
                        }
                        amqp091::Event::Confirm { tag, multiple, accepted } => {
                            let outcome = if accepted { PublishResult::Confirmed } else { PublishResult::Refused };
                            resolve(&mut outcomes, if multiple { 0 } else { tag - 1 }, tag - 1, outcome);
                        }
                        amqp091::Event::Delivery(_) | amqp091::Event::Cancelled => {
                            return Err("an unexpected event".into());
                        }
                    }
                }
            }
        }
        Ok(outcomes)
    }
}
