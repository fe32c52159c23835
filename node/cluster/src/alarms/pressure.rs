//! Decides which alarms hold back which work, apart from the publishes of connections.

use super::{Alarms, Resource};

/// Work that takes memory or disk space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Adds messages to queues on any node. It waits for every alarm, as a publisher does.
    Publish,
    /// Sends messages that this node holds already. That frees its memory, so its own memory alarm does not count.
    Backlog,
    /// Takes disk space, and no memory for long.
    Disk,
    /// Adds to the metadata, which every node keeps in memory.
    Metadata,
    /// Writes a copy of a queue on this node, whatever the other nodes lack.
    LocalCopy,
}

impl Alarms {
    /// The resource whose alarm holds back `work`, if any does. A lack of disk space is named first.
    pub fn pressure(&self, work: Work) -> Option<Resource> {
        let anywhere = self.now();
        let holds_back = |resource: &Resource| match (work, *resource) {
            _ if !anywhere.contains(*resource) => false,
            (Work::Disk, Resource::Memory) | (Work::Metadata, Resource::Disk) => false,
            (Work::Backlog, Resource::Memory) => {
                self.all().into_iter().any(|(node, lacks)| node != self.me && lacks == Resource::Memory)
            }
            (Work::LocalCopy, resource) => self.own().contains(resource),
            (Work::Publish | Work::Backlog | Work::Disk | Work::Metadata, _) => true,
        };
        [Resource::Disk, Resource::Memory].into_iter().find(holds_back)
    }
}
