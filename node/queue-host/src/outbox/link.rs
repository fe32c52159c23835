//! A worker's calls to its source queue. One call is in flight at a time, and new steps are collected for the next call
//! meanwhile.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use warren_env::time::Instant;
use warren_proto::ids::GroupId;
use warren_queues::MsgIds;
use warren_queues::outbox::{Epoch, Step};

use super::outgoing::Outgoing;
use super::source::{Call, Page, Query, Source};

/// Envelopes that one call routes. That bounds its log entry, and how long its source takes to apply it.
pub(super) const BATCH: usize = 4096;
/// Pause after a call that the source did not take.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Messages that were read to be routed, by their position in the source.
pub(super) type Contents = FxHashMap<u64, Arc<Outgoing>>;

/// What one call carries.
#[derive(Default)]
struct Batch {
    steps: Vec<Step>,
    /// The messages of the routed letters. They are kept until the reply brings their envelopes, so that each is read
    /// only once.
    contents: Contents,
    /// How many envelopes its steps create. A letter that they drop counts as one.
    envelopes: usize,
}

enum State {
    /// No call is under way.
    Ready,
    /// The batch is kept until its answer, in case it has to be repeated.
    Calling { batch: Batch, page: oneshot::Receiver<Page> },
    /// The source has dropped the call, which may or may not have taken effect.
    Backoff { batch: Batch, until: Instant },
}

pub(super) struct Link {
    source: Arc<dyn Source>,
    epoch: Epoch,
    /// The changes to the outbox, such as routes and settlements, that the next call will carry.
    next: Batch,
    state: State,
}

impl Link {
    pub fn new(source: Arc<dyn Source>, epoch: Epoch) -> Self {
        Link { source, epoch, next: Batch::default(), state: State::Ready }
    }

    /// Whether a call can begin.
    pub fn is_ready(&self) -> bool {
        matches!(self.state, State::Ready)
    }

    /// Whether steps wait for the next call.
    pub fn has_steps(&self) -> bool {
        !self.next.steps.is_empty()
    }

    /// Whether the next call takes no more routes.
    pub fn is_full(&self) -> bool {
        self.next.envelopes >= BATCH
    }

    /// Whether letters were routed whose envelopes have yet to come back.
    pub fn is_routing(&self) -> bool {
        match &self.state {
            State::Ready => self.next.envelopes > 0,
            State::Calling { batch, .. } | State::Backoff { batch, .. } => self.next.envelopes + batch.envelopes > 0,
        }
    }

    pub fn push(&mut self, step: Step) {
        self.next.steps.push(step);
    }

    /// Adds a step that gives a letter its targets, or drops the letter if `targets` is empty. Consecutive letters with
    /// the same targets share a step.
    pub fn route(&mut self, id: u64, targets: &[GroupId]) {
        self.next.envelopes += targets.len().max(1);
        match self.next.steps.last_mut() {
            Some(Step::Route { ids, targets: same, .. }) if same.as_slice() == targets => ids.push(id),
            _ => self.push(Step::Route { epoch: self.epoch, ids: id.into(), targets: targets.to_vec() }),
        }
    }

    /// Adds a step that drops those of these letters that have no targets by then.
    pub fn drop_unrouted(&mut self, ids: MsgIds) {
        self.push(Step::Route { epoch: self.epoch, ids, targets: Vec::new() });
    }

    /// Keeps the content of a letter that was just routed.
    pub fn keep(&mut self, position: u64, content: Arc<Outgoing>) {
        self.next.contents.insert(position, content);
    }

    /// Passes the envelopes for a deleted target on to the queue that has its name now, if there is one.
    pub fn redirect(&mut self, target: GroupId, successor: Option<GroupId>) {
        self.push(Step::Redirect { epoch: self.epoch, target, successor });
    }

    /// Sends the steps so far.
    pub fn call(&mut self, query: Query) {
        debug_assert!(self.is_ready());
        let batch = std::mem::take(&mut self.next);
        let page = Call::send(&self.source, batch.steps.clone(), query);
        self.state = State::Calling { batch, page };
    }

    /// Waits for the reply to the current call. Returns `None` if the call has to be repeated. Never completes if no
    /// call is under way. Cancel safe.
    pub async fn answer(&mut self) -> Option<(Page, Contents)> {
        loop {
            match &mut self.state {
                State::Ready => return std::future::pending().await,
                State::Calling { batch, page } => {
                    let answer = page.await;
                    let batch = std::mem::take(batch);
                    if let Ok(page) = answer {
                        self.state = State::Ready;
                        return Some((page, batch.contents));
                    }
                    self.state = State::Backoff { batch, until: Instant::now() + RETRY_INTERVAL };
                }
                State::Backoff { batch, until } => {
                    tokio::time::sleep_until(*until).await;

                    // Put the failed call's steps ahead of the newer ones. They are safe to repeat.
                    let newer = std::mem::replace(&mut self.next, std::mem::take(batch));
                    self.next.steps.extend(newer.steps);
                    self.next.contents.extend(newer.contents);
                    self.next.envelopes += newer.envelopes;
                    self.state = State::Ready;
                    return None;
                }
            }
        }
    }
}
