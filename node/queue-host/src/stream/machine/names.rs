//! Warns of the names of stored offsets and of publishers that a stream forgets, or has no room for.

use warren_raft::machine::GroupCx;

use super::StreamMachine;

/// The shortest interval between two warnings of one kind. Clients that always choose new names would otherwise cause a
/// line for each.
const WARNING_INTERVAL_MS: u64 = 60_000;

/// What a leader has counted in its term.
#[derive(Default)]
pub(super) struct NameWarnings {
    forgotten: Counter,
    without_room: Counter,
}

#[derive(Default)]
struct Counter {
    total: u64,
    next_warning_ms: u64,
}

impl Counter {
    /// Counts a name, and returns the total if a warning is due.
    fn count(&mut self, now_ms: u64) -> Option<u64> {
        self.total += 1;
        if now_ms < self.next_warning_ms {
            return None;
        }
        self.next_warning_ms = now_ms + WARNING_INTERVAL_MS;
        Some(self.total)
    }
}

impl StreamMachine {
    /// `kind` says what was kept for the name.
    pub(super) fn report_forgotten(&mut self, kind: &str, name: &str, cx: &GroupCx<'_>) {
        let Some(total) = self.leader.names.forgotten.count(cx.now_ms) else { return };
        let Some(queue) = self.streams.metadata.queue_of_group(cx.group) else { return };
        tracing::warn!(
            stream = &*queue.name,
            vhost = &*queue.vhost,
            kind,
            name,
            total,
            "stream has too many names; forgot the oldest"
        );
    }

    /// `kind` says what was to be kept for the name.
    pub(super) fn report_no_room(&mut self, kind: &str, name: &str, cx: &GroupCx<'_>) {
        let Some(total) = self.leader.names.without_room.count(cx.now_ms) else { return };
        let Some(queue) = self.streams.metadata.queue_of_group(cx.group) else { return };
        tracing::warn!(
            stream = &*queue.name,
            vhost = &*queue.vhost,
            kind,
            name,
            total,
            "stream has no room for a new name"
        );
    }
}
