//! Classic queues: their arguments and policies, and what they keep on disk.

mod arguments;
mod backlog;
mod default_replicas;
mod mirrored;
mod storage;

use std::ops::Range;

use futures_util::StreamExt as _;
use lapin::message::Delivery;
use lapin::types::AMQPValue;
use lapin::{BasicProperties, Channel, Connection};
use tokio::runtime::Runtime;
use warren_cluster_tests::amqp::text;
use warren_cluster_tests::{Node, amqp, runtime};

const TRANSIENT: u8 = 1;
const PERSISTENT: u8 = 2;

/// A blocking client whose messages are numbered.
struct Client {
    channel: Channel,
    connection: Connection,
    runtime: Runtime,
}

/// The number, repeated to fill `size` bytes.
fn body(number: u32, size: usize) -> Vec<u8> {
    number.to_be_bytes().repeat(size / 4)
}

fn number(delivery: &Delivery) -> u32 {
    let number = u32::from_be_bytes(*delivery.data.first_chunk().unwrap());
    assert!(delivery.data == body(number, delivery.data.len()), "message {number} is corrupt");
    number
}

impl Client {
    fn of(node: &Node) -> Client {
        let runtime = runtime();
        let (connection, channel) = runtime.block_on(amqp::confirm_channel(node)).unwrap();
        Client { channel, connection, runtime }
    }

    fn declare(&self, queue: &str, arguments: &[(&str, AMQPValue)]) {
        self.runtime.block_on(amqp::try_declare(&self.channel, queue, arguments)).unwrap();
    }

    fn bind(&self, queue: &str, exchange: &str) {
        let queue = queue.into();
        let exchange = exchange.into();
        let bind = self.channel.queue_bind(queue, exchange, "".into(), Default::default(), Default::default());
        self.runtime.block_on(bind).unwrap();
    }

    /// Publishes to an exchange with a key, and returns the numbers that were confirmed.
    fn try_publish(&self, (exchange, key): (&str, &str), numbers: Range<u32>, size: usize, mode: u8) -> Vec<u32> {
        self.runtime.block_on(async {
            let mut pending = Vec::new();
            let mut confirmed = Vec::new();
            for n in numbers {
                let body = body(n, size);
                let properties = BasicProperties::default().with_delivery_mode(mode);
                match self
                    .channel
                    .basic_publish(exchange.into(), key.into(), Default::default(), &body, properties)
                    .await
                {
                    Ok(confirm) => pending.push((n, confirm)),
                    Err(_) => break,
                }
            }
            for (n, confirm) in pending {
                match tokio::time::timeout(amqp::REPLY_TIMEOUT, confirm).await {
                    Ok(Ok(reply)) => confirmed.extend(reply.is_ack().then_some(n)),
                    _ => {
                        assert!(!self.connection.status().connected(), "publish {n} got neither ack nor nack");
                        break;
                    }
                }
            }
            confirmed
        })
    }

    fn publish(&self, to: (&str, &str), numbers: Range<u32>, size: usize, mode: u8) {
        assert_eq!(self.try_publish(to, numbers.clone(), size, mode).len(), numbers.len());
    }

    fn ready(&self, queue: &str) -> u32 {
        self.runtime.block_on(amqp::ready(&self.channel, queue)).unwrap()
    }

    /// Takes a message without acknowledging it.
    fn get(&self, queue: &str) -> Delivery {
        self.runtime.block_on(self.channel.basic_get(queue.into(), Default::default())).unwrap().unwrap().delivery
    }

    /// Consumes and acknowledges until `more` is false.
    fn consume_while(&self, queue: &str, mut more: impl FnMut(&Delivery) -> bool) {
        self.runtime.block_on(async {
            let channel = self.connection.create_channel().await.unwrap();
            let consumer = channel.basic_consume(queue.into(), "".into(), Default::default(), Default::default());
            let mut consumer = consumer.await.unwrap();
            loop {
                let next = tokio::time::timeout(amqp::REPLY_TIMEOUT, consumer.next()).await;
                let delivery = next.expect("a message arrives").unwrap().unwrap();
                delivery.acker.ack(Default::default()).await.unwrap();
                if !more(&delivery) {
                    break channel.close(200, "".into()).await.unwrap();
                }
            }
        });
    }

    /// The queue delivers exactly these.
    fn expect(&self, queue: &str, numbers: impl IntoIterator<Item = u32>) {
        let mut numbers = numbers.into_iter().peekable();
        self.consume_while(queue, |delivery| {
            assert_eq!(Some(number(delivery)), numbers.next(), "{queue}");
            numbers.peek().is_some()
        });
        assert_eq!(self.ready(queue), 0, "{queue}");
    }
}
