//! One connection of a STOMP producer. A receipt is a confirm.

use std::io;

use warren_client::stomp::Client;

use super::{close, destination, exchange};
use crate::Uri;
use crate::producer::{Confirmation, Producer};
use crate::publication::STAMP;

/// Unsent bytes at which no further message is buffered.
const MAX_UNSENT: usize = 256 << 10;

pub async fn session(uri: &Uri, producer: &mut Producer<'_>) -> io::Result<()> {
    let mut client = Client::open(uri).await?;
    let destinations: Vec<String> = producer.plan.queues.iter().map(|queue| destination(queue)).collect();
    let mut body = vec![0; producer.plan.size];
    let mut receipts = Vec::new();
    producer.window.first = producer.sent + 1;
    while producer.next_round(client.unsent() > 0) {
        publish(&mut client, &destinations, &mut body, producer);
        exchange(&mut client, producer.end_batch()).await?;
        while let Some(frame) = client.frame()? {
            receipts.extend(frame.headers().number::<u64>("receipt-id").map_err(io::Error::other)?);
        }
        producer.settle(receipts.drain(..), false, Confirmation::Confirmed, producer.run.clock.now());
    }
    close(client).await;
    Ok(())
}

/// Buffers the messages that are due and allowed.
fn publish(client: &mut Client, destinations: &[String], body: &mut [u8], producer: &mut Producer<'_>) {
    let plan = producer.plan;
    let queues = destinations.len() as u64;
    while client.unsent() < MAX_UNSENT
        && let Some((number, due)) = producer.next_message()
    {
        body.copy_from_slice(producer.bodies.body(number));
        if body.len() >= STAMP {
            body[..8].copy_from_slice(&due.to_be_bytes());
        }
        let mut frame = client.write("SEND");
        frame.header("destination", &destinations[(number % queues) as usize]);
        if plan.persistent {
            frame.header("persistent", "true");
        }
        if plan.priorities > 0 {
            frame.number("priority", number / queues % u64::from(plan.priorities));
        }
        if plan.window > 0 {
            frame.number("receipt", number + 1);
        }
        frame.body(body);
    }
}
