//! Walks through the messages that wait in a queue of this node, in the order of publishing, and deletes some of them.
//!
//! A cursor is only a range of ids, and each page shows the queue as it is then. It therefore holds no memory or disk
//! space, however slowly it is read. It skips messages that were published after it was opened, and messages that this
//! node knows have left the queue.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use warren_error::BrokerError;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::MemberUid;
use warren_queues::Selection;
use warren_queues::quorum::Queue;
use warren_raft::defect::Defect;
use warren_raft::runtime::HostError;

use super::classic::ClassicSource;
use super::hosts::QueueHosts;
use super::machine::GroupMachine;
use crate::queue_rpc::protocol::{BatchRoom, Body, Delivery, QueueReply, QueueRequest, load_bodies};
use crate::queue_rpc::router::{QUEUE_TIMEOUT, QueueRouter};

/// Messages that are read at once. Each may have headers of unknown size.
const READ_MESSAGES: usize = 32;
/// Interval between attempts to get the commit index from the queue's leader.
const LEADER_POLL: Duration = Duration::from_millis(50);

/// Why a cursor cannot go on.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum CursorError {
    #[error("the queue was deleted or converted, or is no longer available on this node")]
    Stopped,
    #[error("messages could not be read from disk; see the node's log")]
    Unreadable,
    #[error(transparent)]
    Queue(#[from] BrokerError),
}

/// A place in a queue.
pub struct Cursor {
    hosts: Arc<QueueHosts>,
    router: Arc<QueueRouter>,
    queue: Arc<QueueTarget>,
    /// `None` if the queue is a Raft group. Its member here need not stay the leader.
    classic: Option<ClassicSource>,
    /// This node's member when the cursor was opened. If that changes, the queue may have been mirrored anew, and the
    /// same references may name other messages.
    member: Option<MemberUid>,
    ahead: Range<u64>,
    total: u64,
}

fn local_member(hosts: &QueueHosts, queue: &QueueTarget) -> Option<MemberUid> {
    hosts
        .metadata
        .queue_of_group(queue.group)?
        .members
        .iter()
        .find(|member| member.node == hosts.me)
        .map(|member| member.uid)
}

impl Cursor {
    /// A cursor before the oldest message.
    #[warren_env::boxed]
    pub async fn open(
        hosts: Arc<QueueHosts>,
        router: Arc<QueueRouter>,
        queue: Arc<QueueTarget>,
    ) -> Result<Self, CursorError> {
        let (classic, extent) = ClassicSource::open(&hosts.classic, queue.group).unzip();
        let member = local_member(&hosts, &queue);
        let mut cursor = Cursor { hosts, router, queue, classic, member, ahead: 0..0, total: 0 };
        (cursor.total, cursor.ahead.end) = match extent {
            Some(extent) => extent,
            None => {
                // An empty deletion checks that the group supports deleting before the caller copies any message.
                cursor.delete(Selection::default()).await?;
                cursor.catch_up().await?;
                cursor.inspect(Queue::extent).await?
            }
        };
        Ok(cursor)
    }

    /// A cursor before the message `next`, which also sees what is published later. It writes nothing to the queue's
    /// log.
    pub fn following(hosts: Arc<QueueHosts>, router: Arc<QueueRouter>, queue: Arc<QueueTarget>, next: u64) -> Self {
        let classic = ClassicSource::open(&hosts.classic, queue.group).map(|(source, _)| source);
        let member = local_member(&hosts, &queue);
        Cursor { hosts, router, queue, classic, member, ahead: next..u64::MAX, total: 0 }
    }

    /// The member whose log the cursor's ids refer to; `None` if they are positions in the classic store.
    pub fn member(&self) -> Option<MemberUid> {
        self.member.filter(|_| self.classic.is_none())
    }

    /// How many messages waited when the cursor was opened.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Moves behind the message with this id.
    pub fn pass(&mut self, id: u64) {
        self.ahead.start = id + 1;
    }

