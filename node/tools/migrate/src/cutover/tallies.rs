//! Sums up what the target's nodes have counted of one link.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_client::Tally;

/// The counts in a link's status.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub struct LinkCounts {
    /// The count of the link's current worker.
    pub forwarded: u64,
    /// By the name of each node that has replied.
    pub tallies: BTreeMap<String, Tally>,
}

/// What a link has carried between two looks.
#[derive(Debug, Default, PartialEq)]
pub struct Carried {
    pub forwarded: u64,
    pub transient: u64,
    pub returned: u64,
    /// No node has crashed or fallen silent, so the link has carried nothing else.
    pub is_complete: bool,
    /// The link has forwarded nothing else: no node has fallen silent, and it was unused on those that have crashed.
    pub is_forwarded_exact: bool,
}

/// Each node's latest tally of a link.
#[derive(Default, Serialize, Deserialize)]
pub struct Tallies {
    /// A node that is down stays here, so that its messages are not counted again when it returns.
    latest: BTreeMap<String, Tally>,
    /// The nodes that replied at the last look.
    replied: BTreeSet<String>,
}

impl Tallies {
    pub fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    /// Enters the tallies of a look.
    pub fn advance(&mut self, now: &BTreeMap<String, Tally>) -> Carried {
        let is_complete = !self.replied.is_empty() && self.replied.iter().all(|node| now.contains_key(node));
        let mut carried = Carried { is_complete, is_forwarded_exact: is_complete, ..Carried::default() };
        self.replied = now.keys().cloned().collect();

        for (node, tally) in now {
            let mut last = self.latest.insert(node.clone(), *tally);
            // The counts also start again if the upstream was deleted and set anew.
            let reset = last.take_if(|last| last.epoch != tally.epoch || last.forwarded > tally.forwarded);
            carried.is_complete &= reset.is_none();
            carried.is_forwarded_exact &=
                reset.is_none_or(|last| last.unused_in.is_some() && last.unused_in == tally.unused_in);

            let last = last.unwrap_or_default();
            carried.forwarded += tally.forwarded - last.forwarded;
            carried.transient += tally.transient.saturating_sub(last.transient);
            carried.returned += tally.returned.saturating_sub(last.returned);
        }
        carried
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn look(tallies: &mut Tallies, nodes: &[(&str, u32, u64)]) -> (u64, bool) {
        let tally = |epoch, forwarded| Tally { epoch, forwarded, ..Tally::default() };
        let now = nodes.iter().map(|&(node, epoch, count)| (node.to_owned(), tally(epoch, count))).collect();
        let carried = tallies.advance(&now);
        (carried.forwarded, carried.is_complete)
    }

    #[test]
    fn counts_are_complete_unless_a_node_is_silent_or_has_crashed() {
        let tallies = &mut Tallies::default();
        look(tallies, &[("a", 1, 0), ("b", 2, 0)]);
        assert_eq!(look(tallies, &[("a", 1, 5), ("b", 2, 3)]), (8, true));
        assert_eq!(look(tallies, &[("b", 2, 4)]), (1, false));
        assert_eq!(look(tallies, &[("a", 1, 7), ("b", 2, 4)]), (2, true));
        assert_eq!(look(tallies, &[("a", 9, 8), ("b", 2, 4)]), (8, false));
    }

    #[test]
    fn a_crash_hides_no_message_of_a_link_that_stayed_unused() {
        let is_exact = |before: Option<u32>, after: Option<u32>| {
            let node =
                |epoch, unused_in| BTreeMap::from([("a".to_owned(), Tally { epoch, unused_in, ..Tally::default() })]);
            let mut tallies = Tallies::default();
            tallies.advance(&node(1, before));
            tallies.advance(&node(2, after)).is_forwarded_exact
        };
        assert!(is_exact(Some(7), Some(7)));
        for (before, after) in [(Some(7), None), (Some(7), Some(8)), (None, Some(7)), (None, None)] {
            assert!(!is_exact(before, after), "{before:?}, {after:?}");
        }
    }
}
