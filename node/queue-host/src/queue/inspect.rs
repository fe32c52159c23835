//! Reads this node's queues without sending them a request, so that no group wakes and no expiry is renewed.

use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_queues::ConsumerKey;
use warren_raft::machine::Role;

use super::hosts::QueueHosts;
use super::machine::GroupMachine;
use crate::queue_rpc::protocol::{Body, Delivery, QueueStats, load, load_bodies};

/// Bytes of messages that one peek reads, unless its first message alone has more.
pub(crate) const PEEK_BYTES: usize = 16 << 20;

impl QueueHosts {
    /// The stats of the queues that this node leads: all, or those among `only`.
    #[warren_env::boxed]
    pub async fn local_stats(&self, only: Option<&[GroupId]>) -> Vec<(GroupId, QueueStats)> {
        let mut groups = only.map_or_else(|| self.quorum.groups(), <[_]>::to_vec);
        groups.retain(|group| self.quorum.role(*group) == Some(Role::Leader));
        let stats = self.quorum.inspect(&groups, |machine| machine.has_custody().then(|| machine.stats())).await;
        let mut stats: Vec<_> = stats.into_iter().filter_map(|(group, stats)| Some((group, stats?))).collect();
        self.date_deliveries(&mut stats);
        stats.extend(self.classic.stats(only));
        stats.extend(super::mailboxes::local_stats(&self.queue_transport, only));
        stats
    }

    /// Bytes that delayed messages and message groups take in this node's replicas.
    pub async fn delay_and_group_memory(&self) -> u64 {
        let read = |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(machine) => machine.state().delay_and_group_memory_bytes(),
            GroupMachine::Stream(_) => 0,
        };
        self.quorum.inspect(&self.quorum.groups(), read).await.into_iter().map(|(_, bytes)| bytes).sum()
    }

    /// The oldest unacknowledged message of each consumer that has one, for at most `count` consumers.
    pub async fn peek_held(&self, group: GroupId, count: usize) -> Vec<(ConsumerKey, Delivery)> {
        let read = move |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(machine) => machine.peek_held(count),
            GroupMachine::Stream(_) => Vec::new(),
        };
        let held = match self.classic.peek_held(group, count) {
            Some(held) => held,
            None => self.quorum.inspect(&[group], read).await.pop().map(|(_, held)| held).unwrap_or_default(),
        };

        let entries = self.entry_reader();
        let load = move || {
            let (consumers, mut messages): (Vec<ConsumerKey>, Vec<Delivery>) = held.into_iter().unzip();
            load_bodies(group, &mut messages, &entries);
            consumers.into_iter().zip(messages).collect::<Vec<_>>()
        };
        warren_env::blocking::spawn(load).await.unwrap_or_default()
    }

    /// The sizes of up to `count` of a queue's largest message groups, each with a message that has the group's name.
    pub async fn largest_groups(&self, group: GroupId, count: usize) -> Vec<(u64, Body)> {
        let list = move |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(machine) => machine.largest_groups(count),
            GroupMachine::Stream(_) => Vec::new(),
        };
        let Some((_, mut largest)) = self.quorum.inspect(&[group], list).await.pop() else { return Vec::new() };

        let entries = self.entry_reader();
        let read = move || {
            load(group, &mut Vec::from_iter(largest.iter_mut().map(|(_, sample)| sample)), &entries);
            largest
        };
        warren_env::blocking::spawn(read).await.unwrap_or_default()
    }

    /// Up to `count` ready messages from `offset` on. `None` if the queue does not run here.
    pub async fn peek(&self, queue: &QueueTarget, offset: usize, count: usize) -> Option<Vec<Delivery>> {
        let group = queue.group;
        let entries = self.entry_reader();
        let mut messages = match queue.kind {
            QueueKind::MqttQos0 => Vec::new(),

            QueueKind::Stream => return crate::stream::machine::peek(&self.streams, queue, offset, count).await,
            QueueKind::Classic | QueueKind::Quorum => match self.classic.peek(group, offset, count) {
                Some(messages) => messages,
                None => self.quorum.inspect(&[group], move |machine| machine.peek(offset, count)).await.pop()?.1,
            },
        };
        let load = move || {
            load_bodies(group, &mut messages, &entries);
            messages
        };
        warren_env::blocking::spawn(load).await.ok()
    }
}
