//! The task that drains one outbox.
//!
//! If the task fails, the queue's leader keeps running and starts another.

mod handle;
mod routing;
mod sending;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;
use warren_cluster::clock::now_ms;
use warren_env::time::Instant;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_queues::outbox::{Epoch, OutboxKind, SourceName, Step};

use self::waiting::Waiting;
use super::deletion::DRAIN_TIMEOUT;
use super::fence::Fence;
use super::intake::Intake;
use super::link::{Contents, Link};
use super::outgoing::Outgoing;
use super::pipeline::{self, Pipeline};
use super::reader::Reader;
use super::registry::{Registration, Status};
use super::source::{Page, Query, Source, Span, Strategy, Summary};
use super::window::EnvelopeWindow;
use crate::dead_letter::{DeadLetters, DropCause};
use crate::queue::group::GateTotals;
use crate::queue_rpc::protocol::QueueEvent;
use crate::queue_rpc::registry::{EventReceiver, EventSender, SessionEvent};
use crate::queue_rpc::router::QueueRouter;
use crate::session::Session;
use crate::session::confirms::Token;

pub(crate) use handle::{WorkerHandle, WorkerSpec};

/// The resolution of the worker's timers, and of its session's.
const TICK: Duration = Duration::from_millis(100);
/// Replaces [`TICK`] while all letters wait for a route, which they may do for months.
const RESTING_TICK: Duration = Duration::from_secs(1);
/// How long a worker without work keeps running. Restarting it costs each target a log entry for the new session.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// For how long an unreplicated outbox goes on sending when its node stops. The rest of the wait is for confirms.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// What stays the same in a worker's life. [`WorkerSpec`] documents the fields.
pub(super) struct Context {
    pub node: Arc<DeadLetters>,
    pub router: Arc<QueueRouter>,
    pub totals: Arc<GateTotals>,
    pub source: Arc<dyn Source>,
    pub group: GroupId,
    pub name: SourceName,
    pub is_replicated: bool,
}

impl Context {
    pub fn dropped(&self, outbox: &Summary, cause: DropCause, count: u64) {
        if outbox.config.strategy == Strategy::Result {
            self.node.dropped_results(self.group, &self.name, cause, count);
        } else {
            self.node.dropped(self.group, Some(&self.name), cause, count);
        }
    }
}

/// Drains one outbox. Its fields are grouped by stage: calls to the source, routing, and sending.
struct Worker {
    cx: Context,
    registration: Registration,

    link: Link,
    /// The state of the outbox as of the last page.
    outbox: Summary,
    /// The outbox may have changed since the last page.
    is_outdated: bool,
    /// When the worker last had steps for the source, or saw its configuration change.
    progress_at: Instant,

    intake: Intake,
    reader: Reader,
    fence: Fence,
    waiting: Waiting,
    /// Every letter with a lower id has been tried at least once. Unlike the intake's position, a sweep does not reset this.
    furthest: u64,
    /// The last [`Query::examined_below`] that the worker sent to its source.
    examined_below: u64,
    /// When the worker last logged that letters have no route.
    warned_at: Option<Instant>,

    pipelines: BTreeMap<GroupId, Pipeline<Arc<Outgoing>>>,
    session: Session,
    /// The target and number of each unconfirmed envelope.
    tokens: FxHashMap<Token, (GroupId, u64)>,
    /// The window of each target. It follows from the metadata and the strategy, and is forgotten when they change.
    windows: FxHashMap<GroupId, EnvelopeWindow>,
    /// The metadata generation at the last tick.
    generation: u64,
}

impl Worker {
    fn new(cx: Context, epoch: Epoch, events: EventSender) -> Self {
        let mut session = Session::open(&cx.router, events);
        session.select_confirms();
        session.resend_after_restarts();
        session.skip_admission();
        session.drain_outbox();

        Worker {
            registration: cx.node.workers.register(cx.group),
            link: Link::new(Arc::clone(&cx.source), epoch),
            // Start the totals at the maximum, so that the first page adds nothing to the metrics. Earlier workers
            // have already counted them.
            outbox: Summary { passed_on: u64::MAX, orphaned: u64::MAX, ..Summary::default() },
            is_outdated: true,
            progress_at: Instant::now(),
            intake: Intake::default(),
            reader: Reader::new(&cx),
            fence: Fence::Needed,
            waiting: Waiting::new(cx.node.unroutable.share()),
            furthest: 0,
            examined_below: 0,
            warned_at: None,
            pipelines: BTreeMap::new(),
            session,
            tokens: FxHashMap::default(),
            windows: FxHashMap::default(),
            generation: 0,
            cx,
        }
    }

