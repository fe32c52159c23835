//! The dead-letter history of a message.

use warren_proto::message::Message;
use warren_proto::table::FieldValue;

/// The value of `x-death`, if the broker wrote it. A publisher's own header would let it choose any queue for a
/// redrive.
pub struct Deaths(Option<FieldValue>);

impl Deaths {
    /// The history is empty for a message that was never dead-lettered.
    pub fn of(message: &Message) -> Self {
        Deaths(message.is_dead_lettered().then(|| message.header("x-death")?.to_value().ok()).flatten())
    }

    /// The newest first.
    pub fn entries(&self) -> &[FieldValue] {
        self.0.as_ref().and_then(FieldValue::as_array).unwrap_or_default()
    }

    /// A field of the newest entry.
    pub fn last(&self, field: &str) -> Option<&FieldValue> {
        self.entries().first()?.as_table()?.get(field)
    }

    /// The queue that the message last died in.
    pub fn origin(&self) -> Option<&str> {
        self.last("queue")?.as_str()
    }
}
