//! A classic queue's side of a [`Cursor`](crate::queue::cursor::Cursor).

use std::ops::Range;
use std::sync::{Arc, Weak};

use warren_proto::ids::GroupId;
use warren_queues::Selection;

use super::ClassicHost;
use super::queue::{ClassicQueue, Phase};
use crate::queue_rpc::protocol::{Body, Delivery};

/// A handle to one running instance of a queue. Message positions are unique only within an instance, so the methods
/// return `None` once it has stopped.
pub(in crate::queue) struct ClassicSource(Weak<ClassicQueue>);

impl ClassicSource {
    /// Opens the queue if it runs on this node. Also returns the number of waiting messages and the position at which
    /// they end.
    pub fn open(host: &ClassicHost, group: GroupId) -> Option<(Self, (u64, u64))> {
        let queue = host.get(group)?;
        let machine = &mut queue.state.lock().machine;
        // Delete an empty selection for its side effect: it arranges the requeued messages for paging.
        machine.delete(&Selection::default());
        let extent = machine.extent();
        Some((ClassicSource(Arc::downgrade(&queue)), extent))
    }

    /// Up to `limit` messages within `positions`, with their sizes. Their bodies are not read yet.
    pub fn page(&self, positions: Range<u64>, limit: usize) -> Option<Vec<(Delivery, u32)>> {
        let queue = self.0.upgrade()?;
        let state = Some(queue.state.lock()).filter(|state| state.phase == Phase::Running)?;
        let page = state.machine.page(positions, limit).into_iter().map(|entry| {
            let body = Body::InStore(queue.clone(), entry.position);
            (Delivery { msg_id: entry.position, acquired_count: 0, delivery_count: 0, body }, entry.size())
        });
        Some(page.collect())
    }

    /// Deletes the selected messages, and returns how many of them were ready. For a durable queue, waits until the
    /// removal is on disk.
    #[warren_env::boxed]
    pub async fn delete(&self, selection: &Selection) -> Option<u64> {
        let queue = self.0.upgrade()?;
        let mut count = None;
        queue.update(|state, _| count = (state.phase == Phase::Running).then(|| state.machine.delete(selection)));
        if count? > 0 && queue.is_durable() {
            let (done, written) = tokio::sync::oneshot::channel();
            queue.cx.store.after_removals(move || _ = done.send(()));
            written.await.ok()?;
        }
        count
    }
}