    /// Runs until the queue drops its handle, or a deleted queue's targets have taken nothing for too long.
    async fn run(mut self, mut wakes: watch::Receiver<()>, mut events: EventReceiver) {
        let [mut ticks, mut resting_ticks] = [TICK, RESTING_TICK].map(tokio::time::interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        resting_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            let has_advanced = self.advance().await;
            // Exit if the queue stopped this worker during `advance`. A new worker may be running, and this one must
            // make no more calls or reports.
            if wakes.has_changed().is_err() {
                break;
            }

            self.call_source();
            self.report();
            if self.has_drain_timed_out() {
                self.cx.dropped(&self.outbox, DropCause::Refused, self.outbox.len);
                break;
            }

            let ticks = if self.is_resting() { &mut resting_ticks } else { &mut ticks };
            tokio::select! {
                woken = wakes.changed() => match woken {
                    Ok(()) => self.is_outdated = true,
                    Err(_) => break,
                },
                answer = self.link.answer() => match answer {
                    Some((page, contents)) => self.receive(page, &contents),
                    None => self.is_outdated = true,
                },
                Some(event) = events.recv() => self.handle(event),
                Some(request) = self.registration.discards.recv(), if self.waiting.takes_discard() => {
                    self.waiting.request_discard(request);
                }
                _ = ticks.tick() => self.tick(),
                () = self.reader.quota.turn() => {}
                () = tokio::task::yield_now(), if has_advanced => {}
            }

            // Handle all replies that have arrived before looping, because each iteration scans all pipelines.
            while let Some(event) = events.try_recv() {
                self.handle(event);
            }
        }

        // Close the session only if nothing is unconfirmed. A closed session would keep resending its envelopes
        // alongside the next worker.
        if self.tokens.is_empty() {
            drop(self.session.close());
        } else {
            self.session.abort();
        }
    }

    /// Does a bounded amount of work: confirms, then sending, then routing, so that memory is freed before more is
    /// needed. Returns whether there may be more work.
    async fn advance(&mut self) -> bool {
        self.refresh_strategy();
        self.take_confirms();
        let has_sent = self.may_send() && self.send_envelopes().await;
        self.session.flush();

        let has_routed = self.may_send() && self.route_letters().await;
        has_sent || has_routed
    }

    /// Whether the worker may send envelopes. It may not once the node is stopping, because an envelope that stays
    /// unconfirmed may arrive twice. An outbox that no other node will take over keeps sending for [`SHUTDOWN_GRACE`].
    fn may_send(&self) -> bool {
        let can_wait = self.cx.is_replicated && !self.outbox.config.is_deleted;
        self.cx.node.stopping_for().is_none_or(|elapsed| !can_wait && elapsed < SHUTDOWN_GRACE)
    }

    fn handle(&mut self, event: SessionEvent) {
        match event {
            SessionEvent::Queue(to) => {
                // A new leader does not know who waits for room, and learns it by refusing another probe.
                if let QueueEvent::Status { reject: false } | QueueEvent::LeaderChanged = to.event {
                    self.pipelines.entry(to.group).and_modify(Pipeline::notice_room);
                }
                self.session.handle(to, &mut Vec::new());
            }
            SessionEvent::NodeUp(node) => self.session.node_up(node),
            // The rest concerns consumers and connections.
            _ => {}
        }
    }

    fn tick(&mut self) {
        self.session.tick(&mut Vec::new());
        self.review_pipelines();

        // Fetch a new page before ending an overdue lease, because the lease may have been renewed since the last page.
        let has_overdue_lease = self.outbox.leases.values().any(|until_ms| *until_ms <= now_ms());
        self.is_outdated |= has_overdue_lease || self.is_idle();
    }

    fn has_drain_timed_out(&self) -> bool {
        self.outbox.config.is_deleted
            && self.cx.router.queue_transport().has_timed_out(self.progress_at.elapsed(), DRAIN_TIMEOUT)
    }

    /// Whether only a change of the metadata can give the worker something to do.
    fn is_resting(&self) -> bool {
        self.intake.parked_since().is_some()
            && self.intake.has_caught_up()
            && self.pipelines.is_empty()
            && !matches!(self.fence, Fence::Failed { .. })
    }

    fn is_idle(&self) -> bool {
        self.outbox.len == 0 && self.outbox.leases.is_empty() && self.progress_at.elapsed() >= IDLE_TIMEOUT
    }

