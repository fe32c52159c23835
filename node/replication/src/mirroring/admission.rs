//! Admits the copies that conversions and new members make, so that they set off no alarm.
//!
//! Each node that gets a copy must have [room](super::room) for it, beside the copies that are under way anywhere in the
//! cluster. Other nodes need none. A queue that does not fit stays as it is, with all its replicas, and its record says
//! what it waits for. It holds no turn meanwhile, and each scan considers it again.

use warren_cluster::metadata::WriteError;
use warren_metastore::records::{Conversion, Handover, Queue, Shortage};
use warren_proto::ids::{GroupId, NodeId};

use super::Mirroring;
use super::bodies::Held;
use super::memory::Extent;
use super::room::{Claim, Room, Rooms, check};
use crate::placement::planner::{Group, Node, State};

/// A log may take this many times its live bytes until it is compacted.
const LOG_FACTOR: u64 = 2;
/// An allowance for the headers and the framing of a message, which a queue's count of bytes leaves out.
const MESSAGE_OVERHEAD: u64 = 256;
/// The memory of an empty replica, rounded up.
const REPLICA_MEMORY: u64 = 32 << 10;

/// Whether copies may begin.
pub(super) enum Admission<'a> {
    Granted(Claim<'a>),
    /// The room is gone since the last survey, perhaps to a claim that was made at the same moment.
    Contended,
    Refused,
}

/// The size of one copy of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Size {
    messages: u64,
    bytes: u64,
    memory: u64,
}

impl Size {
    /// The room for a copy on a node that has the `held` part of the bodies already.
    fn need(self, side: Handover, held: Held) -> Room {
        let bytes = held.rest_of(self.bytes) + self.messages * MESSAGE_OVERHEAD;
        Room { disk: if side == Handover::ToLog { LOG_FACTOR * bytes } else { bytes }, memory: self.memory }
    }
}

/// The copies that a queue is to get.
struct Copies {
    /// This node, if it copies the queue between its classic store and its log.
    local: Option<NodeId>,
    group: Group,
    nodes: Vec<Node>,
    /// The members that the queue lacks.
    missing: usize,
}

impl Copies {
    /// Chooses the nodes, and returns what each of them needs.
    fn place(&self, free: &Rooms, need_on: impl Fn(NodeId) -> Room) -> Result<Rooms, Shortage> {
        let fits = |node: NodeId| check(free, node, need_on(node));
        self.local.map_or(Ok(()), fits)?;

        // Nodes that are down or drained count as wanted, because they will return.
        let is_eligible = |node: &&Node| {
            node.state != State::Leaving
                && !self.group.members.contains(&node.id)
                && !self.group.barred.contains(&node.id)
        };
        let wanted = self.missing.min(self.nodes.iter().filter(is_eligible).count());
        let mut roomy = Vec::from_iter(self.nodes.iter().filter(|node| fits(node.id).is_ok()).cloned());
        let chosen = self.group.clone().grow_to(self.group.members.len() + wanted, &mut roomy);

        // A queue with one copy gets two more or none, since it would depend on a single new member.
        let least = wanted.min(if self.group.members.len() == 1 { 2 } else { 1 });
        if chosen.len() < least {
            let lacking = self.group.candidates(&self.nodes).find_map(|node| fits(node.id).err());
            return Err(lacking.unwrap_or(Shortage::Nodes));
        }
        Ok(self.local.into_iter().chain(chosen).map(|node| (node, need_on(node))).collect())
    }
}

impl Mirroring {
    /// Claims room for a queue's copy in the log or the classic store, as `side` says, and for `missing` new members.
    /// If a node lacks that room, the shortage is written into the queue's record.
    pub(super) async fn admit(&self, queue: &Queue, side: Handover, missing: usize) -> Admission<'_> {
        let Some(size) = self.size_of(queue, side).await else { return Admission::Refused };
        let free = self.room_for(queue.group).await;
        let copies = Copies {
            local: (side == Handover::ToStore || !queue.location().is_group()).then_some(self.me),
            group: self.placer.model_group(queue),
            nodes: self.placer.nodes_for_one_queue(),
            missing: if side == Handover::ToLog { missing } else { 0 },
        };

        // Finding out which bodies the nodes have takes reads and calls, so it is done only if it could matter.
        let mut placed = copies.place(&free, |_| size.need(side, Held::default()));
        if matches!(placed, Err(Shortage::Disk(_))) {
            let held = self.held_bodies(queue, side, size).await;
            placed = copies.place(&free, |node| size.need(side, held.get(&node).copied().unwrap_or_default()));
        }

        let shortage = placed.as_ref().err().copied();
        let admission = match placed {
            Ok(needs) if needs.is_empty() => Admission::Refused,
            Ok(needs) => match self.claim(queue.group, side, needs).await {
                Some(claim) => Admission::Granted(claim),
                None => return Admission::Contended,
            },
            Err(_) => Admission::Refused,
        };

