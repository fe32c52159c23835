//! The second stage: publishes envelopes to their targets, and decides what becomes of those that are refused.

use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxHashMap;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::GroupId;
use warren_queues::outbox::{Letter, Step};
use warren_raft::defect::Defect;

use super::Worker;
use crate::dead_letter::DropCause;
use crate::outbox::pipeline::MIN_BACKOFF;
use crate::outbox::reader::CHUNK;
use crate::outbox::source::Strategy;
use crate::outbox::window::EnvelopeWindow;
use crate::queue_rpc::restarts::HomeStatus;
use crate::session::confirms::{Cause, Token};

impl Worker {
    /// Sends each target what it has room for. Returns whether anything changed.
    pub(super) async fn send_envelopes(&mut self) -> bool {
        let targets: Vec<GroupId> =
            self.pipelines.iter().filter(|(_, pipeline)| pipeline.has_unsent()).map(|(target, _)| *target).collect();

        let mut has_advanced = false;
        for target in targets {
            match self.find_queue(target) {
                Some(queue) => {
                    has_advanced |= self.read_for(&queue).await;
                    has_advanced |= self.send_to(&queue);
                }
                None => has_advanced |= self.redirect_if_deleted(target).await,
            }
        }
        has_advanced
    }

    fn find_queue(&self, target: GroupId) -> Option<Arc<QueueTarget>> {
        self.cx.router.metadata().projections().peek().queue_of_group(target).cloned()
    }

    /// How many envelopes a target may be sent now.
    fn room_at(&mut self, target: GroupId) -> usize {
        if self.session.is_saturated_for_all_queues() || self.session.is_blocked_at(target) {
            return 0;
        }
        let strategy = self.strategy();
        let window = *self.windows.entry(target).or_insert_with(|| {
            let router = &self.cx.router;
            let settings = router.metadata().quorum_settings(target);
            EnvelopeWindow::new(strategy, router.settings.dead_letter_prefetch, settings.as_ref())
        });
        self.pipelines.get(&target).map_or(0, |pipeline| pipeline.room(window, Instant::now()))
    }

    /// Reads the next envelopes of a target that has fallen behind, or that an earlier worker has routed.
    async fn read_for(&mut self, queue: &QueueTarget) -> bool {
        let room = self.room_at(queue.group);
        let Some(pipeline) = self.pipelines.get_mut(&queue.group) else { return false };

        let letters: Vec<Letter> = pipeline.unread().take(room.min(CHUNK)).cloned().collect();
        let contents = self.reader.read(&self.cx, &self.outbox, &letters, pipeline.has_unconfirmed()).await;
        let has_read = !contents.is_empty();
        pipeline.fill(contents);
        has_read
    }

    /// Publishes the envelopes that are in memory, as far as the target has room. Returns whether there were any.
    fn send_to(&mut self, queue: &Arc<QueueTarget>) -> bool {
        let room = self.room_at(queue.group);
        let is_stamped = self.uses_stamps();
        // A full target with `reject-publish-dlx` dead-letters a stamped envelope and confirms it. It refuses any other,
        // and must not dead-letter that too, or each retry would make another dead letter.
        self.session.set_retries_refused_copies(!is_stamped && self.strategy() != Strategy::AtMostOnce);
        let defect = if self.cx.is_replicated { Defect::SettleDeadLetters } else { Defect::ReleaseDeadLetters };
        let settles_early = defect.is_injected();

        let Some(pipeline) = self.pipelines.get_mut(&queue.group) else { return false };
        pipeline.name = Some(Arc::clone(&queue.name));

        let mut sent = 0;
        while sent < room
            && !self.session.is_blocked_at(queue.group)
            && let Some((stamp, content)) = pipeline.send()
        {
            let mut message = content.copy_for(queue);
            if is_stamped {
                message.head = stamp.prefix(&message.head);
            }
            if let Some(token) = self.session.publish(std::slice::from_ref(queue), message) {
                self.tokens.insert(token, (queue.group, stamp.seq));
            }
            if settles_early {
                pipeline.settle(stamp.seq, Instant::now());
            }
            sent += 1;
        }
        sent > 0
    }