    /// Begins the next call, if there is a step to send or something to fetch.
    fn call_source(&mut self) {
        if !self.link.is_ready() {
            return;
        }
        let now = Instant::now();
        self.discard_if_requested();

        // Report the settled envelopes and drop the empty pipelines. Losing a pipeline's cursor is safe only here: the
        // source applies the steps before the query, so it does not return those envelopes again.
        self.pipelines.retain(|target, pipeline| {
            if let Some(seqs) = pipeline.take_settled() {
                self.link.push(Step::Settle { target: *target, seqs });
            }
            !pipeline.is_empty()
        });
        self.furthest = self.furthest.max(self.intake.position());
        self.sweep_if_due(now);

        // Parking makes no step, so tell the source of it once the fetched letters have been tried.
        let examined_below = if self.strategy() == Strategy::AtMostOnce { 0 } else { self.furthest };
        self.is_outdated |=
            examined_below != self.examined_below && self.intake.is_empty() && self.intake.parked_since().is_some();

        if self.link.has_steps() {
            self.progress_at = now;
        } else if !self.is_outdated && !self.intake.wants_more() {
            return;
        }

        let query = Query {
            unrouted: self.intake.query(),
            envelopes: self.pipelines.iter().map(|(target, pipeline)| (*target, pipeline.query())).collect(),
            other_envelopes: Span { from: 0, limit: pipeline::CAPACITY },
            examined_below: Some(examined_below),
            is_idle: self.is_idle(),
        };
        self.examined_below = examined_below;
        self.is_outdated = false;
        self.link.call(query);
    }

    /// Distributes a page to the intake and the pipelines. `contents` are the messages that its call has routed.
    fn receive(&mut self, Page { unrouted, envelopes, summary }: Page, contents: &Contents) {
        let now = Instant::now();
        // New letters and targets may depend on metadata that this node has yet to apply.
        if !unrouted.is_empty() || envelopes.iter().any(|(target, _)| !self.pipelines.contains_key(target)) {
            self.fence.invalidate();
        }

        // Waiting results stop their source's deliveries, and a QoS 0 subscriber must hold up no publisher.
        if summary.config.strategy == Strategy::Result {
            self.session.skip_unavailable_qos0();
        }

        self.intake.receive(unrouted, summary.next_id);
        for (target, envelopes) in envelopes {
            let pipeline = self.pipelines.entry(target).or_insert_with(|| Pipeline::new(now));
            for envelope in envelopes {
                let content = contents.get(&envelope.letter.position);
                pipeline.receive(envelope, content);
            }
        }

        // Sweep at once when the configuration has changed, so that parked letters take the new route before later
        // letters do.
        if summary.config != self.outbox.config || summary.address != self.outbox.address {
            self.sweep();
            self.windows.clear();
            self.progress_at = now;
        }

        // End the overdue leases, whose holders have crashed or given up.
        for (id, _) in summary.leases.iter().filter(|(_, until_ms)| **until_ms <= now_ms()) {
            self.link.push(Step::Lease { id: *id, until_ms: None });
        }

        // The outbox cannot tell a discarded envelope from one that its target has taken.
        let discarded = self.finish_discard();
        self.count_passed_on(summary.passed_on.saturating_sub(self.outbox.passed_on).saturating_sub(discarded));
        self.count_orphaned(summary.orphaned.saturating_sub(self.outbox.orphaned));
        self.outbox = summary;
    }

    fn count_passed_on(&self, count: u64) {
        let counter = match self.strategy() {
            Strategy::AtMostOnce | Strategy::Result => return,
            Strategy::Wait if self.outbox.config.kind != QueueKind::Quorum => return,
            Strategy::Wait | Strategy::AtLeastOnce => &self.cx.node.confirmed,
            Strategy::Release(_) => &self.cx.totals.routed,
        };
        counter.fetch_add(count, Ordering::Relaxed);
    }

    /// Tells the source and the node how far the worker is.
    fn report(&self) {
        if !self.link.is_routing() && !self.pipelines.values().any(Pipeline::has_unsent) {
            self.cx.source.sent_below(self.intake.position());
        }

        let at_targets =
            self.pipelines.iter().filter_map(|(target, pipeline)| Some((pipeline.stalled_since()?, Some(*target))));
        let unrouted = self.intake.parked_since().or((!self.intake.is_empty()).then_some(self.progress_at));
        let stalled = at_targets.chain(unrouted.map(|since| (since, None))).min();

        // A stopping node waits for unconfirmed envelopes, except those from a replicated outbox to a stalled target,
        // which the next leader resends.
        let is_awaited = |pipeline: &Pipeline<Arc<Outgoing>>| {
            pipeline.has_unconfirmed() && (pipeline.is_flowing() || !self.cx.is_replicated)
        };
        let has_work = !self.intake.is_empty() || self.pipelines.values().any(Pipeline::is_flowing);
        let is_busy = !self.link.is_ready() || self.pipelines.values().any(is_awaited) || (has_work && self.may_send());

        let kind =
            if self.outbox.config.strategy == Strategy::Result { OutboxKind::Results } else { OutboxKind::Letters };
        let missing_route = self.intake.parked_since().and_then(|_| self.waiting.missing_route());
        let messages = self.outbox.len;
        self.registration.report(Status { group: self.cx.group, kind, messages, stalled, missing_route, is_busy });
    }
}
