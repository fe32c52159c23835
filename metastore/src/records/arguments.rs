//! The arguments that a queue had before an operator changed them: a part of its record.
//!
//! Each set is an encoded field table, like [`Queue::arguments`].

use std::sync::Arc;

use prost::Message;

use super::Queue;

/// The number of [`Field::earlier`] among the fields of a queue.
const TAG: u32 = 60;

#[derive(Clone, PartialEq, Message)]
struct Earlier {
    #[prost(bytes = "vec", optional, tag = "1")]
    founding: Option<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    former: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(message, optional, tag = "60")]
    earlier: Option<Earlier>,
}

impl Queue {
    /// The arguments with which the queue's log began. Every member must start from them, or it would replay old
    /// entries under other limits than its peers did.
    pub fn founding_arguments(&self) -> Arc<[u8]> {
        self.earlier().founding.map_or_else(|| Arc::clone(&self.arguments), Arc::from)
    }

    /// The sets of arguments that a declare may have in place of the current ones, the oldest first.
    pub fn former_arguments(&self) -> Vec<Vec<u8>> {
        self.earlier().former
    }

    /// The record with other current arguments, and the same founding ones.
    pub fn with_arguments(&self, arguments: Arc<[u8]>) -> Queue {
        let founding = Some(self.founding_arguments().to_vec());
        Queue { arguments, ..self.with_earlier(Earlier { founding, ..self.earlier() }) }
    }

    /// The record with other former sets.
    pub fn with_former_arguments(&self, former: Vec<Vec<u8>>) -> Queue {
        self.with_earlier(Earlier { former, ..self.earlier() })
    }

    /// The record for a new log, which begins with the current arguments.
    pub fn with_new_log(&self) -> Queue {
        self.with_earlier(Earlier { founding: None, ..self.earlier() })
    }

    /// The record after `rewrite` has changed the current, the founding and each former set.
    pub fn map_arguments(&self, rewrite: impl Fn(&[u8]) -> Vec<u8>) -> Queue {
        let Earlier { founding, former } = self.earlier();
        let founding = founding.as_deref().map(&rewrite);
        let former = former.iter().map(|set| rewrite(set)).collect();
        Queue { arguments: rewrite(&self.arguments).into(), ..self.with_earlier(Earlier { founding, former }) }
    }

    fn earlier(&self) -> Earlier {
        self.unknown.read::<Field>().earlier.unwrap_or_default()
    }

    fn with_earlier(&self, earlier: Earlier) -> Queue {
        // A queue that nobody has changed gets no field, so its record stays as older releases wrote it.
        let field = Field { earlier: (earlier != Earlier::default()).then_some(earlier) };
        Queue { unknown: self.unknown.replacing(TAG, &field), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Record;

    #[test]
    fn empty_founding_arguments_outlast_changes_until_a_new_log_begins() {
        let changed = Queue::default().with_arguments([1].into()).with_arguments([2].into());
        let stored = Queue::decode(&changed.with_former_arguments(Vec::new()).encode()).unwrap();
        assert!(stored.founding_arguments().is_empty());
        assert_eq!(*stored.with_new_log().founding_arguments(), [2]);
    }

    #[test]
    fn a_conversion_adds_no_field_to_a_queue_that_nobody_changed() {
        let queue = Queue::default();
        assert_eq!(queue.with_new_log().map_arguments(<[u8]>::to_vec).encode(), queue.encode());
    }
}
