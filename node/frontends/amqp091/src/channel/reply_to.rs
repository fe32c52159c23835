//! The channel's consumer of direct replies (`amq.rabbitmq.reply-to`).

use bytes::Bytes;
use warren_broker::Broker;
use warren_broker::direct_reply::IssuedAddress;
use warren_broker::queue_rpc::protocol::{Delivery, QueueEvent};
use warren_proto::amqp091::{ProtocolError, ReplyCode, ShortStr};

use super::Channel;
use crate::errors::from_broker;

/// A channel's consumer of direct replies.
#[derive(Debug)]
pub struct ReplyConsumer {
    tag: ShortStr,
    address: IssuedAddress,
    /// What `reply-to` is rewritten to.
    name: String,
}

impl Channel {
    /// Starts the channel's consumer of direct replies.
    pub(super) fn consume_replies(
        &mut self,
        tag: ShortStr,
        no_ack: bool,
        broker: &Broker,
        vhost: &str,
    ) -> Result<(), ProtocolError> {
        let refused = |text: &'static str| Err(ProtocolError::new(ReplyCode::PreconditionFailed, text));
        if !no_ack {
            return refused("reply consumer cannot acknowledge");
        }
        if self.replies.is_some() {
            return refused("reply consumer already set");
        }
        let address = broker.reply_addresses().issue(self.session.id(), vhost).map_err(from_broker)?;
        self.replies = Some(ReplyConsumer { tag, name: address.encode(), address });
        Ok(())
    }

    /// Whether that is the tag of the consumer of direct replies.
    pub(super) fn is_reply_consumer(&self, tag: &[u8]) -> bool {
        self.replies.as_ref().is_some_and(|replies| replies.tag.as_bytes() == tag)
    }

    /// What `reply-to` is rewritten to, if there is a consumer.
    pub fn reply_address(&self) -> Option<&str> {
        self.replies.as_ref().map(|replies| replies.name.as_str())
    }

    /// Returns the reply consumer's tag and the messages of a direct reply. `None` unless the event carries the secret
    /// of this channel's reply address.
    pub(super) fn direct_replies(&self, event: QueueEvent) -> Option<(Bytes, Vec<Delivery>)> {
        match (event, &self.replies) {
            (QueueEvent::Deliver { tag, messages, .. }, Some(replies)) if replies.address.has_secret(&tag) => {
                Some((replies.tag.clone().into_bytes(), messages))
            }
            _ => None,
        }
    }
}
