//! Bounds the entries that wait for the disk, in mailboxes or in the writer's queue. A leader does not wait for a
//! follower that is slower than the majority, so that follower has to limit its own intake.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_env::time::Instant;
use warren_proto::batch::shared_bodies;
use warren_proto::peer::{RaftBatch, RaftMessageKind};

use super::outgoing::entry_bytes;
use crate::meter::Meter;

/// The longest that intake pauses. Until the metadata has a lane of its own, its appends wait too.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// An entry below this size is always copied out of the buffer that it arrived in.
const SMALL_ENTRY: usize = 64 << 10;

pub(super) struct WriteBacklog {
    pub meter: Meter,
    full_since: Mutex<Option<Instant>>,
}

impl WriteBacklog {
    pub fn new(limit: usize) -> Self {
        WriteBacklog { meter: Meter::new(limit), full_since: Mutex::default() }
    }

    fn full_for(&self, now: Instant) -> Option<Duration> {
        let mut since = self.full_since.lock();
        *since = self.meter.is_spent().then(|| since.unwrap_or(now));
        since.map(|since| now.saturating_duration_since(since))
    }

    /// Whether appends should stay in the network for now.
    pub fn should_pause(&self, now: Instant) -> bool {
        self.full_for(now).is_some_and(|time| time < MAX_PAUSE)
    }

    /// Drops appends if pausing has not helped; Raft sends them again. Returns whether the batch is still whole.
    pub fn shed(&self, batch: &mut RaftBatch, now: Instant) -> bool {
        let before = batch.messages.len();
        if self.meter.used() / 2 >= self.meter.limit() && !self.should_pause(now) {
            batch.messages.retain(|m| m.kind() != RaftMessageKind::RaftAppend || m.entries.is_empty());
        }
        batch.messages.len() == before
    }
}

/// Copies entries that are a minor part of their receive buffer. Caches count an entry's length, while a slice keeps
/// the whole buffer alive. The transport has already rebuilt each entry with shared bodies in a buffer of its own.
pub(super) fn detach_entries(batch: &mut RaftBatch) {
    let minor = SMALL_ENTRY.max(batch.messages.iter().map(entry_bytes).sum::<usize>() / 4);
    let is_minor_slice = |data: &Bytes| data.len() < minor && shared_bodies(data).is_empty();
    for entry in batch.messages.iter_mut().flat_map(|m| &mut m.entries).filter(|entry| is_minor_slice(&entry.data)) {
        entry.data = Bytes::copy_from_slice(&entry.data);
    }
}

#[cfg(test)]
mod tests {
    use warren_proto::peer::{RaftEntry, RaftMessage};

    use super::*;

    fn append_and_heartbeat(data: Bytes) -> RaftBatch {
        let message = |kind: RaftMessageKind, entries| RaftMessage { kind: kind.into(), entries, ..Default::default() };
        let append = message(RaftMessageKind::RaftAppend, vec![RaftEntry { data, ..Default::default() }]);
        RaftBatch { messages: vec![append, message(RaftMessageKind::RaftHeartbeat, Vec::new())] }
    }

    #[test]
    fn a_full_backlog_pauses_intake_and_then_drops_only_appends() {
        let backlog = WriteBacklog::new(10);
        let now = Instant::now();
        let mut batch = append_and_heartbeat(Bytes::new());
        let charge = backlog.meter.charge(20);
        assert!(backlog.should_pause(now) && backlog.shed(&mut batch, now));
        assert!(!backlog.should_pause(now + MAX_PAUSE) && !backlog.shed(&mut batch, now + MAX_PAUSE));
        assert_eq!(batch.messages[0].kind(), RaftMessageKind::RaftHeartbeat);
        drop(charge);
        assert!(backlog.shed(&mut append_and_heartbeat(Bytes::new()), now + MAX_PAUSE));
    }

    #[test]
    fn a_small_entry_does_not_keep_its_receive_buffer() {
        let buffer = Bytes::from(vec![0; 1 << 20]);
        let mut batch = append_and_heartbeat(buffer.slice(..10));
        detach_entries(&mut batch);
        assert!(buffer.is_unique());
    }
}
