//! Finds out which message a pump's destination refuses, and describes it for the status.
//!
//! A destination in this node refuses a message at once. Another broker closes the channel instead. The close does not
//! name the refused message, and it loses the confirms of earlier messages, which may have arrived. These unconfirmed
//! messages, the *suspects*, are therefore sent again one at a time. Each arrives once more, and the next failure has
//! only one candidate.

use warren_proto::amqp091::Property;
use warren_proto::message::Message;

use crate::error::Error;

/// What a pump does about a message that its destination refuses.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum OnRefusal {
    /// Reports that the destination has failed, so that the caller can replace it.
    Fail,
    /// Keeps trying the same destination. Later messages wait.
    Wait,
    /// Like `Wait`, but later messages overtake a message that the destination can never accept.
    Pass,
}

#[derive(Default)]
pub struct Refusals {
    /// The tag of the message that is being retried, and what the status says of it.
    retried: Option<(u64, String)>,
    /// What the status says of the first message that was given up. It stays unacknowledged at the source.
    left: Option<String>,
    /// The highest tag that has been unconfirmed when a destination failed.
    last_suspect: Option<u64>,
    is_isolating: bool,
}

impl Refusals {
    /// Names a message that cannot be forwarded, with the reason.
    pub fn problem(&self) -> Option<&str> {
        self.retried.as_ref().map(|(_, text)| text.as_str()).or(self.left.as_deref())
    }

    /// Whether no other message may be unconfirmed together with this one.
    pub fn is_isolated(&self, tag: u64) -> bool {
        self.is_isolating && self.last_suspect.is_some_and(|last| tag <= last)
    }

    pub fn note_refused(&mut self, tag: u64, message: &Message, error: &Error) {
        self.retried = Some((tag, describe(message, error)));
    }

    /// Notes a message that no retry can forward. `message` is `None` if it could not even be decoded.
    pub fn note_left(&mut self, message: Option<&Message>, error: &Error) {
        self.left.get_or_insert_with(|| match message {
            Some(message) => describe(message, error),
            None => format!("failed to read a message: {error}"),
        });
    }

    /// Notes that the destination has confirmed or rejected a message.
    pub fn note_outcome(&mut self, tag: u64) {
        self.retried.take_if(|(retried, _)| *retried == tag);
    }

    /// Notes that the destination has failed while these messages were unconfirmed.
    pub fn note_failure(&mut self, unconfirmed: &[(u64, &Message)], error: &Error) {
        let tags = unconfirmed.iter().map(|(tag, _)| *tag);
        let Some(oldest) = tags.clone().min() else { return };

        // Do not isolate the suspects after one lost connection: a message is seldom the cause, and a round trip for
        // each suspect is slow. But some refusals look like a lost connection, so a second failure with the same
        // suspects counts as a refusal.
        let is_repeated = self.last_suspect.is_some_and(|last| oldest <= last);
        self.is_isolating = is_repeated || error.is_channel_closed();
        self.last_suspect = self.last_suspect.max(tags.max());

        if let [(tag, message)] = unconfirmed
            && self.is_isolating
        {
            self.note_refused(*tag, message, error);
        }
    }
}

/// Names a message for a status, with the reason why it cannot be forwarded.
pub fn describe(message: &Message, error: &Error) -> String {
    let converted = message.clone().into_amqp091();
    let id = converted.properties().bytes(Property::MessageId);
    let id = id.map(|id| format!(" {:?}", String::from_utf8_lossy(id))).unwrap_or_default();
    let key = String::from_utf8_lossy(message.routing_key());
    format!("failed to forward the message{id} of {} bytes with the routing key {key:?}: {error}", message.body_size())
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use warren_client::amqp091::Error::ChannelClosed;
    use warren_proto::amqp091::{Properties, ShortStr};

    use super::*;

    fn message() -> Message {
        let properties = Properties { message_id: Some(ShortStr::from_static("m-7")), ..Properties::default() };
        Message::new(&mut BytesMut::new(), "", b"inbox", &properties.to_bytes(), Bytes::from_static(b"body"))
    }

    #[test]
    fn a_closed_channel_isolates_its_suspects_until_one_fails_alone() {
        let closed = Error::Amqp091(ChannelClosed(406, ShortStr::from_static("too large")));
        let message = message();
        let mut refusals = Refusals::default();

        refusals.note_failure(&[(1, &message), (2, &message), (3, &message)], &closed);
        assert_eq!([1, 3, 4].map(|tag| refusals.is_isolated(tag)), [true, true, false]);
        assert_eq!(refusals.problem(), None);

        refusals.note_failure(&[(2, &message)], &closed);
        let named = r#"failed to forward the message "m-7" of 4 bytes with the routing key "inbox": 406 too large"#;
        assert_eq!(refusals.problem(), Some(named));
        assert!(refusals.is_isolated(3));

        refusals.note_outcome(2);
        assert_eq!(refusals.problem(), None);
    }

    #[test]
    fn a_lost_connection_isolates_only_suspects_that_fail_again() {
        let lost = Error::Io(std::io::ErrorKind::ConnectionReset.into());
        let message = message();
        let mut refusals = Refusals::default();

        refusals.note_failure(&[(1, &message), (2, &message)], &lost);
        refusals.note_failure(&[(3, &message), (4, &message)], &lost);
        assert!(!refusals.is_isolated(3));

        refusals.note_failure(&[(4, &message), (5, &message)], &lost);
        assert!(refusals.is_isolated(5));
    }
}
