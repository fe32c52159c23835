//! Queues of all types with numbered messages, and a quiet publisher that goes round them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use lapin::Channel;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use warren_cluster_tests::amqp::{self, REPLY_TIMEOUT};

const BACKLOG_BODY: usize = 32 << 10;
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);

/// A queue and what it has been sent. It is a classic queue unless its name begins with `quorum` or `stream`.
pub struct Queue {
    name: String,
    sent: u64,
    /// It may have these or not.
    refused: Vec<u64>,
}

impl Queue {
    /// Declares it, with a backlog of about so many bytes.
    pub async fn fill(channel: &Channel, name: &str, bytes: usize) -> Queue {
        let kind = ["quorum", "stream"].into_iter().find(|kind| name.starts_with(kind)).unwrap_or("classic");
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString(kind.into()));
        channel.queue_declare(name.into(), QueueDeclareOptions::durable(), arguments).await.unwrap();

        let sent = bytes.div_ceil(BACKLOG_BODY) as u64;
        let mut body = vec![0; BACKLOG_BODY];
        fastrand::Rng::new().fill(&mut body);
        let mut confirms = Vec::new();
        for number in 0..sent {
            body[..8].copy_from_slice(&number.to_be_bytes());
            confirms.push(amqp::publish_for_confirm(channel, name, &body).await.unwrap());
        }
        for confirm in confirms {
            assert!(confirm.await.unwrap().is_ack(), "{name}");
        }
        Queue { name: name.to_owned(), sent, refused: Vec::new() }
    }

    /// Returns whether the message was confirmed.
    async fn publish(&mut self, channel: &Channel) -> bool {
        let reply = amqp::publish(channel, &self.name, &self.sent.to_be_bytes(), REPLY_TIMEOUT).await.unwrap();
        let is_confirmed = reply.unwrap_or_else(|| panic!("{} does not reply", self.name));
        self.refused.extend((!is_confirmed).then_some(self.sent));
        self.sent += 1;
        is_confirmed
    }

    /// Expects each confirmed message once, and in order.
    pub async fn verify(mut self, channel: &Channel) {
        assert!(self.publish(channel).await, "{}", self.name);
        let mut arguments = FieldTable::default();
        if self.name.starts_with("stream") {
            arguments.insert("x-stream-offset".into(), AMQPValue::LongString("first".into()));
        }
        channel.basic_qos(100, Default::default()).await.unwrap();
        let name = self.name.as_str();
        let mut consumer =
            channel.basic_consume(name.into(), name.into(), Default::default(), arguments).await.unwrap();

        let mut next = 0;
        while next < self.sent {
            let delivery = tokio::time::timeout(REPLY_TIMEOUT, consumer.next()).await.expect(name).unwrap().unwrap();
            let number = u64::from_be_bytes(delivery.data[..8].try_into().unwrap());
            let is_next = number >= next && (next..number).all(|skipped| self.refused.contains(&skipped));
            assert!(is_next, "{name} has {number} in place of {next}");
            delivery.acker.ack(Default::default()).await.unwrap();
            next = number + 1;
        }
    }
}

#[derive(Default)]
pub struct Traffic {
    pub is_over: AtomicBool,
    /// A node is killed in this phase, so the queues that only it has may refuse a message.
    pub has_crash: AtomicBool,
    pub latencies: Mutex<Vec<Duration>>,
}

impl Traffic {
    pub async fn run(&self, channel: &Channel, queues: &mut [Queue]) {
        for at in (0..queues.len()).cycle().take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            let queue = &mut queues[at];
            let began = Instant::now();
            let is_confirmed = queue.publish(channel).await;
            let is_excused = self.has_crash.load(Ordering::Relaxed) && queue.name.starts_with("single");
            assert!(is_confirmed || is_excused, "{} has refused a message", queue.name);

            self.latencies.lock().unwrap().push(began.elapsed());
            tokio::time::sleep(PUBLISH_INTERVAL).await;
        }
    }

    /// Prints the waits for confirms since the last call.
    pub fn report(&self, phase: &str) {
        let mut waits = std::mem::take(&mut *self.latencies.lock().unwrap());
        waits.sort();
        if let Some(longest) = waits.last() {
            println!("{phase}: {} confirms, median {:?}, longest {longest:?}", waits.len(), waits[waits.len() / 2]);
        }
    }
}