    /// The ids and containers of the next messages: at most `limit` of them and about `bytes` in total, but at least
    /// one. Empty at the end.
    #[warren_env::boxed]
    pub async fn page(&mut self, limit: usize, bytes: usize) -> Result<Vec<(u64, Bytes)>, CursorError> {
        loop {
            let mut room = BatchRoom::new(bytes);
            let unread = self.unread(limit).await?.into_iter().take_while(|(_, size)| room.take(*size));
            let unread: Vec<Delivery> = unread.map(|(message, _)| message).collect();
            let Some(last) = unread.last().map(|message| message.msg_id) else { return Ok(Vec::new()) };

            let page = self.read(unread, bytes).await?;
            if !page.is_empty() {
                return Ok(page);
            }
            // All messages of this page were consumed while they were being read, so go on to the next page.
            self.pass(last);
        }
    }

    /// Deletes messages, and returns how many of them were still waiting.
    #[warren_env::boxed]
    pub async fn delete(&self, selection: Selection) -> Result<u64, CursorError> {
        if let Some(classic) = &self.classic {
            return classic.delete(&selection).await.ok_or(CursorError::Stopped);
        }
        if local_member(&self.hosts, &self.queue) != self.member {
            return Err(CursorError::Stopped);
        }
        match self.router.call_queue(self.router.nobody(), &self.queue, QueueRequest::Delete(selection)).await? {
            QueueReply::Purged { count } => Ok(count),
            _ => Err(CursorError::Stopped),
        }
    }

    /// Waits until this node's member has applied all that is committed. The member may have lost its leadership
    /// without knowing, and would otherwise show messages that have long been consumed or moved.
    #[warren_env::boxed]
    pub async fn catch_up(&self) -> Result<(), CursorError> {
        if self.classic.is_some() || Defect::StaleCursor.is_injected() {
            return Ok(());
        }

        let read_index = async {
            loop {
                match self.hosts.quorum.read_index(self.queue.group).await {
                    Err(HostError::NoLeader | HostError::Busy) => tokio::time::sleep(LEADER_POLL).await,
                    outcome => return outcome.ok(),
                }
            }
        };
        tokio::time::timeout(QUEUE_TIMEOUT, read_index).await.ok().flatten().map(drop).ok_or(CursorError::Stopped)
    }

    /// The next messages with their sizes, but without their content.
    async fn unread(&self, limit: usize) -> Result<Vec<(Delivery, u32)>, CursorError> {
        let Range { start, end } = self.ahead;
        if let Some(classic) = &self.classic {
            return classic.page(start..end, limit).ok_or(CursorError::Stopped);
        }
        let page = self.inspect(move |queue| queue.page(start..end, limit)).await?.into_iter().map(|message| {
            let body = Body::InLog(message.reference, message.annotations);
            (Delivery { msg_id: message.reference.0, acquired_count: 0, delivery_count: 0, body }, message.size)
        });
        Ok(page.collect())
    }

    /// Loads messages until they exceed `bytes`, and skips those that were consumed meanwhile.
    async fn read(&self, mut messages: Vec<Delivery>, bytes: usize) -> Result<Vec<(u64, Bytes)>, CursorError> {
        let group = self.queue.group;
        let entries = self.router.entry_reader();
        let read = move || {
            let mut page = Vec::new();
            let mut used = 0;
            for chunk in messages.chunks_mut(READ_MESSAGES) {
                load_bodies(group, chunk, &entries);
                for message in chunk {
                    used += message.body.len();
                    match &message.body {
                        Body::Here(container) => page.push((message.msg_id, container.clone())),
                        Body::Gone => {}
                        Body::InLog(..) | Body::InStore(..) | Body::Unreadable => return Err(CursorError::Unreadable),
                    }
                }
                if used > bytes {
                    break;
                }
            }
            Ok(page)
        };
        warren_env::blocking::spawn(read).await.unwrap_or(Err(CursorError::Stopped))
    }

    async fn inspect<R: Send + 'static>(
        &self,
        read: impl Fn(&Queue) -> R + Copy + Send + 'static,
    ) -> Result<R, CursorError> {
        let read = move |machine: &GroupMachine| match machine {
            GroupMachine::Quorum(machine) => machine.has_custody().then(|| read(machine.state())),
            GroupMachine::Stream(_) => None,
        };
        let found = self.hosts.quorum.inspect(&[self.queue.group], read).await.pop();
        found.and_then(|(_, found)| found).ok_or(CursorError::Stopped)
    }
}