        // A write that fails is repeated after the next scan.
        if shortage != queue.conversion().waits_for
            && self.record_shortage(queue.group, shortage).await.is_ok()
            && let Some(shortage) = shortage
        {
            let Room { disk, memory } = size.need(side, Held::default());
            let waits_for = self.describe_shortage(shortage);
            tracing::warn!(queue = %queue.name, vhost = %queue.vhost, waits_for, disk, memory, "conversion is not admitted yet");
        }
        admission
    }

    /// Writes into a queue's record what it waits for, so that every node can show it.
    pub(super) async fn record_shortage(&self, group: GroupId, waits_for: Option<Shortage>) -> Result<(), WriteError> {
        let Some(stored) = self.metadata.queue_of_group(group) else { return Ok(()) };
        let queue = stored.with_conversion(Conversion { waits_for, ..stored.conversion() });
        self.metadata.write(queue.update(stored.mod_revision)).await.map(drop)
    }

    /// Names what a queue waits for, such as "disk space on w3@host3".
    pub fn describe_shortage(&self, shortage: Shortage) -> String {
        match shortage {
            Shortage::Disk(node) => format!("disk space on {}", self.queue_transport.name_of(node)),
            Shortage::Memory(node) => format!("memory on {}", self.queue_transport.name_of(node)),
            Shortage::Nodes => "more nodes in service".to_owned(),
        }
    }

    /// `None` if the queue does not run here.
    async fn size_of(&self, queue: &Queue, side: Handover) -> Option<Size> {
        let group = queue.group;
        let (extent, messages, bytes) = if queue.location().is_group() {
            let extent =
                Extent::of_source(Handover::ToStore, group, &self.classic, self.own_member(queue)).await.ok()?;
            // The log also keeps the queue's dead letters.
            let (_, (kept, _)) = self.queues.inspect(&[group], |machine| machine.log_usage()).await.pop()?;
            (extent, extent.messages, extent.bytes.max(kept))
        } else {
            let extent = Extent::of_source(Handover::ToLog, group, &self.classic, None).await.ok()?;
            let (_, stats) = self.classic.stats(Some(&[group])).pop()?;
            (extent, extent.messages + stats.dead, extent.bytes + stats.dead_bytes)
        };
        Some(Size { messages, bytes, memory: REPLICA_MEMORY + extent.memory(side) as u64 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEED: Room = Room { disk: 100, memory: 1 };

    /// Places a queue whose `members` are on the first nodes. Each node is a letter: `r` has room, `f` is full, and `d`
    /// is down.
    fn place(nodes: &str, members: u64, is_local: bool, missing: usize) -> Result<Vec<u64>, Shortage> {
        let nodes = || (1..).map(NodeId).zip(nodes.chars());
        let node = |(id, letter)| {
            let state = if letter == 'd' { State::Down } else { State::Serving };
            Node { id, state, room: u64::MAX, lacking_bytes: 0, load: 0, has_slow_disk: false }
        };
        let room = |(id, letter)| (id, Room { disk: if letter == 'r' { 1000 } else { 10 }, memory: 1000 });

        let group = Group { members: (1..=members).map(NodeId).collect(), ..Group::default() };
        let copies =
            Copies { local: is_local.then_some(NodeId(1)), group, nodes: nodes().map(node).collect(), missing };
        let needs = copies.place(&nodes().filter(|(_, letter)| *letter != 'd').map(room).collect(), |_| NEED)?;
        Ok(needs.keys().map(|node| node.0).collect())
    }

    #[test]
    fn only_the_nodes_that_get_a_copy_need_room() {
        assert_eq!(place("rfrdr", 1, true, 2), Ok(vec![1, 3, 5]));
        assert_eq!(place("frr", 1, false, 2), Ok(vec![2, 3]));
        assert_eq!(place("rff", 3, true, 0), Ok(vec![1]));
        assert_eq!(place("frr", 3, true, 0), Err(Shortage::Disk(NodeId(1))));
    }

    #[test]
    fn one_copy_gets_a_single_new_member_only_if_no_more_are_wanted() {
        assert_eq!(place("rrf", 1, true, usize::MAX), Err(Shortage::Disk(NodeId(3))));
        assert_eq!(place("rrd", 1, true, 2), Err(Shortage::Nodes));
        assert_eq!(place("rrf", 1, true, 1), Ok(vec![1, 2]));
        assert_eq!(place("rr", 1, true, usize::MAX), Ok(vec![1, 2]));
        assert_eq!(place("r", 1, true, usize::MAX), Ok(vec![1]));
    }

    #[test]
    fn a_replicated_queue_gets_the_members_that_fit() {
        assert_eq!(place("rrrfr", 3, false, usize::MAX), Ok(vec![5]));
        assert_eq!(place("rrrf", 3, false, usize::MAX), Err(Shortage::Disk(NodeId(4))));
    }
}
