//! One connection of an AMQP 0-9-1 producer, with one system call per batch.

use std::io;

use tokio::io::Interest;
use warren_proto::amqp091::FrameKind;

use super::{Confirmation, Producer};
use crate::Uri;
use crate::connection::{Connection, checked};
use crate::inbox::Inbox;
use crate::publication::Publication;

/// Bytes that are laid out before they are written.
const BATCH: usize = 64 * 1024;

pub async fn session(uri: &Uri, producer: &mut Producer<'_>) -> io::Result<()> {
    let plan = producer.plan;
    let mut connection = Connection::open(uri).await?;
    if plan.window > 0 {
        connection.confirm().await?;
    }
    let priorities: Vec<Option<u8>> = match plan.priorities {
        0 => vec![None],
        count => (0..count).map(Some).collect(),
    };
    // Each queue in turn with one priority, then with the next.
    let publications: Vec<Publication> = priorities
        .into_iter()
        .flat_map(|priority| plan.queues.iter().map(move |queue| (queue, priority)))
        .map(|(queue, priority)| {
            Publication::new(queue, plan.size, plan.persistent, priority, plan.features, connection.frame_max)
        })
        .collect();
    publish(&mut connection, &publications, producer).await?;
    connection.close().await;
    Ok(())
}

async fn publish(
    connection: &mut Connection,
    publications: &[Publication],
    producer: &mut Producer<'_>,
) -> io::Result<()> {
    let mut out: Vec<u8> = Vec::with_capacity(BATCH * 2);
    let mut written = 0;
    while producer.next_round(written < out.len()) {
        if written == out.len() {
            out.clear();
            written = 0;
            while out.len() < BATCH
                && let Some((number, due)) = producer.next_message()
            {
                publications[(number % publications.len() as u64) as usize].write(
                    &mut out,
                    producer.bodies,
                    number,
                    due,
                );
            }
        }
        let wait = producer.end_batch();
        let mut progress = false;
        if written < out.len() {
            match connection.stream.try_write(&out[written..]) {
                Ok(count) => {
                    written += count;
                    progress = true;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        if connection.inbox.fill(&mut connection.stream)? > 0 {
            progress = true;
            confirmations(&mut connection.inbox, producer)?;
        }
        if progress {
            tokio::task::yield_now().await;
            continue;
        }
        let interest = if written < out.len() { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        let _ = tokio::time::timeout(wait, connection.stream.ready(interest)).await;
    }
    Ok(())
}

/// Walks what was read: acks, nacks, and whatever else a broker may say.
fn confirmations(inbox: &mut Inbox, producer: &mut Producer<'_>) -> io::Result<()> {
    const ACK: u8 = 80;
    const NACK: u8 = 120;
    let now = producer.run.clock.now();
    while let Some(frame) = inbox.next()? {
        match frame.payload {
            _ if frame.kind != FrameKind::Method.octet() => {}
            [0, 60, 0, method @ (ACK | NACK), tag @ .., flags] if tag.len() == 8 => {
                let outcome = if *method == ACK { Confirmation::Confirmed } else { Confirmation::Refused };
                producer.settle([number(tag)], flags & 1 != 0, outcome, now);
            }
            other => {
                checked(other)?;
            }
        }
    }
    Ok(())
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
