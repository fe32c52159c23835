//! One connection of a producer.

use std::io;

use bytes::{Buf, BytesMut};
use warren_client::stream::Client;
use warren_proto::amqp10::Sections;
use warren_proto::stream::{Code, FrameWriter, key};

use super::connect;
use crate::Uri;
use crate::producer::{Confirmation, Producer};
use crate::publication::STAMP;

/// Messages in a frame, as client libraries batch by default.
const BATCH: usize = 100;
const BATCH_BYTES: usize = 512 << 10;

pub async fn session(uri: &Uri, producer: &mut Producer<'_>) -> io::Result<()> {
    let plan = producer.plan;
    let mut client = connect(uri).await?;
    for (id, stream) in plan.queues.iter().enumerate() {
        client.call(key::DECLARE_PUBLISHER, Code::Ok, |frame| frame.u8(id as u8).string("").string(stream)).await?;
    }
    producer.window.first = producer.sent + 1;
    let mut publisher = 0;
    while producer.next_round(false) {
        while let Some(frame) = next_frame(publisher as u8, producer) {
            client.send(frame);
            publisher = (publisher + 1) % plan.queues.len();
        }
        client.exchange(producer.end_batch()).await?;
        settle(&mut client, producer)?;
    }
    Ok(())
}

/// The next messages that are due and allowed, if there are any.
fn next_frame(publisher: u8, producer: &mut Producer<'_>) -> Option<FrameWriter> {
    let size = producer.plan.size;
    let room = producer.window.room(producer.plan.window).min((BATCH_BYTES / size.max(1)).clamp(1, BATCH));
    let messages: Vec<_> = std::iter::from_fn(|| producer.next_message()).take(room).collect();
    if messages.is_empty() {
        return None;
    }
    let mut section = BytesMut::new();
    Sections::begin_data(&mut section, size);
    let stamp = if size >= STAMP { size_of::<u64>() } else { 0 };
    let mut frame = FrameWriter::new(key::PUBLISH).u8(publisher).u32(messages.len() as u32);
    for (number, due) in messages {
        frame = frame.u64(number + 1).u32((section.len() + size) as u32).raw(&section);
        frame = frame.raw(&due.to_be_bytes()[..stamp]).raw(&producer.bodies.body(number)[stamp..]);
    }
    Some(frame)
}

fn settle(client: &mut Client, producer: &mut Producer<'_>) -> io::Result<()> {
    let now = producer.run.clock.now();
    while let Some((key, mut frame)) = client.frame()? {
        let (outcome, item_bytes) = match key {
            key::PUBLISH_CONFIRM => (Confirmation::Confirmed, 8),
            key::PUBLISH_ERROR => (Confirmation::Refused, 10),
            _ => continue,
        };
        let _publisher = frame.try_get_u8()?;
        let _count = frame.try_get_u32()?;
        producer.settle(frame.chunks_exact(item_bytes).map(|mut item| item.get_u64()), false, outcome, now);
    }
    Ok(())
}
