//! Switches deduplication on and off. Keys are not stored, so they are read from the messages that the queue has.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_metastore::records::Queue;
use warren_proto::message::directives::Directives;
use warren_proto::table::FieldTable;
use warren_queues::quorum::Handling;

use super::queue::{ClassicQueue, Phase, State};
use crate::queue_rpc::protocol::BatchRoom;

/// The most messages and bytes that are read for their keys before the queue is locked again.
const PAGE_MESSAGES: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;
/// How long a starting queue refuses requests while it loads its deduplication keys. After that it accepts publishes,
/// and misses duplicates of the messages that it has not read yet.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The key of a message. As with RabbitMQ's plugin, its header `x-cache-ttl` means nothing to a classic queue.
pub(super) fn handling(head: &[u8]) -> Handling {
    let asked = Directives::of(head).unwrap_or_default();
    Handling { key: asked.key(), ..Handling::default() }
}

impl State {
    /// Whether the queue refuses requests because it is still loading its keys. Duplicates are most likely right after
    /// a restart, when publishers resend. A queue that already has sessions never refuses for this reason, because it
    /// could miss the end of a session.
    pub fn awaits_keys(&self) -> bool {
        self.loading_keys_since.is_some_and(|since| since.elapsed() < MAX_WAIT && self.sessions.is_empty())
    }
}

impl ClassicQueue {
    /// Applies what the arguments in `record` and the current policies say.
    pub(super) fn configure_deduplication(self: &Arc<Self>, state: &mut State, record: &Queue) {
        let arguments = FieldTable::decode_bare(&record.arguments).unwrap_or_default();
        let policies =
            warren_policy::merged(&self.cx.metadata.queue_policies(&record.vhost, &record.name, record.kind));
        let rules = warren_policy::classic_deduplication(&arguments, &policies);
        let begins = rules.is_some() && state.machine.deduplication().is_none();
        state.machine.set_deduplication(rules);
        if !begins {
            return;
        }
        if let (1.., end) = state.machine.extent() {
            state.loading_keys_since = Some(Instant::now());
            let queue = Arc::clone(self);
            warren_env::blocking::spawn_on(&self.cx.runtime, move || {
                let mut next = Some(0);
                while let Some(start) = next {
                    next = queue.load_keys(start..end);
                }
                queue.update(|state, _| state.loading_keys_since = None);
            });
        }
    }

    /// Reads the keys of the first ready messages among `positions`, and returns where to go on. Blocks.
    fn load_keys(self: &Arc<Self>, positions: Range<u64>) -> Option<u64> {
        let state = self.state.lock();
        state.machine.deduplication().filter(|_| state.phase < Phase::Deleted)?;
        let page = state.machine.page(positions.clone(), PAGE_MESSAGES);
        drop(state);

        // Skip a message that cannot be read. The error is reported when the message is delivered.
        let mut reader = self.cx.store.reader(self.record.group);
        let mut key_at = |position| handling(&reader.read(position).ok()??).key;
        let mut room = BatchRoom::new(PAGE_BYTES);
        let page = page.iter().take_while(|entry| room.take(entry.size()));
        let keys: Vec<_> = page.map(|entry| (entry.position, key_at(entry.position))).collect();
        let end = keys.last()?.0 + 1;

        // Restore keys only for messages that are still ready. The key of a message that has left meanwhile would never
        // be freed.
        self.update(|state, _| {
            for entry in state.machine.page(positions.start..end, PAGE_MESSAGES) {
                let found = keys.binary_search_by_key(&entry.position, |(position, _)| *position);
                if let Some(key) = found.ok().and_then(|at| keys[at].1) {
                    state.machine.restore_key(entry.position, key);
                }
            }
        });
        Some(end)
    }
}
