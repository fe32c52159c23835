//! Where a queue lives. It follows from the queue's type, members and conversion, and is not stored.

use warren_proto::ids::NodeId;

use super::{Queue, QueueKind};

/// Where a queue lives. That of a classic queue can change while the queue is in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Location {
    /// In the local store or the memory of this node alone.
    Local(NodeId),
    /// In a Raft group, whose [members](Queue::members) elect a leader and can be changed.
    Group,
    /// Its messages are being copied between this node's local store and a group whose only member is there too. Only
    /// that node knows which of the two serves.
    Converting(NodeId),
}

impl Location {
    /// Whether a Raft group serves the queue.
    pub fn is_group(self) -> bool {
        self == Location::Group
    }

    /// Whether the queue has no Raft group, not even one that a conversion is filling or emptying.
    pub fn is_local(self) -> bool {
        matches!(self, Location::Local(_))
    }

    /// The node that has the only copy, unless a group serves the queue.
    pub fn sole_node(self) -> Option<NodeId> {
        match self {
            Location::Local(node) | Location::Converting(node) => Some(node),
            Location::Group => None,
        }
    }
}

impl Queue {
    /// Where it lives.
    pub fn location(&self) -> Location {
        match self.kind {
            QueueKind::Quorum | QueueKind::Stream => Location::Group,
            QueueKind::MqttQos0 => Location::Local(self.home),
            QueueKind::Classic if self.members.is_empty() => Location::Local(self.home),
            QueueKind::Classic if self.conversion().handover.is_some() => Location::Converting(self.home),
            QueueKind::Classic => Location::Group,
        }
    }

    /// The nodes that have its messages.
    pub fn nodes(&self) -> Vec<NodeId> {
        let members = || self.members.iter().map(|member| member.node).collect();
        self.location().sole_node().map_or_else(members, |node| vec![node])
    }

    /// Whether `node` is one of its [nodes](Self::nodes).
    pub fn is_on(&self, node: NodeId) -> bool {
        let is_member = || self.members.iter().any(|member| member.node == node);
        self.location().sole_node().map_or_else(is_member, |sole| sole == node)
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::ids::{Incarnation, MemberUid};

    use super::*;
    use crate::records::{Conversion, Handover, Member};

    #[test]
    fn a_classic_queue_is_on_its_home_alone_until_its_handover_ends() {
        let [home, other] = [NodeId(1), NodeId(2)];
        let member =
            |node: NodeId| Member { uid: MemberUid(node.0), node, node_incarnation: Incarnation(1), joined: true };
        let local = Queue { kind: QueueKind::Classic, home, ..Queue::default() };
        let converting = Queue { members: vec![member(home)], ..local.clone() }
            .with_conversion(Conversion { handover: Some(Handover::ToLog), ..Conversion::default() });
        let group = Queue { members: vec![member(home), member(other)], ..local.clone() };

        let seen = [&local, &converting, &group].map(|queue| (queue.location(), queue.nodes(), queue.is_on(other)));
        let expected = [
            (Location::Local(home), vec![home], false),
            (Location::Converting(home), vec![home], false),
            (Location::Group, vec![home, other], true),
        ];
        assert_eq!(seen, expected);
    }
}
