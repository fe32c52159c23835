//! One connection of a producer.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use warren_proto::amqp10::Sections;
use warren_proto::stream::{Code, FrameWriter, key};

use super::client::Client;
use crate::Uri;
use crate::measure::{Latencies, Run};
use crate::producer::{DRAIN, IDLE, ProducerPlan, Window};
use crate::publication::{Bodies, STAMP};

/// Messages in a frame, as client libraries batch by default.
const BATCH: usize = 100;
const BATCH_BYTES: usize = 512 << 10;

pub async fn session(
    uri: &Uri,
    plan: &ProducerPlan,
    bodies: &Bodies,
    run: &Run,
    start: u64,
    sent: &mut u64,
    latencies: &mut Latencies,
) -> io::Result<()> {
    let mut client = Client::open(uri).await?;
    for (id, stream) in plan.queues.iter().enumerate() {
        client.call(key::DECLARE_PUBLISHER, Code::Ok, |frame| frame.u8(id as u8).string("").string(stream)).await?;
    }
    let window = Window { first: *sent + 1, ..Window::default() };
    let mut producer = Producer { client, plan, bodies, run, start, sent, window, frames: 0 };
    let result = producer.produce(latencies).await;
    run.totals.unknown.fetch_add(producer.window.open() as u64, Relaxed);
    result
}

struct Producer<'a> {
    client: Client,
    plan: &'a ProducerPlan,
    bodies: &'a Bodies,
    run: &'a Run,
    start: u64,
    sent: &'a mut u64,
    window: Window,
    frames: usize,
}

impl Producer<'_> {
    async fn produce(&mut self, latencies: &mut Latencies) -> io::Result<()> {
        while !self.run.stop_publishing.load(Relaxed) && self.plan.messages != Some(*self.sent) {
            let now = self.run.clock.now();
            while self.publish_frame(now) {}
            let early = self.due(*self.sent, now).saturating_sub(now);
            self.exchange(if early > 0 { IDLE.min(Duration::from_nanos(early)) } else { IDLE }, latencies).await?;
        }
        let deadline = self.run.clock.now() + DRAIN;
        while self.window.open() > 0 && self.run.clock.now() < deadline {
            self.exchange(IDLE, latencies).await?;
        }
        Ok(())
    }

    fn due(&self, number: u64, now: u64) -> u64 {
        self.plan.interval.map_or(now, |interval| self.start + (number as f64 * interval) as u64)
    }

    /// Buffers the next messages that are due and allowed. Returns whether there were any.
    fn publish_frame(&mut self, now: u64) -> bool {
        let (plan, first) = (self.plan, *self.sent);
        let room = self.window.room(plan.window).min((BATCH_BYTES / plan.size.max(1)).clamp(1, BATCH));
        let count =
            (first..plan.messages.unwrap_or(u64::MAX)).take(room).take_while(|n| self.due(*n, now) <= now).count()
                as u64;
        if count == 0 {
            return false;
        }
        let mut section = BytesMut::new();
        Sections::begin_data(&mut section, plan.size);
        let stamp = if plan.size >= STAMP { size_of::<u64>() } else { 0 };
        let mut frame = FrameWriter::new(key::PUBLISH).u8((self.frames % plan.queues.len()) as u8).u32(count as u32);
        for number in first..first + count {
            let due = self.due(number, now);
            frame = frame.u64(number + 1).u32((section.len() + plan.size) as u32).raw(&section);
            frame = frame.raw(&due.to_be_bytes()[..stamp]).raw(&self.bodies.body(number)[stamp..]);
            self.window.sent.push_back(due);
        }
        self.client.send(frame);
        self.run.totals.published.fetch_add(count, Relaxed);
        (*self.sent, self.frames) = (first + count, self.frames + 1);
        true
    }

    async fn exchange(&mut self, wait: Duration, latencies: &mut Latencies) -> io::Result<()> {
        self.client.exchange(wait).await?;
        while let Some((key, frame)) = self.client.frame()? {
            let (total, item_bytes) = match key {
                key::PUBLISH_CONFIRM => (&self.run.totals.confirmed, 8),
                key::PUBLISH_ERROR => (&self.run.totals.nacked, 10),
                _ => continue,
            };
            total.fetch_add(self.settle(frame, item_bytes, latencies)?, Relaxed);
        }
        Ok(())
    }

    fn settle(&mut self, mut frame: Bytes, item_bytes: usize, latencies: &mut Latencies) -> io::Result<u64> {
        let (_publisher, _count) = (frame.try_get_u8()?, frame.try_get_u32()?);
        let (now, from) = (self.run.clock.now(), self.run.measure_from.load(Relaxed));
        let mut record = |sent, count| {
            if sent >= from {
                latencies.record(sent, now, count);
            }
        };
        Ok(frame.chunks_exact(item_bytes).map(|mut item| self.window.settle(item.get_u64(), false, &mut record)).sum())
    }
}
