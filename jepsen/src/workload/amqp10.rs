//! The `queue` workload over AMQP 1.0. The final drain uses AMQP 0-9-1, so it also covers the conversion.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::{Rng, RngExt};
use serde_json::json;
use tokio::time::{Instant, timeout};
use warren_perf::Uri;
use warren_perf::amqp10::{Client, Event};
use warren_proto::amqp10::{Accepted, DeliveryState, Encode, Encoded, Header, Released, Role, Sections};

use super::drain::{self, How};
use super::queues::{self, Place, Receiver, Scribe};
use super::{Broken, OperationError, Workload};
use crate::client::amqp::PublishResult;
use crate::context::Context;

const NAME: &str = "amqp10";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between checks for the end of the run, and pause after a failure.
const POLL: Duration = Duration::from_millis(200);
const CREDIT: u32 = 20;

/// Publishers and consumers of one quorum queue. Each drops its socket after a few seconds and moves to another node.
pub struct Amqp10;

impl Workload for Amqp10 {
    fn name(&self) -> &'static str {
        NAME
    }

    fn group(&self) -> String {
        queues::first_group(NAME)
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move { queues::declare(context, NAME, &[queues::quorum(context.options.replicas())]).await })
    }

    fn processes(&self, asked: usize) -> usize {
        asked.max(2)
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut random = context.streams.stream(&format!("{NAME}/{slot}"));
            let mut place = Place::new(slot);
            let role = if slot.is_multiple_of(2) { Role::Sender } else { Role::Receiver };
            while !context.stop.is_cancelled() {
                let node = place.choose(&context, &mut random);
                let until = Instant::now() + Duration::from_millis(random.random_range(3_000..12_000));
                if let Ok(mut client) = connect(&context, node, role).await {
                    let scribe = Scribe::new(&context, NAME, node);
                    match role {
                        Role::Sender => produce(&context, &scribe, &mut client, until, &mut random).await,
                        Role::Receiver => consume(&context, &scribe, &mut client, until, &mut random).await,
                    }
                }
                context.rest(POLL).await;
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move {
            let mut client = connect(context, node, Role::Sender).await?;
            match publish(context, &Scribe::new(context, NAME, node), &mut client, 0).await {
                PublishResult::Confirmed => Ok(()),
                PublishResult::Refused(outcome) | PublishResult::Unknown(outcome) => {
                    Err(OperationError::Unsuccessful { outcome })
                }
            }
        })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            drain::drain(context, NAME, 1, How::Get).await;
            Ok(())
        })
    }
}

async fn connect(context: &Context, node: usize, role: Role) -> io::Result<Client> {
    let uri = Uri::parse(&format!("amqp://{}", context.cluster.node(node).amqp())).map_err(io::Error::other)?;
    let mut client = timeout(CONNECT_TIMEOUT, Client::open(&uri, 1)).await??;
    timeout(CONNECT_TIMEOUT, client.attach(role, &queues::name(NAME, 0), false)).await??;
    Ok(client)
}

async fn produce(context: &Context, scribe: &Scribe, client: &mut Client, until: Instant, random: &mut impl Rng) {
    let mut counter = 0;
    while Instant::now() < until
        && context.pace(random).await
        && publish(context, scribe, client, counter).await == PublishResult::Confirmed
    {
        counter += 1;
    }
}

async fn publish(context: &Context, scribe: &Scribe, client: &mut Client, counter: u64) -> PublishResult {
    let value = format!("{}-{counter}", scribe.process);
    let message = Encoded::with(|out| {
        Header { durable: Some(true), ..Header::default() }.encode(out);
        Sections::begin_data(out, value.len());
        out.extend_from_slice(value.as_bytes());
    });
    scribe.enqueue(0, &value);
    let outcome = match timeout(context.options.confirm_timeout(), transfer(client, &message.into_bytes())).await {
        Ok(result) => result.unwrap_or_else(|error| PublishResult::Unknown(error.to_string())),
        Err(_) => PublishResult::Unknown("no outcome in time".to_owned()),
    };
    scribe.enqueued(0, &value, &outcome);
    outcome
}

async fn transfer(client: &mut Client, message: &[u8]) -> io::Result<PublishResult> {
    while !client.can_send(0, message.len()) {
        client.exchange(POLL, |_| {}).await?;
    }
    client.send(0, message);
    loop {
        let mut outcome = None;
        let on_event = |event: Event<'_>| {
            outcome = Some(match event {
                Event::Outcome(.., DeliveryState::Accepted) => PublishResult::Confirmed,
                Event::Outcome(.., DeliveryState::Released) => PublishResult::Refused("released".to_owned()),
                other => PublishResult::Unknown(format!("{other:?}")),
            });
        };
        client.exchange(POLL, on_event).await?;
        if let Some(outcome) = outcome {
            return Ok(outcome);
        }
    }
}

async fn consume(context: &Context, scribe: &Scribe, client: &mut Client, until: Instant, random: &mut impl Rng) {
    let consumer = context.new_process();
    scribe.ok("consume", json!({"queue": 0, "consumer": consumer}));
    while Instant::now() < until && !context.stop.is_cancelled() {
        client.top_up(CREDIT);
        let mut received = Vec::new();
        let on_event = |event: Event<'_>| {
            if let Event::Message(id, message) = event {
                received.push((id, record_delivery(scribe, consumer, message)));
            }
        };
        if client.exchange(POLL, on_event).await.is_err() {
            break;
        }
        for (id, delivery) in received {
            match random.random_range(0..20) {
                // Left unsettled until the socket is dropped.
                0 => {}
                1 => {
                    scribe.settled("nack", delivery);
                    client.settle(id, id, Released {});
                }
                _ => {
                    scribe.settled("ack", delivery);
                    client.settle(id, id, Accepted {});
                }
            }
        }
    }
    Receiver { queue: 0, consumer, gets: false }.ends(scribe);
}

/// Returns what names the delivery in the history.
fn record_delivery(scribe: &Scribe, consumer: u64, message: &[u8]) -> serde_json::Value {
    let sections = Sections::parse(message).unwrap_or_default();
    let value = String::from_utf8_lossy(Sections::data(sections.body).next().unwrap_or_default());
    let delivery = json!({"queue": 0, "value": value, "consumer": consumer});
    let mut record = delivery.clone();
    record["redelivered"] = json!(sections.header.first_acquirer != Some(true));
    record["acquired"] = json!(sections.annotations.get("x-acquired-count").and_then(|count| count.as_int()));
    record["delivery_count"] = json!(sections.header.delivery_count.filter(|count| *count > 0));
    record["got"] = json!(false);
    scribe.ok("dequeue", record);
    delivery
}
