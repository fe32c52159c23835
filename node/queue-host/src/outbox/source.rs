//! The interface between a worker and its queue.
//!
//! The worker makes a [`Call`] with steps to apply and a [`Query`]. The queue answers with a [`Page`] of its outbox.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::oneshot;
use warren_metastore::records::{Hold, QueueKind};
use warren_proto::ids::GroupId;
use warren_queues::outbox::{Address, Envelope, Letter, Outbox, Step};

use crate::queue_rpc::protocol::Body;

/// A queue of this node, as its worker sees it.
pub(crate) trait Source: Send + Sync {
    /// Applies the call's steps, and [answers](Call::answer) it once they are committed. If it drops the call instead,
    /// the steps may or may not take effect. Never blocks.
    fn call(self: Arc<Self>, call: Call);

    /// Where a letter's content is stored.
    fn body(self: Arc<Self>, letter: &Letter) -> Body;

    /// Says that all letters with a lower id are on their way to their targets.
    fn sent_below(&self, _id: u64) {}
}

/// What the worker does with a letter that a target refuses or that has no route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Strategy {
    /// A dead letter is kept until it has a route and its targets accept it. Those of a TTL or a length limit wait for a
    /// route only within the node's [limit](crate::dead_letter::disk_share).
    #[default]
    Wait,
    /// A dead letter is dropped if its target refuses it or it has no route. No source reports this: the worker puts it
    /// in place of `Wait` if the queue's arguments or policies ask for it.
    AtMostOnce,
    /// Like `Wait`, but the letters count towards their queue's length limits, so the node's limit does not apply.
    AtLeastOnce,
    /// A message that an exchange has held is retried after a refusal. If it has no route it is dropped, unless it is
    /// mandatory or a dead letter.
    Release(Hold),
    /// The result of an atomic commit is passed on unchanged, retried after a refusal, and dropped if it has no route.
    Result,
}

/// How a queue's letters are treated. A policy, a conversion or the queue's deletion changes that while they wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SourceConfig {
    pub kind: QueueKind,
    pub strategy: Strategy,
    pub is_deleted: bool,
}

/// A range to fetch: at most `limit` items, starting at the id or number `from`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Span {
    pub from: u64,
    pub limit: usize,
}

/// The part of an outbox that a worker has room for. By default that is nothing.
#[derive(Debug, Default)]
pub(crate) struct Query {
    /// The letters without targets, by id.
    pub unrouted: Span,
    /// The envelopes for each target that the worker has a pipeline for, by number.
    pub envelopes: BTreeMap<GroupId, Span>,
    /// The envelopes for each other target.
    pub other_envelopes: Span,
    /// The letters with a lower id have been tried, so those that remain only wait for a route or a target. It is 0 with
    /// `at-most-once`, whose queue has to hold back further letters rather than have them dropped. Only a worker sets it.
    pub examined_below: Option<u64>,
    /// The worker offers to end. Only the source can decide that, since a letter may have just come.
    pub is_idle: bool,
}

/// The answer to a [`Query`].
#[derive(Debug)]
pub(crate) struct Page {
    /// Letters without targets, with their ids.
    pub unrouted: Vec<(u64, Letter)>,
    /// The envelopes by target. No list is empty.
    pub envelopes: Vec<(GroupId, Vec<Envelope>)>,
    pub summary: Summary,
}

/// What each page says of the outbox as a whole. [`Outbox`] documents the fields.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub config: SourceConfig,
    pub address: Address,
    pub len: u64,
    pub next_id: u64,
    pub passed_on: u64,
    pub orphaned: u64,
    pub leases: BTreeMap<u64, u64>,
    /// Each target with its [backlog](Outbox::backlog).
    pub backlogs: Vec<(GroupId, (u64, u64))>,
}

/// Changes an outbox, and then reads from it.
#[derive(Debug)]
pub struct Call {
    pub(crate) steps: Vec<Step>,
    pub(crate) query: Query,
    reply: oneshot::Sender<Page>,
}

impl Call {
    pub(super) fn send(source: &Arc<dyn Source>, steps: Vec<Step>, query: Query) -> oneshot::Receiver<Page> {
        let (reply, page) = oneshot::channel();
        Arc::clone(source).call(Call { steps, query, reply });
        page
    }

    /// Replies from an outbox that has applied the steps. `waiting`: letters that the queue has yet to put into it.
    pub(crate) fn answer(self, outbox: &Outbox, config: SourceConfig, waiting: u64) {
        let Query { unrouted, envelopes, other_envelopes, .. } = &self.query;
        let envelopes_for = |target: GroupId| {
            let span = envelopes.get(&target).unwrap_or(other_envelopes);
            let found: Vec<Envelope> = outbox.envelopes(target, span.from).take(span.limit).collect();
            (!found.is_empty()).then_some((target, found))
        };

        let page = Page {
            unrouted: outbox.unrouted(unrouted.from).take(unrouted.limit).collect(),
            envelopes: outbox.targets().filter_map(envelopes_for).collect(),
            summary: Summary {
                config,
                address: outbox.address().clone(),
                len: outbox.len() + waiting,
                next_id: outbox.next_id(),
                passed_on: outbox.passed_on(),
                orphaned: outbox.orphaned(),
                leases: outbox.leases().clone(),
                backlogs: outbox.targets().filter_map(|target| Some((target, outbox.backlog(target)?))).collect(),
            },
        };
        let _ = self.reply.send(page);
    }
}
