//! One connection of an AMQP 1.0 producer.

use std::io;

use bytes::BytesMut;
use warren_proto::amqp10::{DeliveryId, DeliveryState, Encode, Header, Role, Sections};

use super::{Client, Event};
use crate::Uri;
use crate::producer::{Confirmation, Producer, ProducerPlan};
use crate::publication::STAMP;

pub async fn session(uri: &Uri, producer: &mut Producer<'_>) -> io::Result<()> {
    let plan = producer.plan;
    let mut client = Client::open(uri, 1).await?;
    for queue in &plan.queues {
        client.attach(Role::Sender, queue, plan.window == 0).await?;
    }
    let mut templates: Vec<_> = (0..plan.priorities.max(1)).map(|priority| template(plan, priority)).collect();
    while producer.next_round(false) {
        publish(&mut client, &mut templates, producer);
        let wait = producer.end_batch();
        client.exchange(wait, |event| settle(event, producer)).await?;
    }
    client.close().await;
    Ok(())
}

/// A message whose last bytes are its body.
fn template(plan: &ProducerPlan, priority: u8) -> BytesMut {
    let mut out = BytesMut::new();
    let priority = (plan.priorities > 0).then_some(priority);
    Header { durable: Some(plan.persistent), priority, ..Header::default() }.encode(&mut out);
    Sections::begin_data(&mut out, plan.size);
    out.resize(out.len() + plan.size, 0);
    out
}

/// Buffers the messages that are due and allowed.
fn publish(client: &mut Client, templates: &mut [BytesMut], producer: &mut Producer<'_>) {
    let plan = producer.plan;
    loop {
        let turn = producer.sent as usize / plan.queues.len();
        let handle = producer.sent as usize % plan.queues.len();
        let message = &mut templates[turn % templates.len()];
        let len = message.len();
        if !client.can_send(handle, len) {
            return;
        }
        let Some((number, due)) = producer.next_message() else { return };
        let body = &mut message[len - plan.size..];
        body.copy_from_slice(producer.bodies.body(number));
        if body.len() >= STAMP {
            body[..8].copy_from_slice(&due.to_be_bytes());
            body[8..STAMP].copy_from_slice(&(number as u32).to_be_bytes());
        }
        client.send(handle, message);
    }
}

fn settle(event: Event<'_>, producer: &mut Producer<'_>) {
    let Event::Outcome(first, last, state) = event else { return };
    let now = producer.run.clock.now();
    let oldest = producer.window.first;
    // Convert delivery ids, which start at 0 and wrap, to the window's numbers, which start at 1 and do not wrap.
    let [first, last] =
        [first, last].map(|id| oldest.saturating_add_signed(id.plus(1).since(DeliveryId(oldest as u32)).into()));
    let outcome = if state == DeliveryState::Accepted { Confirmation::Confirmed } else { Confirmation::Refused };
    if first <= oldest {
        producer.settle([last], true, outcome, now);
    } else {
        producer.settle(first..=last, false, outcome, now);
    }
}
