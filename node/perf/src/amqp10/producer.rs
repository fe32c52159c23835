//! One connection of an AMQP 1.0 producer.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::BytesMut;
use warren_proto::amqp10::{DeliveryId, DeliveryState, Encode, Header, Role, Sections};

use super::{Client, Event};
use crate::Uri;
use crate::measure::{Latencies, Run};
use crate::producer::{DRAIN, IDLE, ProducerPlan, Window};
use crate::publication::{Bodies, STAMP};

pub async fn session(
    uri: &Uri,
    plan: &ProducerPlan,
    bodies: &Bodies,
    run: &Run,
    start: u64,
    sent: &mut u64,
    latencies: &mut Latencies,
) -> io::Result<()> {
    let mut client = Client::open(uri, 1).await?;
    for queue in &plan.queues {
        client.attach(Role::Sender, queue, plan.window == 0).await?;
    }
    let templates = (0..plan.priorities.max(1)).map(|priority| template(plan, priority)).collect();
    let window = Window { first: 1, ..Window::default() };
    let mut producer = Producer { client, plan, bodies, run, start, sent, templates, window };
    let result = producer.produce(latencies).await;
    run.totals.unknown.fetch_add(producer.window.open() as u64, Relaxed);
    result?;
    producer.client.close().await;
    Ok(())
}

/// A message whose last bytes are its body.
fn template(plan: &ProducerPlan, priority: u8) -> BytesMut {
    let (mut out, priority) = (BytesMut::new(), (plan.priorities > 0).then_some(priority));
    Header { durable: Some(plan.persistent), priority, ..Header::default() }.encode(&mut out);
    Sections::begin_data(&mut out, plan.size);
    out.resize(out.len() + plan.size, 0);
    out
}

struct Producer<'a> {
    client: Client,
    plan: &'a ProducerPlan,
    bodies: &'a Bodies,
    run: &'a Run,
    start: u64,
    sent: &'a mut u64,
    templates: Vec<BytesMut>,
    window: Window,
}

impl Producer<'_> {
    async fn produce(&mut self, latencies: &mut Latencies) -> io::Result<()> {
        while !self.run.stop_publishing.load(Relaxed) && self.plan.messages != Some(*self.sent) {
            let before = *self.sent;
            let wait = self.publish();
            self.run.totals.published.fetch_add(*self.sent - before, Relaxed);
            self.exchange(wait, latencies).await?;
        }
        let deadline = self.run.clock.now() + DRAIN;
        while self.window.open() > 0 && self.run.clock.now() < deadline {
            self.exchange(IDLE, latencies).await?;
        }
        Ok(())
    }

    /// Buffers the messages that are due and allowed. Returns how long nothing more will be.
    fn publish(&mut self) -> Duration {
        let (plan, now) = (self.plan, self.run.clock.now());
        while plan.messages != Some(*self.sent) && (plan.window == 0 || self.window.room(plan.window) > 0) {
            let number = *self.sent;
            let due = plan.interval.map_or(now, |interval| self.start + (number as f64 * interval) as u64);
            if due > now {
                return IDLE.min(Duration::from_nanos(due - now));
            }
            let (turn, handle) = (number as usize / plan.queues.len(), number as usize % plan.queues.len());
            let message = &mut self.templates[turn % usize::from(plan.priorities.max(1))];
            let len = message.len();
            if !self.client.can_send(handle, len) {
                break;
            }
            let body = &mut message[len - plan.size..];
            body.copy_from_slice(self.bodies.body(number));
            if body.len() >= STAMP {
                body[..8].copy_from_slice(&due.to_be_bytes());
                body[8..STAMP].copy_from_slice(&(number as u32).to_be_bytes());
            }
            self.client.send(handle, message);
            self.window.sent.extend((plan.window > 0).then_some(due));
            *self.sent += 1;
        }
        IDLE
    }

    async fn exchange(&mut self, wait: Duration, latencies: &mut Latencies) -> io::Result<()> {
        let (run, window) = (self.run, &mut self.window);
        let on_event = |event: Event<'_>| {
            let Event::Outcome(first, last, state) = event else { return };
            let (now, from) = (run.clock.now(), run.measure_from.load(Relaxed));
            let mut record = |sent, count| {
                if sent >= from {
                    latencies.record(sent, now, count);
                }
            };
            // The window counts from 1, and does not wrap.
            let [first, last] = [first, last]
                .map(|id| window.first.saturating_add_signed(id.plus(1).since(DeliveryId(window.first as u32)).into()));
            let count = if first <= window.first {
                window.settle(last, true, record)
            } else {
                (first..=last).map(|number| window.settle(number, false, &mut record)).sum()
            };
            let total = if state == DeliveryState::Accepted { &run.totals.confirmed } else { &run.totals.nacked };
            total.fetch_add(count, Relaxed);
        };
        self.client.exchange(wait, on_event).await
    }
}