    /// Whether envelopes carry stamps, by which targets recognise repeats.
    fn uses_stamps(&self) -> bool {
        self.cx.is_replicated && !Defect::UnstampedCopies.is_injected()
    }

    /// Redirects the envelopes of a deleted target to the queue that now has its name. If there is no such queue, the
    /// outbox routes those letters again that no other target has settled. Returns whether the target was given up.
    async fn redirect_if_deleted(&mut self, target: GroupId) -> bool {
        // First wait for the replies to the envelopes in flight, which the target may yet confirm. Then let the
        // metadata catch up, because an earlier leader may have routed to a new queue that this node does not know yet.
        let is_answered = self.pipelines.get(&target).is_some_and(|pipeline| !pipeline.has_unconfirmed());
        let metadata = self.cx.router.metadata();
        if !is_answered || !self.fence.pass(metadata, self.cx.group).await || metadata.has_queue(target) {
            return false;
        }

        let Some(mut pipeline) = self.pipelines.remove(&target) else { return false };
        if let Some(seqs) = pipeline.take_settled() {
            self.link.push(Step::Settle { target, seqs });
        }
        let successor = pipeline.name.and_then(|name| metadata.queue_target(&self.cx.name.vhost, &name));
        self.link.redirect(target, successor.map(|queue| queue.group));
        true
    }

    /// Takes the targets' replies from the session.
    pub(super) fn take_confirms(&mut self) {
        let Some(resolved) = self.session.take_confirms() else { return };
        let now = Instant::now();

        for (target, seq) in resolved.acks.iter().filter_map(|token| self.tokens.remove(token)) {
            self.pipelines.entry(target).and_modify(|pipeline| pipeline.settle(seq, now));
        }

        // A refused envelope is tried again or dropped, by the strategy and the cause.
        let causes: FxHashMap<Token, Cause> =
            resolved.failures.iter().map(|failure| (failure.token, failure.cause)).collect();
        let mut dropped = 0;
        for token in &resolved.nacks {
            let Some((target, seq)) = self.tokens.remove(token) else { continue };
            let max_backoff = self.max_backoff(target, causes.get(token).copied().unwrap_or(Cause::Unavailable));
            let Some(pipeline) = self.pipelines.get_mut(&target) else { continue };
            match max_backoff {
                Some(max_backoff) => pipeline.retry(seq, max_backoff, now),
                None => {
                    pipeline.settle(seq, now);
                    dropped += 1;
                }
            }
        }
        self.cx.dropped(&self.outbox, DropCause::Refused, dropped);
    }

    /// The longest pause before a refused envelope is sent again; `None` if it is dropped.
    fn max_backoff(&self, target: GroupId, cause: Cause) -> Option<Duration> {
        let is_lost =
            || self.find_queue(target).is_some_and(|queue| self.cx.router.home_status(&queue) == HomeStatus::Lost);
        match (self.strategy(), cause) {
            (Strategy::AtMostOnce, Cause::Full) => None,
            (Strategy::AtMostOnce, Cause::Unavailable) if is_lost() => None,
            // Keep the pause short if the source queue is deleted. Its drain could time out during a long pause, even
            // though the target has room by then.
            _ if self.outbox.config.is_deleted => Some(MIN_BACKOFF),
            (Strategy::Wait | Strategy::AtLeastOnce, Cause::Full) => Some(self.cx.router.settings.dead_letter_retry),
            _ => Some(MIN_BACKOFF),
        }
    }

    /// Notices targets that have fallen silent, and policies that may have made room in a full one.
    pub(super) fn review_pipelines(&mut self) {
        let now = Instant::now();
        let generation = self.cx.router.metadata().projections().generation();
        let has_changed = std::mem::replace(&mut self.generation, generation) != generation;
        if has_changed {
            self.windows.clear();
        }
        let has_unrelated_targets = matches!(self.outbox.config.strategy, Strategy::Release(_) | Strategy::Result);

        for pipeline in self.pipelines.values_mut() {
            if has_changed {
                pipeline.reset_backoff();
            }
            // Released messages and results go to many applications, so a silent target must not hold the memory that
            // other targets need. The session's window still bounds what was sent to that target.
            if pipeline.detect_silence(now) && has_unrelated_targets {
                pipeline.drop_unconfirmed_contents();
            }
        }
    }
}
