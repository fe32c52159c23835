//! Gives a queue's messages to a tool that moves them to another cluster, without delivering them.
//!
//! A *take* reads them where they are, so pauses, groups and delays are no obstacle, and deletes each once the tool
//! reports that its copy is confirmed. Nothing keeps a consumer from getting a message in between. So while clients use
//! the queue, a take skips the messages that they could receive, and the tool fetches those as an ordinary client.

use std::collections::VecDeque;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use warren_broker::events::Requester;
use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::queue::cursor::Cursor as QueueCursor;
use warren_broker::queue::scan::Scan;
use warren_broker::queue_rpc::protocol::QueueStats;
use warren_broker::{clock, policy};
use warren_management::history::{self, Repeats};
use warren_management::{Error as NodeError, Result};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::table::FieldTable;
use warren_queues::{Listed, Standing};

use super::Node;
use crate::format::page::{Item, PAGE_BYTES, Page};
use crate::protocol::answers::Taken;
use crate::protocol::{Cursor, Operation};
use crate::{Error, QueueName, Reply, Request};

/// A take skips a message that its queue will release or expire within this time, since both clusters might otherwise
/// pass it on.
const MARGIN_MS: u64 = 2_000;

/// One request of a tool that moves a queue's messages: delete those that it has moved, and read the next ones.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Take {
    /// The cursor from the previous reply, or `None` to begin a take.
    pub(super) cursor: Option<Cursor>,
    /// The positions in the previous reply of the messages to delete.
    moved: Vec<usize>,
    /// Messages to read, at most. With 0 the take ends.
    count: u16,
    /// Clients fetch from the queue, although it may list no consumer.
    shared: bool,
}

/// Which messages a take may read: those that are expected to stay in the queue until the tool has moved them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// All messages that no consumer holds.
    Waiting,
    /// The delayed messages of an exchange's holding queue, which need not keep their order.
    Delayed,
    /// Only the delayed messages at the head of the queue. One further back could overtake an earlier message of its
    /// message group.
    DelayedHead,
}

/// A take between two steps. Dropping it may block.
pub(super) struct Taking {
    group: GroupId,
    cursor: QueueCursor,
    scan: Scan,
    unsent: VecDeque<(Listed, Bytes)>,
    /// The ids of the last reply.
    sent: Vec<u64>,
}

impl Taking {
    pub fn memory(&self) -> usize {
        self.scan.inventory().memory() + self.unsent.iter().map(|(_, content)| content.len()).sum::<usize>()
    }

    /// The next messages; none at the end. Blocks.
    fn read(&mut self, count: usize, reach: Reach) -> Result<Vec<Item>, Error> {
        let mut items = Vec::new();
        self.sent.clear();
        while items.len() < count {
            // Read from the scan only while the reply is empty, which limits a reply to the size of one read.
            if self.unsent.is_empty() && items.is_empty() {
                self.unsent = self.scan.read(PAGE_BYTES)?.into();
            }
            let Some((listed, content)) = self.unsent.front() else { break };

            let soon_ms = clock::now_ms() + MARGIN_MS;
            let stays = match listed.standing {
                Standing::Ready | Standing::Delayed => reach == Reach::Waiting || listed.due_at_ms > Some(soon_ms),
                Standing::Unacknowledged | Standing::Dead => false,
            };
            if stays && listed.expires_at_ms.is_none_or(|at| at > soon_ms) {
                self.sent.push(listed.id);
                items.push(Item::new(listed, content.clone(), clock::to_wall));
            } else if reach == Reach::DelayedHead && listed.standing != Standing::Dead {
                break;
            }
            self.unsent.pop_front();
        }
        Ok(items)
    }
}

impl Node {
    /// Carries out one step of a take on the queue's leader, for the HTTP API.
    #[warren_env::boxed]
    pub async fn take(&self, queue: QueueName, take: Take) -> Result<Value> {
        let deletes = !take.moved.is_empty();
        let outcome = self.clone().serve(Request::new(Operation::Take(queue.clone(), take), Bytes::new())).await;
        let outcome = outcome.and_then(|reply| Ok((reply.answer()?, reply.page)));
        self.record_take(&queue, deletes, &outcome);

        let (taken, page) = outcome?;
        let show = |item: &Item| {
            json!({
                "content": BASE64_STANDARD.encode(&item.content),
                "delivery_count": item.delivery_count,
                "expires_at": item.expires_at,
                "due_at": item.due_at,
            })
        };
        let cursor = taken.cursor.map(|cursor| Cursor { node: cursor.node & Cursor::EXACT_BITS, ..cursor });
        let mut shown = json!({"cursor": cursor, "deleted": taken.deleted, "left": taken.left, "shared": taken.shared});
        shown["messages"] = Page::decode(page).map_err(NodeError::internal)?.messages.iter().map(show).collect();
        Ok(shown)
    }

