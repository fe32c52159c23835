//! The message groups with the most messages, for listings.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::consumer::unnumbered;
use super::effects::Delivered;
use super::state::Queue;

/// A group that has blocked messages.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSize {
    /// Its messages, waiting or held. In a fair queue, delayed ones do not count.
    pub messages: u64,
    /// One of them. The queue knows only a digest of the group's name, so the name has to be read from there.
    pub sample: Delivered,
}

impl Queue {
    /// Up to `count` groups with blocked messages, the largest first. It takes one pass over the groups.
    pub fn largest_groups(&self, count: usize) -> Vec<GroupSize> {
        let Some(gates) = self.messages.gates() else { return Vec::new() };
        let fair = &gates.optional.fair;

        let mut largest = BinaryHeap::new();
        for (id, messages) in gates.groups.sizes().chain(fair.sizes()) {
            largest.push(Reverse((messages, id)));
            if largest.len() > count {
                largest.pop();
            }
        }

        let describe = |Reverse((messages, id))| {
            let sample = fair.first_blocked(id).cloned().or_else(|| gates.groups.first_blocked(id))?;
            Some(GroupSize { messages, sample: unnumbered(&sample) })
        };
        largest.into_sorted_vec().into_iter().filter_map(describe).collect()
    }
}
