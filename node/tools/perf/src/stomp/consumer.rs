//! One connection of a STOMP consumer.

use std::io;
use std::sync::atomic::Ordering::Relaxed;

use warren_client::stomp::Client;
use warren_proto::stomp::Frame;

use super::{close, destination, exchange};
use crate::Uri;
use crate::consumer::{ConsumerPlan, IDLE};
use crate::measure::{Latencies, Run};
use crate::publication::STAMP;

pub async fn session(uri: &Uri, plan: &ConsumerPlan, run: &Run, latencies: &mut Latencies) -> io::Result<()> {
    let mut client = Client::open(uri).await?;
    subscribe(&mut client, plan);
    // For each subscription, its latest unacknowledged message and that message's position among all unacknowledged
    // ones.
    let mut latest: Vec<Option<(u64, Frame)>> = vec![None; plan.queues.len()];
    let mut unsettled = 0;
    let mut stopping = false;
    while !stopping {
        stopping = run.stop_consuming.load(Relaxed);
        let idle = !exchange(&mut client, IDLE).await?;
        let now = run.clock.now();
        let from = run.measure_from.load(Relaxed);
        while let Some(frame) = client.frame()? {
            let sent = frame.body.first_chunk().filter(|_| frame.body.len() >= STAMP).copied().map(u64::from_be_bytes);
            if let Some(sent) = sent.filter(|sent| *sent >= from) {
                latencies.record(sent, now, 1);
            }
            let slot = count(&frame, run).and_then(|subscription| latest.get_mut(subscription));
            *slot.ok_or_else(|| io::Error::other("a frame belongs to no subscription"))? = Some((unsettled, frame));
            unsettled += 1;
            if unsettled == plan.ack_every {
                acknowledge(&mut client, &mut latest);
                unsettled = 0;
            }
        }
        if plan.ack_every > 0 && (idle || stopping) {
            acknowledge(&mut client, &mut latest);
            unsettled = 0;
        }
    }
    close(client).await;
    Ok(())
}

fn subscribe(client: &mut Client, plan: &ConsumerPlan) {
    for (id, queue) in (0_u32..).zip(&plan.queues) {
        let mut frame = client.write("SUBSCRIBE");
        frame.number("id", id).header("destination", destination(queue)).number("prefetch-count", plan.prefetch);
        if plan.replays {
            frame.header("x-stream-offset", "first");
        }
        frame.header("ack", if plan.ack_every == 0 { "auto" } else { "client" }).body(&[]);
    }
}

/// Counts a message, and returns its subscription.
fn count(message: &Frame, run: &Run) -> Option<usize> {
    let headers = message.headers();
    run.totals.consumed.fetch_add(1, Relaxed);
    run.totals.consumed_bytes.fetch_add(message.body.len() as u64, Relaxed);
    if headers.flag("redelivered") == Some(true) {
        run.totals.redelivered.fetch_add(1, Relaxed);
    }
    headers.number("subscription").ok()?
}

/// Oldest first, because in RabbitMQ an ACK also covers the earlier messages of other subscriptions.
fn acknowledge(client: &mut Client, latest: &mut [Option<(u64, Frame)>]) {
    let mut messages: Vec<_> = latest.iter_mut().filter_map(Option::take).collect();
    messages.sort_unstable_by_key(|(place, _)| *place);
    for (_, message) in messages {
        client.write("ACK").header("id", message.headers().get("ack").unwrap_or_default()).body(&[]);
    }
}
