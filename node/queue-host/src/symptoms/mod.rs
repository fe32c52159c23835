//! Events that a node records for later diagnosis: publishes without a route, messages that keep being requeued or
//! retried, refused commits, and queues whose leadership it took over.
//!
//! A message that is routed, delivered once and acknowledged touches none of this. The tables are bounded, because
//! clients control what goes into them.

mod commits;
mod loops;
mod poison;
mod retry_loops;
mod takeovers;
mod unroutable;

use warren_proto::amqp091::Property;
use warren_proto::message::Message;

pub use commits::{AtomicCommits, RefusedCommits};
pub use loops::{Loop, Loops};
pub(crate) use loops::{MIN_RETURNS, Return, fingerprint};
pub use poison::PoisonedQueues;
pub(crate) use retry_loops::Rejections;
pub use retry_loops::{RetryLoop, RetryLoops};
pub use takeovers::Takeovers;
pub(crate) use unroutable::remember_key;
pub use unroutable::{Unroutable, UnroutableCleanup, UnroutablePublishes};

/// Bytes of a payload that a description shows.
const SHOWN_BYTES: usize = 64;

/// A client's bytes as one line of text in quotes.
pub fn quoted(bytes: &[u8]) -> String {
    format!("'{}'", String::from_utf8_lossy(bytes).escape_debug().to_string().replace("\\\"", "\""))
}

/// Describes a message in one line for an operator. The line includes content, so show it only to users who may read
/// the message.
pub fn describe(message: Message) -> String {
    let message = message.into_amqp091();
    let id = message.properties().bytes(Property::MessageId).map(|id| format!("id {}, ", quoted(id)));
    let body = message.body();
    let more = if body.len() > SHOWN_BYTES { "..." } else { "" };
    format!(
        "{}routing key {}, {} bytes: {}{more}",
        id.unwrap_or_default(),
        quoted(message.routing_key()),
        body.len(),
        quoted(&body[..body.len().min(SHOWN_BYTES)])
    )
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};

    use super::*;

    #[test]
    fn a_description_is_one_short_line() {
        let body = Bytes::from(format!("{{\"a\":\n{}", "x".repeat(94)));
        let text = describe(Message::new(&mut BytesMut::new(), "", b"it's", &[0, 0], body));
        assert_eq!(text, format!(r#"routing key 'it\'s', 100 bytes: '{{"a":\n{}'..."#, "x".repeat(58)));
    }
}
