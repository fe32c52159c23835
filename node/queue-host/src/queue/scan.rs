//! Reads all messages that a queue has at one moment, and consumes none.
//!
//! Opening a [`Scan`] lists the messages, at a few bytes each, and keeps their content on disk until the scan is
//! dropped. The queue goes on meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use warren_proto::ids::{GroupId, Reference};
use warren_queues::{Inventory, Listed};
use warren_raft::machine::EntryReader;
use warren_raft::runtime::Host;

use super::hosts::QueueHosts;
use super::machine::GroupMachine;
use super::pins::PinnedRanges;
use crate::queue_rpc::protocol::{Body, BodySource, Delivery, load_bodies};

/// The most log entries that are read at a time. This bounds the memory for message headers, whose size is unknown
/// until they are read.
const ENTRIES: usize = 8;
/// The bytes that are counted for each message beside its content, so that a read of empty messages is bounded too.
const OVERHEAD: usize = 128;

/// The queue was deleted or moved, or its data is corrupt.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("a message of the queue can no longer be read on this node")]
pub struct Unreadable;

pub(super) enum Content {
    Log { pinned: Option<Arc<PinnedRanges>>, host: Host<GroupMachine> },
    Store { _hold: warren_classic_store::ReadHold, queue: Arc<dyn BodySource> },
}

/// The messages that a queue had when the scan was opened. Dropping a scan may block.
pub struct Scan {
    group: GroupId,
    inventory: Inventory,
    content: Content,
    entries: Arc<dyn EntryReader>,
}

/// The results that one queue owes to another.
pub struct ResultScan {
    /// `None` for results that are about to be routed again, because all their targets were deleted.
    pub target: Option<GroupId>,
    /// The results, in the order of their commits.
    pub scan: Scan,
}

impl QueueHosts {
    /// A scan that has every message that was confirmed before the call. `None` for a stream, and for a queue that does
    /// not run here or has no leader.
    #[warren_env::boxed]
    pub async fn scan(&self, group: GroupId) -> Option<Scan> {
        let classic = Arc::clone(&self.classic);
        let (inventory, content) = match warren_env::blocking::spawn(move || classic.scan(group)).await.ok()? {
            Some(opened) => opened,
            None => {
                self.quorum.read_index(group).await.ok()?;
                let open = |machine: &GroupMachine| match machine {
                    GroupMachine::Quorum(machine) => machine.has_custody().then(|| machine.scan()),
                    GroupMachine::Stream(_) => None,
                };
                let (inventory, pinned) = self.quorum.inspect(&[group], open).await.pop()?.1?;
                (inventory, Content::Log { pinned: Some(pinned), host: self.quorum.clone() })
            }
        };
        Some(Scan { group, inventory, content, entries: self.entry_reader() })
    }

    /// Scans of the results of a queue's atomic commits, one for each target that has yet to take some. `None` as for
    /// [`scan`](Self::scan).
    #[warren_env::boxed]
    pub async fn scan_results(&self, group: GroupId) -> Option<Vec<ResultScan>> {
        self.quorum.read_index(group).await.ok()?;
        let open = |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(machine) => Some(machine.scan_results()),
            GroupMachine::Stream(_) => None,
        };
        let (lists, pinned) = self.quorum.inspect(&[group], open).await.pop()?.1?;

        let scans = lists.into_iter().map(|(target, inventory)| {
            let content = Content::Log { pinned: Some(Arc::clone(&pinned)), host: self.quorum.clone() };
            ResultScan { target, scan: Scan { group, inventory, content, entries: self.entry_reader() } }
        });
        Some(scans.collect())
    }

    /// An [id](Listed::id) above those of all confirmed messages, and not above that of any later publish. The flag is
    /// true if the id is a reference into a Raft log, rather than a position in the classic store.
    #[warren_env::boxed]
    pub async fn upcoming_id(&self, group: GroupId) -> Option<(u64, bool)> {
        match self.classic.upcoming_position(group) {
            Some(position) => Some((position, false)),
            None => {
                self.quorum.read_index(group).await.ok()?;
                let (_, applied) = self.quorum.inspect(&[group], GroupMachine::applied_index).await.pop()?;
                Some((Reference::new(applied + 1, 0).0, true))
            }
        }
    }
}

impl Scan {
    /// The messages that have not been read.
    pub fn inventory(&self) -> &Inventory {
        &self.inventory
    }

    /// Leaves out the messages with a lower id.
    pub fn skip_below(&mut self, id: u64) {
        let all = std::mem::take(&mut self.inventory);
        self.inventory.extend(all.filter(|message| message.id >= id));
    }

    /// The next messages with their containers, until they exceed `max_bytes`; none at the end. Blocks.
    pub fn read(&mut self, max_bytes: usize) -> Result<Vec<(Listed, Bytes)>, Unreadable> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        while bytes < max_bytes && self.inventory.len() > 0 {
            let (listed, mut bodies) = self.take(max_bytes - bytes);
            load_bodies(self.group, &mut bodies, &self.entries);
            for (listed, Delivery { body, .. }) in listed.into_iter().zip(bodies) {
                let Body::Here(container) = body else { return Err(Unreadable) };
                bytes += container.len() + OVERHEAD;
                messages.push((listed, container));
            }
        }

        match &self.content {
            // Fail if the Raft member that protected the scan's log entries from compaction is gone. A new member may
            // have other messages under the same references.
            Content::Log { pinned: Some(pinned), .. } if Arc::weak_count(pinned) == 0 => Err(Unreadable),
            Content::Log { .. } | Content::Store { .. } => Ok(messages),
        }
    }

    /// The messages of one read from storage.
    fn take(&mut self, max_bytes: usize) -> (Vec<Listed>, Vec<Delivery>) {
        let mut taken = (Vec::new(), Vec::new());
        let mut bytes = 0;
        let mut entries = 0;
        let mut last = None;
        while bytes < max_bytes
            && entries < ENTRIES
            && let Some(mut listed) = self.inventory.next()
        {
            let body = match &self.content {
                Content::Store { queue, .. } => Body::InStore(Arc::clone(queue), listed.id),
                Content::Log { .. } => Body::InLog(Reference(listed.id), listed.annotations.take()),
            };
            let index = body.in_log().map(Reference::index);
            entries += usize::from(std::mem::replace(&mut last, index) != index);
            bytes += listed.size as usize + OVERHEAD;
            taken.0.push(listed);
            taken.1.push(Delivery { msg_id: 0, acquired_count: 0, delivery_count: 0, body });
        }
        taken
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        // A snapshot kept entries for this scan, but the queue counts them as freed. Without a forced snapshot they
        // could stay on disk.
        if let Content::Log { pinned, host } = &mut self.content
            && pinned.take().is_some_and(|pinned| pinned.is_in_snapshot())
        {
            let _ = host.force_snapshot(self.group);
        }
    }
}
