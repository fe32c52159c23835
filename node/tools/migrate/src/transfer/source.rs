//! Takes messages from a source queue without being its consumer for long, or at all.

use std::time::Duration;

use bytes::Bytes;
use warren_client::amqp091::{Error, Event};
use warren_proto::amqp091::{
    BasicAck, BasicCancel, BasicConsume, BasicDeliver, BasicGet, BasicNack, BasicQos, Content, FieldTable, Method,
    PutTerms, ShortStr,
};

use crate::amqp::{Channel, REPLY_TIMEOUT};

/// The prefix of this command's consumer tags.
const CONSUMER: &str = "warren-transfer";
/// Silence after which a consumer stops waiting for messages that were counted, but have expired or were fetched since.
const IDLE: Duration = Duration::from_secs(3);

/// A message that the source still has.
pub struct Delivery {
    /// Its AMQP delivery tag or, if it was read through Warren's HTTP API, its position in that reply.
    pub tag: u64,
    pub exchange: String,
    pub routing_key: Vec<u8>,
    /// The encoded properties. Empty if `terms` has the message's stored head instead.
    pub properties: Bytes,
    pub body: Bytes,
    pub is_redelivered: bool,
    /// The message's state in its queue, such as its due time. Only Warren's HTTP API reports it, not an AMQP delivery.
    pub terms: PutTerms,
}

impl From<Content<BasicDeliver>> for Delivery {
    fn from(Content { method, properties, body }: Content<BasicDeliver>) -> Self {
        Delivery {
            tag: method.delivery_tag,
            exchange: method.exchange.to_string(),
            routing_key: method.routing_key.as_bytes().to_vec(),
            is_redelivered: method.redelivered,
            properties,
            body,
            terms: PutTerms::default(),
        }
    }
}

/// A channel to a virtual host of the source. What it has taken stays unacknowledged until it is settled.
pub struct Source {
    pub channel: Channel,
    consumers: u64,
}

impl Source {
    pub fn new(channel: Channel) -> Self {
        Source { channel, consumers: 0 }
    }

    /// Takes up to `count` messages with `basic.get`. That never deletes an auto-delete queue, as the end of a
    /// consumer does, and takes only what the queue's consumers have no room for.
    pub fn get(&mut self, queue: &str, count: u16) -> Result<Vec<Delivery>, Error> {
        let get = Method::from(BasicGet { queue: ShortStr::truncated(queue), ..Default::default() });
        (0..count).for_each(|_| self.channel.client.request(&get));
        let mut expected = 0;
        let mut taken = Vec::new();
        for _ in 0..count {
            expected += usize::from(matches!(self.channel.reply()?, Method::BasicGetOk(_)));
        }
        loop {
            self.collect("", &mut taken);
            if taken.len() >= expected {
                return Ok(taken);
            }
            if !self.channel.exchange(REPLY_TIMEOUT)? {
                return Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into());
            }
        }
    }

    /// Takes up to `count` messages with a consumer, for which a quorum queue needs one commit rather than one each.
    /// The consumer is cancelled once its prefetch is used up, so no message is in flight that would be requeued as a
    /// failed delivery.
    pub fn consume(&mut self, queue: &str, count: u16) -> Result<Vec<Delivery>, Error> {
        self.consumers += 1;
        let tag = ShortStr::truncated(&format!("{CONSUMER}-{}", self.consumers));
        self.channel.call(BasicQos { prefetch_count: count, ..Default::default() })?;
        self.channel.call(BasicConsume {
            queue: ShortStr::truncated(queue),
            consumer_tag: tag.clone(),
            // A negative priority lets clients' consumers go first, and does not make a federation link fetch more
            // messages.
            arguments: FieldTable::new().with("x-priority", -1_i64),
            ..Default::default()
        })?;
        let mut taken = Vec::new();
        self.collect(&tag, &mut taken);
        while taken.len() < usize::from(count) && self.channel.exchange(IDLE)? {
            self.collect(&tag, &mut taken);
        }
        self.channel.call(BasicCancel { consumer_tag: tag.clone(), nowait: false })?;
        self.collect(&tag, &mut taken);
        Ok(taken)
    }

    /// Moves the deliveries for the consumer `tag` into `taken`. A late delivery for an earlier consumer is requeued,
    /// since it may be from another queue.
    fn collect(&mut self, tag: &str, taken: &mut Vec<Delivery>) {
        while let Some(event) = self.channel.client.events().pop_front() {
            match event {
                Event::Delivery(delivery) if delivery.method.consumer_tag == tag => taken.push(delivery.into()),
                Event::Delivery(delivery) => self.requeue(delivery.method.delivery_tag),
                Event::Confirm { .. } | Event::Returned(_) | Event::Cancelled => {}
            }
        }
    }

    pub fn acknowledge(&mut self, delivery_tag: u64) {
        self.channel.client.send(BasicAck { delivery_tag, multiple: false });
    }

    /// Requeues a delivery. Unlike a lost connection, a nack does not count towards Warren's delivery limit.
    pub fn requeue(&mut self, delivery_tag: u64) {
        self.channel.client.send(BasicNack { delivery_tag, multiple: false, requeue: true });
    }
}
