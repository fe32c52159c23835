//! Messages that expire or become due at a known true time, each in a queue of its own.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, FieldTable, Method, Properties, QueueDeclare, RawPublish};

use super::site::Site;
use crate::clients::{Queue, connect_without_heartbeats as connect};
use crate::scripts::confirmed;
use crate::trace::violation;
use crate::world::{Attempt, PROGRESS_BOUND_MS};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Expiry,
    Release,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promise {
    OnTime,
    NotEarly,
}

#[derive(Default)]
pub struct Deadlines(Vec<(Queue, Event, i64)>);

impl Deadlines {
    /// Adds a deadline of each kind, in queues that `node` leads. One queue can elect its leader without any peer.
    pub async fn add(&mut self, site: &Site<'_>, node: usize, after_ms: i64) -> Attempt {
        let mut client = confirming(node).await?;
        let all = site.nodes().len();
        for (kind, members, event) in [
            (QueueKind::Classic, 1, Event::Expiry),
            (QueueKind::Quorum, 1, Event::Expiry),
            (QueueKind::Quorum, all, Event::Expiry),
            (QueueKind::Quorum, all, Event::Release),
        ] {
            let name = format!("{kind:?}-{members}-{}", site.world.new_id());
            // No outage may count towards `x-expires`.
            let mut queue = Queue::new(&name, kind, members).with("x-expires", 600_000_i64);
            let mut headers = FieldTable::new();
            match event {
                Event::Expiry => queue = queue.with("x-message-ttl", after_ms),
                Event::Release => headers = headers.with("x-opt-delivery-delay", after_ms),
            }

            queue.declare(&mut client).await?;
            publish(&mut client, &name, headers, "timed").await?;
            self.0.push((queue, event, site.true_ms() + after_ms));
        }
        client.close().await;
        Ok(())
    }

    /// No deadline may be within seconds of the check.
    pub async fn check(&self, site: &Site<'_>, promise: Promise) -> Attempt {
        sleep(Duration::from_millis(PROGRESS_BOUND_MS)).await;
        let mut client = connect(0).await?;
        for (queue, event, due_ms) in &self.0 {
            let reply = client.call(QueueDeclare { passive: true, ..queue.declaration() }).await?;
            let Method::QueueDeclareOk(declared) = reply else { return Err("no reply to a declare".into()) };

            let has_happened = (declared.message_count == 0) == (*event == Event::Expiry);
            let left_ms = due_ms - site.true_ms();
            if has_happened && left_ms > 0 {
                violation!("{event:?} in {} came {left_ms} ms early", queue.name);
            } else if !has_happened && left_ms < 0 && promise == Promise::OnTime {
                violation!("{event:?} in {} is {} ms late", queue.name, -left_ms);
            }
        }
        client.close().await;
        Ok(())
    }
}

pub async fn confirming(node: usize) -> Attempt<Client> {
    let mut client = connect(node).await?;
    client.call(ConfirmSelect::default()).await?;
    Ok(client)
}

pub async fn publish(client: &mut Client, queue: &str, headers: FieldTable, body: &'static str) -> Attempt {
    let properties = Properties { headers: Some(headers), ..Properties::persistent() };
    let publish = RawPublish { exchange: "", routing_key: queue.as_bytes(), mandatory: false, immediate: false };
    client.publish(publish, |out| properties.encode(out), &Bytes::from(body));
    confirmed(client).await
}
