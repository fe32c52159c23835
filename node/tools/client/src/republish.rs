//! The rules for moving a message into a queue with an ordinary publish, which is all that RabbitMQ offers.
//!
//! The routing key is kept by publishing through a fanout exchange that is bound to the queue alone. A message that
//! would lose a property that affects its routing or delivery is refused, unless changes are allowed.

use bytes::Bytes;
use warren_proto::amqp091::{FRAME_OVERHEAD, MalformedArguments, Original, PropertiesRef, Property};

/// A body of up to this size is taken to be within every broker's limit.
pub const SMALL_BODY: usize = 4096;
/// What the names of the fanout exchanges begin with through which a cutover's links return messages.
pub const RETURN_EXCHANGE: &str = "warren-cutover.";
/// Bytes of a content header besides its properties.
const HEADER_BYTES: usize = 12;

/// The queue that messages are published into.
pub struct Route<'a> {
    /// The queue's name at the receiving broker.
    pub queue: &'a str,
    /// The fanout exchange that is bound to the queue, unless the user may not declare and bind one.
    pub exchange: Option<&'a str>,
    /// Whether the queue has a dead-letter exchange.
    pub dead_letters: bool,
    /// Whether routing keys decide where the queue's messages go next, or are their topics.
    pub needs_keys: bool,
    /// Whether a message is published although it suffers a [`Change`].
    pub allows_changes: bool,
}

/// The address and properties with which a message is published.
#[derive(Debug)]
pub struct Publish {
    /// The route's fanout exchange, or the default exchange.
    pub exchange: String,
    /// The message's own key, or the queue's name.
    pub routing_key: Vec<u8>,
    /// The encoded property block.
    pub properties: Bytes,
    /// The `user_id` among the properties, which the broker may refuse.
    pub user_id: Option<String>,
}

/// What a message would lose.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant's text says what it is")]
pub enum Change {
    #[error("the receiving broker would count its deaths from zero")]
    Deaths,
    #[error("it would lose its routing keys, since the receiving broker's user may not declare and bind an exchange")]
    RoutingKeys,
    #[error("its user_id is {0:?}, and the receiving broker's user lacks the tag impersonator")]
    UserId(String),
}

/// Why a message is not published.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The operator can prevent or allow the change.
    #[error("{0}; --allow-changed-messages moves it anyway")]
    Change(Change),
    /// The message's properties cannot be read.
    #[error(transparent)]
    Malformed(#[from] MalformedArguments),
}

impl Route<'_> {
    /// The form in which a message is published. `refuses_user` tells which values of `user_id` the broker has refused.
    pub fn prepare(&self, message: Original<'_>, refuses_user: impl Fn(&str) -> bool) -> Result<Publish, Refusal> {
        let located = PropertiesRef::parse(message.properties)?;
        let has_header = |name| located.headers().is_some_and(|headers| headers.get(name).is_some());
        let key = message.routing_key;
        let is_direct = message.exchange.is_empty() && key == self.queue.as_bytes() && !has_header("CC");
        let through = self.exchange.filter(|_| !is_direct);
        let user_id = located.lossy(Property::UserId);
        let refused_user = user_id.as_deref().filter(|user| refuses_user(user));

        let allow = |change| if self.allows_changes { Ok(()) } else { Err(Refusal::Change(change)) };
        if has_header("x-death") && self.dead_letters {
            allow(Change::Deaths)?;
        }
        if through.is_none() && ((key != self.queue.as_bytes() && self.needs_keys) || has_header("CC")) {
            allow(Change::RoutingKeys)?;
        }
        if let Some(user) = refused_user {
            allow(Change::UserId(user.to_owned()))?;
        }

        let properties = if refused_user.is_some() || (through.is_none() && has_header("CC")) {
            let mut changed = located.to_properties()?;
            changed.user_id.take_if(|_| refused_user.is_some());
            // Rename the `CC` header, because the default exchange would also route to the queues that it names.
            if let Some(headers) = changed.headers.as_mut().filter(|_| through.is_none())
                && let Some(keys) = headers.remove("CC")
            {
                headers.set("x-original-cc", keys);
            }
            changed.to_bytes()
        } else {
            Bytes::copy_from_slice(message.properties)
        };
        Ok(Publish {
            exchange: through.unwrap_or_default().to_owned(),
            routing_key: if through.is_some() { key } else { self.queue.as_bytes() }.to_vec(),
            properties,
            user_id: user_id.as_deref().filter(|_| refused_user.is_none()).map(str::to_owned),
        })
    }
}

/// Whether a property block fits into one frame, as AMQP 0-9-1 requires.
pub fn fits_frame(properties: &[u8], frame_max: u32) -> bool {
    properties.len() + HEADER_BYTES + FRAME_OVERHEAD <= frame_max as usize
}

/// Whether a queue belongs to an MQTT or STOMP subscription, whose topics are the routing keys.
pub fn is_subscription(queue: &str) -> bool {
    ["mqtt-", "stomp-subscription-"].iter().any(|prefix| queue.starts_with(prefix))
}
