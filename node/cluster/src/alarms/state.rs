//! The alarms of all nodes. The state is always replaced whole, and changes are derived from the difference.

use std::collections::BTreeMap;

use warren_proto::ids::NodeId;

use super::resource::{Resource, Resources};

/// The nodes that are short of something.
#[derive(Debug, Default)]
pub(super) struct State {
    short: BTreeMap<NodeId, Resources>,
}

/// An alarm that is new, or over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// The node has raised an alarm for the resource.
    Set(NodeId, Resource),
    /// The node has enough again.
    Cleared(NodeId, Resource),
    /// The node is down, so its alarm no longer counts.
    Gone(NodeId, Resource),
    /// No node has an alarm for the resource any more.
    Over(Resource),
}

impl State {
    /// Replaces the state by the alarms of the `running` nodes, this one included, and returns what changed.
    pub fn replace(&mut self, running: &BTreeMap<NodeId, Resources>) -> Vec<Change> {
        let before = self.anywhere();
        let mut changes = Vec::new();
        for (node, had) in &self.short {
            let has = running.get(node);
            let over = had.iter().filter(|resource| !has.is_some_and(|has| has.contains(*resource)));
            changes.extend(over.map(|resource| match has {
                Some(_) => Change::Cleared(*node, resource),
                None => Change::Gone(*node, resource),
            }));
        }

        for (node, has) in running {
            let had = self.of(*node);
            changes.extend(has.iter().filter(|new| !had.contains(*new)).map(|new| Change::Set(*node, new)));
        }

        self.short = running.iter().filter(|(_, has)| !has.is_empty()).map(|(node, has)| (*node, *has)).collect();
        let after = self.anywhere();
        changes.extend(before.iter().filter(|resource| !after.contains(*resource)).map(Change::Over));
        changes
    }

    /// What any node is short of.
    pub fn anywhere(&self) -> Resources {
        self.short.values().flat_map(|resources| resources.iter()).collect()
    }

    /// What a node is short of.
    pub fn of(&self, node: NodeId) -> Resources {
        self.short.get(&node).copied().unwrap_or_default()
    }

    /// All alarms.
    pub fn list(&self) -> Vec<(NodeId, Resource)> {
        let all = self.short.iter().flat_map(|(node, resources)| resources.iter().map(|resource| (*node, resource)));
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Resource::{Disk, Memory};
    use super::*;

    const ONE: NodeId = NodeId(1);
    const TWO: NodeId = NodeId(2);

    fn say<const N: usize>(nodes: [(NodeId, &[Resource]); N]) -> BTreeMap<NodeId, Resources> {
        nodes.into_iter().map(|(node, resources)| (node, resources.iter().copied().collect())).collect()
    }

    #[test]
    fn an_alarm_stands_until_the_last_node_has_enough() {
        let mut state = State::default();
        assert_eq!(state.replace(&say([(ONE, &[]), (TWO, &[Memory])])), [Change::Set(TWO, Memory)]);
        assert_eq!(state.replace(&say([(ONE, &[Memory]), (TWO, &[Memory])])), [Change::Set(ONE, Memory)]);
        assert_eq!(state.replace(&say([(ONE, &[Memory]), (TWO, &[])])), [Change::Cleared(TWO, Memory)]);
        assert!(state.anywhere().contains(Memory));
        assert_eq!(state.replace(&say([(ONE, &[]), (TWO, &[])])), [Change::Cleared(ONE, Memory), Change::Over(Memory)]);
        assert!(state.anywhere().is_empty());
    }

    #[test]
    fn resources_are_apart() {
        let mut state = State::default();
        state.replace(&say([(ONE, &[Disk]), (TWO, &[Memory, Disk])]));
        assert_eq!(state.list(), [(ONE, Disk), (TWO, Memory), (TWO, Disk)]);
        let changes = state.replace(&say([(ONE, &[Disk]), (TWO, &[Disk])]));
        assert_eq!(changes, [Change::Cleared(TWO, Memory), Change::Over(Memory)]);
        assert_eq!(state.anywhere(), [Disk].into_iter().collect());
    }

    #[test]
    fn a_node_that_is_gone_takes_its_alarms_along_and_brings_them_when_it_is_back() {
        let mut state = State::default();
        state.replace(&say([(ONE, &[]), (TWO, &[Disk])]));
        assert_eq!(state.replace(&say([(ONE, &[])])), [Change::Gone(TWO, Disk), Change::Over(Disk)]);
        assert!(state.anywhere().is_empty());
        assert_eq!(state.replace(&say([(ONE, &[]), (TWO, &[Disk])])), [Change::Set(TWO, Disk)]);
        assert_eq!(state.replace(&say([(ONE, &[]), (TWO, &[Disk])])), [], "the same again is no news");
    }

    #[test]
    fn a_node_that_joins_knows_everything_at_once() {
        let mut state = State::default();
        let changes = state.replace(&say([(ONE, &[Memory]), (TWO, &[Disk])]));
        assert_eq!(changes, [Change::Set(ONE, Memory), Change::Set(TWO, Disk)]);
        assert_eq!(state.of(ONE), [Memory].into_iter().collect());
    }
}
