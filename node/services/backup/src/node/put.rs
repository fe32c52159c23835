//! Gives a queue each page of a backup once.
//!
//! The queue's leader publishes a page and then counts it in the metadata. Killing the tool does not separate the two
//! steps, but a node crash or a timeout can. The page is then *in doubt*: the next attempt scans the messages that the
//! queue has received since the page began, and skips those. A stream needs no scan, since it recognises a chunk by its
//! offset.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::queue::scan::Scan;
use warren_broker::{Attributes, QueuedMessage};
use warren_management::{Error as NodeError, Result};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{QueueKind, RestoreProgress};
use warren_proto::ids::{GroupId, NodeId};
use warren_queues::stream::{self, Restored};

use super::Node;
use crate::format::page::{Item, PAGE_BYTES, Page};
use crate::protocol::answers::Published;
use crate::protocol::{Operation, Put};
use crate::{Error, QueueName, Request};

/// Serialises the restoring of pages into one queue. It guards the progress that this process wrote last, which is
/// `None` if it is unknown whether the next page was published.
type PutLock = Arc<tokio::sync::Mutex<Option<RestoreProgress>>>;

/// Once there are this many locks, the unused ones are removed.
const MAX_PUT_LOCKS: usize = 1024;

#[derive(Default)]
struct PutLocks(Mutex<HashMap<GroupId, PutLock>>);

impl Node {
    fn put_lock(&self, group: GroupId) -> PutLock {
        let locks = self.broker.service::<PutLocks>();
        let mut locks = locks.0.lock();
        if locks.len() >= MAX_PUT_LOCKS {
            locks.retain(|_, turn| Arc::strong_count(turn) > 1);
        }
        Arc::clone(locks.entry(group).or_default())
    }

    pub(super) async fn await_put(&self, queue: &QueueName) -> Result<()> {
        drop(self.put_lock(self.target(queue).await?.group).lock_owned().await);
        Ok(())
    }

    pub(super) async fn put(&self, put: &Put, mut page: Page) -> Result<Published> {
        let queue = &put.queue;
        let me = self.broker.me();
        let target = self.target(&put.queue).await?;
        // Wait for a former leader that may still be publishing this page. Do so before taking the lock, or two nodes
        // could wait for each other.
        let former = self.progress(queue, put.backup)?.and_then(|progress| progress.node).map(NodeId);
        if let Some(node) = former.filter(|node| *node != me && self.is_up(*node)) {
            self.forward(node, Request::new(Operation::Await(queue.clone()), Bytes::new())).await?;
        }
        let mut turn = self.put_lock(target.group).lock_owned().await;
        self.fence().await?;
        let stored =
            self.progress(queue, put.backup)?.filter(|stored| stored.pages >= put.number).ok_or(Error::Superseded)?;
        let end = put.number + 1 + put.joined;
        if stored.pages >= end {
            return Ok(Published::default());
        }
        // The stored progress ends inside this request's pages, so another run is restoring the file with different
        // batches.
        if stored.pages > put.number {
            return Err(Error::Superseded.into());
        }
        let reply = if target.kind == QueueKind::Stream {
            self.put_chunks(put, &target, page).await?
        } else {
            if turn.take() != Some(stored) {
                page.messages = self.take_over(&target, stored, page.messages).await?;
            }
            self.publish_items(&target, &page.messages, put.admission).await?
        };
        if warren_raft::failpoint::is_set("restore.count") {
            return Err(Error::Unconfirmed.into());
        }
        let next = self.at_end(&target, RestoreProgress { pages: end, ..stored }).await?;
        self.broker.metadata().write(next.put(&queue.vhost, &queue.name)).await?;
        *turn = Some(next);
        Ok(reply)
    }

    /// Returns `progress` with this node as the writer of the next page, and the queue's next message id as that page's
    /// start.
    async fn at_end(&self, target: &QueueTarget, progress: RestoreProgress) -> Result<RestoreProgress> {
        let id = tokio::time::timeout(QUEUE_TIMEOUT, self.broker.upcoming_message_id(target)).await;
        let (first_id, replicated) = id.ok().flatten().ok_or(Error::NoLeader)?;
        Ok(RestoreProgress { node: Some(self.broker.me().0), first_id, replicated, ..progress })
    }

    /// Records this node as the writer of a page that may be in doubt, and returns the page's messages that the queue
    /// lacks.
    async fn take_over(
        &self,
        target: &QueueTarget,
        stored: RestoreProgress,
        mut items: Vec<Item>,
    ) -> Result<Vec<Item>> {
        let mut own = self.at_end(target, stored).await?;
        // Look for messages that have arrived only if the queue was not converted meanwhile, since the ids of
        // replicated and unreplicated queues are not comparable. A wrong match would lose a message, while a missed
        // match only duplicates it.
        if stored.node.is_some() && stored.replicated == own.replicated && stored.first_id < own.first_id {
            own.first_id = stored.first_id;
            let scan = self.scan_queue(target).await?;
            items = warren_env::blocking::spawn(move || missing(scan, stored.first_id, items))
                .await
                .map_err(NodeError::internal)??;
        }
        self.broker.metadata().write(own.put(&target.vhost, &target.name)).await?;
        Ok(items)
    }

    async fn put_chunks(&self, put: &Put, target: &Arc<QueueTarget>, page: Page) -> Result<Published> {
        let publish = |head, body| QueuedMessage { head, body, attributes: Attributes::default() };
        let reference = format!("warren-restore-{}", put.backup);
        let router = self.broker.router();
        let mut chunks = Vec::new();
        let mut messages = 0;
        let mut end = None;
        for chunk in page.intact_chunks() {
            (messages, end) = (messages + chunk.next_offset() - chunk.first_offset(), Some(chunk.next_offset()));
            chunks.push(publish(Restored::Chunk.head(&reference), chunk.stored().clone()));
        }
        self.publish(target, chunks).await?;
        if router.call_stream(router.nobody(), target, stream::Operation::QuerySequence(reference)).await?.value < end {
            return Err(Error::StreamInUse(put.queue.clone()).into());
        }
        for (kind, rows) in [(Restored::Offset, page.offsets), (Restored::Sequence, page.sequences)] {
            let rows = rows
                .iter()
                .map(|row| publish(kind.head(&row.reference), row.value.to_be_bytes().to_vec().into()))
                .collect();
            self.publish(target, rows).await?;
        }

        // These are results of atomic commits, which had no offsets yet. They follow the stream's last chunk.
        if !page.messages.is_empty() {
            messages += self.publish_items(target, &page.messages, put.admission).await?.messages;
        }
        Ok(Published { messages, ..Published::default() })
    }
}

/// Removes the items that the queue already has from `first_id` on. Each message in the queue removes at most one equal
/// item.
#[allow(clippy::mutable_key_type, reason = "bytes are hashed by their content, which does not change")]
fn missing(mut scan: Scan, first_id: u64, mut items: Vec<Item>) -> Result<Vec<Item>, Error> {
    let mut arrived: HashMap<Bytes, usize> = items.iter().map(|item| (item.content.clone(), 0)).collect();
    scan.skip_below(first_id);
    while scan.inventory().len() > 0 {
        for (_, content) in scan.read(PAGE_BYTES)? {
            arrived.entry(content).and_modify(|count| *count += 1);
        }
    }
    items.retain(|item| match arrived.get_mut(&item.content) {
        Some(count) if *count > 0 => {
            *count -= 1;
            false
        }
        _ => true,
    });
    Ok(items)
}
