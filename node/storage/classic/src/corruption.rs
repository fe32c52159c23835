//! Accounts for the messages that recovery finds missing.

use std::collections::BTreeMap;

use warren_proto::ids::GroupId;

use crate::checkpoint::{Checkpoint, MessageCounts};
use crate::directory::{Directory, Part, SegmentId};
use crate::error::Result;
use crate::record::Summary;
use crate::removals;

/// How the recovered queues differ from what the last process had.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Corruption {
    /// By queue, the durable messages that are gone. Unless `exact`, some of them may have been consumed.
    pub lost: BTreeMap<GroupId, u64>,
    /// By queue, the messages that are back because the record of their removal is gone.
    pub returned: BTreeMap<GroupId, u64>,
    /// Something is gone, and nothing tells which queues had messages in it.
    pub unattributed: bool,
    /// Whether the numbers come from the message counts that an orderly stop saved.
    pub exact: bool,
}

impl Corruption {
    /// Notes a segment whose records are gone. Its checkpoint, if one is left, tells which queues lost messages.
    pub(crate) fn missing(&mut self, directory: &Directory, segment: SegmentId) -> Result<()> {
        let path = directory.path(segment, Part::Records);
        tracing::error!(path = %path.display(), "classic queue segment is missing");
        match Checkpoint::load(&directory.path(segment, Part::Checkpoint)) {
            Some(checkpoint) => self.count_beyond(directory, segment, &checkpoint, 0)?,
            None => self.unattributed = true,
        }
        Ok(())
    }

    /// Notes a segment that has only `bytes` of what its checkpoint describes.
    pub(crate) fn shortened(
        &mut self,
        directory: &Directory,
        segment: SegmentId,
        checkpoint: &Checkpoint,
        bytes: u64,
    ) -> Result<()> {
        let path = directory.path(segment, Part::Records);
        tracing::error!(path = %path.display(), bytes, expected = checkpoint.bytes, "classic queue segment is too short");
        self.count_beyond(directory, segment, checkpoint, bytes)
    }

    fn count_beyond(&mut self, directory: &Directory, segment: SegmentId, old: &Checkpoint, bytes: u64) -> Result<()> {
        let left = removals::load(directory, segment)?;
        for (at, summary) in old.records(segment).filter(|(at, _)| u64::from(at.offset) + u64::from(at.len) > bytes) {
            if let Summary::Block { header, .. } = summary
                && header.durable
            {
                let live = header.present & left.get(&at.offset).unwrap_or(&u64::MAX);
                self.lose(header.queue, live.count_ones().into());
            }
        }
        Ok(())
    }

    pub(crate) fn lose(&mut self, queue: GroupId, messages: u64) {
        if messages > 0 {
            *self.lost.entry(queue).or_default() += messages;
        }
    }

    /// The difference between the counts of an orderly stop and those of the start.
    pub(crate) fn between(stopped: &MessageCounts, found: &MessageCounts) -> Self {
        let surplus = |of: &MessageCounts, over: &MessageCounts| -> BTreeMap<GroupId, u64> {
            let more =
                |(queue, count): (&u64, &u64)| (GroupId(*queue), count.saturating_sub(*over.get(queue).unwrap_or(&0)));
            of.iter().map(more).filter(|(_, count)| *count > 0).collect()
        };
        Corruption {
            lost: surplus(stopped, found),
            returned: surplus(found, stopped),
            unattributed: false,
            exact: true,
        }
    }
}
