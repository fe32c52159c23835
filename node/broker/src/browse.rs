//! Reads copies of a queue's waiting messages through any node, a page at a time.
//!
//! The queue's node keeps nothing between pages: the reader has a [`Bookmark`]. So a slow or lost reader costs nothing,
//! and a page that the reader has no room for can be dropped and read again.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use warren_cluster::peer_calls::{Codec, Malformed, Method, PeerCalls, Refusal};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{GroupId, NodeId};
use warren_queue_host::queue::cursor::{Cursor, CursorError};

use crate::Broker;
use crate::node::QUEUE_TIMEOUT;

const BROWSE: Method<Request, Page> =
    Method::new("queues/browse", Codec::JSON, Codec { encode, decode }).with_malformed_code("unavailable");
/// A page has at most this many messages. Unless it has only one, it also has at most about this many bytes.
const PAGE_MESSAGES: usize = 512;
const PAGE_BYTES: usize = 256 << 10;

/// The position from which a reader continues.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Bookmark {
    /// The node that served the page. Message ids are valid only there, and only for the same `member` of the queue.
    node: u64,
    member: Option<u64>,
    next: u64,
}

/// Stored messages in the order of publishing, each with the bookmark that follows it.
pub type Page = Vec<(Bytes, Bookmark)>;

#[derive(Serialize, Deserialize)]
struct Request {
    group: u64,
    from: Option<Bookmark>,
    limit: usize,
}

impl Broker {
    /// Up to `limit` messages from a bookmark or from the oldest on; none at the end. The caller checks permissions.
    pub fn browse<'a>(
        &'a self,
        queue: &'a QueueTarget,
        from: Option<Bookmark>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Page, CursorError>> {
        let read = async move {
            let node = match from {
                Some(bookmark) => NodeId(bookmark.node),
                None => self.router.locate_leader(queue, QUEUE_TIMEOUT).await.ok_or(CursorError::Stopped)?,
            };
            let request = Request { group: queue.group.0, from, limit };
            if node == self.me() {
                return self.browse_here(request).await;
            }

            self.browse_at(node, &request).await.ok_or(CursorError::Stopped)
        };
        Box::pin(async { tokio::time::timeout(QUEUE_TIMEOUT, read).await.unwrap_or(Err(CursorError::Stopped)) })
    }

    async fn browse_here(&self, Request { group, from, limit }: Request) -> Result<Page, CursorError> {
        let record = self.metadata.queue_of_group(GroupId(group));
        let queue = record.and_then(|record| self.metadata.queue_target(&record.vhost, &record.name));
        let queue = queue.filter(|queue| queue.group.0 == group).ok_or(CursorError::Stopped)?;
        // Waits until this member has all confirmed messages, so that an empty page means the end.
        self.hosts.upcoming_id(queue.group).await.ok_or(CursorError::Stopped)?;

        let next = from.map_or(0, |bookmark| bookmark.next);
        let mut cursor = Cursor::following(Arc::clone(&self.hosts), Arc::clone(&self.router), queue, next);
        let member = cursor.member().map(|member| member.0);
        if from.is_some_and(|bookmark| bookmark.member != member) {
            return Err(CursorError::Stopped);
        }

        let page = cursor.page(limit.min(PAGE_MESSAGES), PAGE_BYTES).await?.into_iter();
        Ok(page.map(|(id, message)| (message, Bookmark { node: self.me().0, member, next: id + 1 })).collect())
    }

    async fn browse_at(&self, node: NodeId, request: &Request) -> Option<Page> {
        BROWSE.ask(&self.transport, node, request, QUEUE_TIMEOUT).await.ok()
    }

    pub(crate) fn register_browse_calls(self: &Arc<Self>, calls: &PeerCalls) {
        BROWSE.serve(calls, self, |broker, request| async move {
            let page = broker.browse_here(request).await;
            page.map_err(|_| Refusal::new("unavailable", "the queue cannot be read on this node"))
        });
    }
}

/// A line of JSON with each message's size and bookmark, and then the messages.
fn encode(page: &Page) -> Result<Bytes, Malformed> {
    let index: Vec<_> = page.iter().map(|(message, bookmark)| (message.len(), bookmark)).collect();
    let mut encoded = serde_json::to_vec(&index)?;
    encoded.push(b'\n');
    page.iter().for_each(|(message, _)| encoded.extend_from_slice(message));
    Ok(encoded.into())
}

fn decode(mut encoded: Bytes) -> Result<Page, Malformed> {
    let line = encoded.split_to(encoded.iter().position(|byte| *byte == b'\n').ok_or("the page has no index")? + 1);
    let index: Vec<(usize, Bookmark)> = serde_json::from_slice(&line)?;
    index
        .into_iter()
        .map(|(size, bookmark)| (size <= encoded.len()).then(|| (encoded.split_to(size), bookmark)))
        .collect::<Option<Page>>()
        .ok_or_else(|| "the page is truncated".into())
}