    /// The node that keeps a take, whose cursor may have only the low bits of that node's id.
    pub(super) fn node_of_take(&self, cursor: &Cursor) -> NodeId {
        let nodes = self.broker.metadata().nodes();
        let named = nodes.iter().find(|node| node.id.0 & Cursor::EXACT_BITS == cursor.node);
        named.map_or(NodeId(cursor.node), |node| node.id)
    }

    /// Records that a step has read messages, and how many it has deleted. One that failed may have deleted some.
    fn record_take(&self, queue: &QueueName, deletes: bool, outcome: &Result<(Taken, Bytes)>) {
        let entry = |event| {
            history::Operation::event(event, self.actor.name()).with("vhost", &*queue.vhost).with("name", &*queue.name)
        };
        if outcome.as_ref().is_ok_and(|(_, page)| !page.is_empty()) {
            entry("operation.take").record_in_series(&self.broker, Repeats::Omitted);
        }

        let taken = match outcome {
            Ok((taken, _)) if taken.deleted > 0 => entry("queue.taken").with("messages", taken.deleted),
            Err(error) if deletes => entry("queue.taken").with("error", error.code.word()),
            _ => return,
        };
        taken.with_requester(Requester::current().as_ref()).record_in_series(&self.broker, Repeats::Routine);
    }

    pub(super) async fn take_here(&self, queue: &QueueName, take: Take) -> Result<Reply> {
        let target = self.target(queue).await?;
        if !matches!(target.kind, QueueKind::Classic | QueueKind::Quorum) || target.record().exclusive_owner.is_some() {
            return Err(Error::NotTakeable.into());
        }

        let taking = take.cursor.map(|cursor| self.resume_take(cursor.id)).transpose()?;
        let mut taken = Taken::default();
        if let Some(taking) = &taking {
            if taking.group != target.group {
                return Err(Error::ScanLost.into());
            }
            let ids: Option<_> = take.moved.iter().map(|at| taking.sent.get(*at).copied()).collect();
            let deleting = taking.cursor.delete(ids.ok_or(Error::NotOnPage)?);
            taken.deleted = deleting.await.map_err(Error::from)?;
        } else if !take.moved.is_empty() {
            return Err(Error::NotOnPage.into());
        }

        // If some moved messages were already gone, another client consumes or purges the queue, so the rest of the
        // scan is out of date too.
        let is_outdated = taken.deleted < take.moved.len() as u64;
        let stats = self.broker.queue_stats(&target, QUEUE_TIMEOUT).await?;
        let reach = reach(&target, &stats, take.shared || is_outdated);
        taken.shared = reach == Reach::DelayedHead;
        taken.left = Some(stats.ready + stats.delayed);
        if take.count == 0 || is_outdated || reach != Reach::Waiting && stats.delayed == 0 {
            warren_env::blocking::spawn(move || drop(taking));
            return Ok(Reply::new(taken));
        }

        let mut taking = match taking {
            Some(taking) => taking,
            None => self.begin_take(&target).await?,
        };
        let read =
            move || taking.read(take.count.into(), reach).map(|items| (!items.is_empty()).then_some((items, taking)));
        if let Some((mut messages, taking)) = warren_env::blocking::spawn(read).await.map_err(NodeError::internal)?? {
            // Give each message of a holding queue a due time. Without one, the target would apply the delay header
            // again.
            if target.record().holds_for().is_some() {
                messages.iter_mut().for_each(|item| _ = item.due_at.get_or_insert_with(clock::median_wall_ms));
            }
            let page = Page { messages, ..Page::default() }.encode_to_vec().into();
            taken.cursor = Some(self.park_take(taking));
            return Ok(Reply::with_page(taken, page));
        }
        Ok(Reply::new(taken))
    }

    async fn begin_take(&self, target: &Arc<QueueTarget>) -> Result<Box<Taking>> {
        let _room = self.admit_export().await?;

        // Open the cursor before the scan, so that if the queue is converted in between, the cursor refuses the scan's
        // ids.
        let cursor = self.broker.cursor(Arc::clone(target)).await.map_err(Error::from)?;
        let scan = self.scan_queue(target).await?;
        Ok(Box::new(Taking { group: target.group, cursor, scan, unsent: VecDeque::new(), sent: Vec::new() }))
    }
}

fn reach(target: &QueueTarget, stats: &QueueStats, is_shared: bool) -> Reach {
    let record = target.record();
    let has_deliveries = stats.unacknowledged > 0;
    if record.pause().is_paused() {
        let has_groups = policy::has_message_groups(&FieldTable::decode_bare(&record.arguments).unwrap_or_default());
        if has_groups && has_deliveries { Reach::DelayedHead } else { Reach::Waiting }
    } else if record.holds_for().is_some() {
        Reach::Delayed
    } else if is_shared || has_deliveries || stats.consumer_count() > 0 {
        Reach::DelayedHead
    } else {
        Reach::Waiting
    }
}
