//! Whether a queue is paused: a part of its record.

use prost::Message;

use super::Queue;

/// The number of [`Field::pause`] among the fields of a queue.
const TAG: u32 = 32;

/// The last pause or resumption of a queue.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Pause {
    /// How many there have been of both, so it is odd during a pause.
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// Who asked for it.
    #[prost(string, tag = "2")]
    pub user: String,
    /// When, wall clock ms.
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(message, optional, tag = "32")]
    pause: Option<Pause>,
}

impl Pause {
    /// Whether deliveries are stopped.
    pub fn is_paused(&self) -> bool {
        self.epoch % 2 == 1
    }
}

impl Queue {
    /// Its last pause or resumption.
    pub fn pause(&self) -> Pause {
        self.unknown.read::<Field>().pause.unwrap_or_default()
    }

    /// The record after another one.
    pub fn with_pause(&self, pause: Pause) -> Queue {
        Queue { unknown: self.unknown.replacing(TAG, &Field { pause: Some(pause) }), ..self.clone() }
    }
}
