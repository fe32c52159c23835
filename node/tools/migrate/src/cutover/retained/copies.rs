//! Distinguishes a cutover's own copies of retained messages from what clients have set in the target.
//!
//! A retained message shows neither its publisher nor its age, so the values of earlier passes are remembered.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Stands for a message's content. `None` in its place means that the topic has no message.
pub type Digest = u64;

/// What is known of each topic, by the source's virtual host and the topic's name.
#[derive(Default, Serialize, Deserialize)]
pub struct Copies(pub(super) BTreeMap<String, BTreeMap<String, History>>);

impl Copies {
    /// What has become of the source's messages, if it had any.
    pub fn balance(&self) -> Option<String> {
        let settled = self.0.values().flat_map(BTreeMap::values).filter(|history| history.settled.is_some());
        let found = settled.clone().count();
        let changed = settled.filter(|history| history.copies.is_empty()).count();
        (found > 0).then(|| {
            format!("{} retained messages, and {changed} more were replaced or removed in the target", found - changed)
        })
    }
}

/// What one pass of copying retained messages does about a topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    Keep,
    /// Sets the source's message in the target, or clears the topic if there is none.
    Write,
    /// Source and target have both changed since the last pass, and nothing tells which is newer.
    Conflict,
}

/// What earlier passes saw of one topic.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// The source's value when a pass last finished with this topic.
    settled: Option<Digest>,
    /// The copies that the target may have. There are several while a write is in doubt.
    copies: BTreeSet<Digest>,
    /// The target's value when the clients went back to the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    abandoned: Option<Digest>,
}

impl History {
    pub fn action(&self, source: Option<Digest>, target: Option<Digest>) -> Action {
        match target {
            _ if source == target => Action::Keep,
            Some(value) if self.copies.contains(&value) => Action::Write,
            _ if source.is_none() || source == self.settled => Action::Keep,
            None => Action::Write,
            Some(_) if target == self.abandoned => Action::Write,
            // The target had its own value before the first pass, so the publisher has already moved there.
            Some(_) if self.settled.is_none() => Action::Keep,
            Some(_) => Action::Conflict,
        }
    }

    /// Whether a client has set or cleared the target's message, and the source lacks that change.
    pub fn is_ahead(&self, source: Option<Digest>, target: Option<Digest>) -> bool {
        source != target && self.action(source, target) != Action::Write
    }

    /// Records the value that is about to be copied. The state must be saved before the write, or a pass after a crash
    /// would take the copy for a client's message.
    pub fn begin_write(&mut self, source: Option<Digest>) {
        self.copies.extend(source);
    }

    pub fn settle(&mut self, source: Option<Digest>, target: Option<Digest>) {
        self.settled = source;
        self.copies = target.filter(|_| source == target).into_iter().collect();
        self.abandoned = self.abandoned.filter(|_| source.is_none());
    }

    /// Records the target's value at an undo, so that a later cutover overwrites it with the source's. That also works
    /// if the target's virtual host is deleted meanwhile.
    pub fn abandon(&mut self, target: Option<Digest>) {
        self.settled = None;
        self.abandoned = target;
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Conflict, Keep, Write};
    use super::*;

    fn copied(value: Digest) -> History {
        let mut history = History::default();
        history.settle(Some(value), Some(value));
        history
    }

    #[test]
    fn the_side_that_changed_a_copied_message_wins() {
        let values = [None, Some(1), Some(2), Some(3)];
        let by_target = |source| values.map(|target| copied(1).action(source, target));
        assert_eq!(by_target(None), [Keep, Write, Keep, Keep]);
        assert_eq!(by_target(Some(1)), [Keep; 4]);
        assert_eq!(by_target(Some(2)), [Write, Write, Keep, Conflict]);
    }

    #[test]
    fn either_outcome_of_an_interrupted_write_is_a_copy() {
        let mut history = copied(1);
        history.begin_write(Some(2));
        assert_eq!([1, 2].map(|target| history.action(Some(3), Some(target))), [Write; 2]);
    }

    #[test]
    fn after_an_undo_the_source_replaces_but_does_not_clear_what_clients_left() {
        let mut history = copied(1);
        history.abandon(Some(2));
        assert_eq!([None, Some(2), Some(3)].map(|target| history.action(Some(1), target)), [Write, Write, Keep]);
        assert_eq!(history.action(None, Some(2)), Keep);
    }
}
