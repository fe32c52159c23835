//! The envelopes for one target that a worker has fetched and not yet settled.
//!
//! While the target keeps up, its envelopes keep the content that was read for routing, and routing waits when too many
//! are unsent. Once the target falls behind, the pipeline drops that content and reads it again later, so the other
//! targets go on at their own speed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use warren_env::time::Instant;
use warren_queues::MsgIds;
use warren_queues::outbox::{Envelope, Letter, Stamp};

use super::link::BATCH;
use super::source::Span;
use super::window::EnvelopeWindow;

/// The most envelopes that wait to be sent. Routing stops when one batch is waiting, but two more batches may already
/// have been routed by then.
pub(super) const CAPACITY: usize = 3 * BATCH;
/// A target that has not replied for this long has fallen behind.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(500);
/// The first pause after a refusal.
pub(super) const MIN_BACKOFF: Duration = Duration::from_millis(500);
/// After a refusal, the window starts at one envelope, and grows by one for so many that the target takes. A target
/// that makes room for one message at a time would otherwise refuse a whole window for each.
const TAKEN_PER_STEP: usize = 16;

/// How the target has answered lately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TargetState {
    /// The target takes envelopes, and gets a whole window of them.
    Flowing,
    /// The target gets nothing more until it has replied.
    Silent,
    /// The target gets a single envelope after each pause or notice of room, so that no later envelope overtakes a
    /// refused one.
    Refusing { since: Instant, backoff: Duration },
}

struct Item<C> {
    envelope: Envelope,
    content: Option<C>,
}

/// The envelopes for one target that the worker has fetched. `C` is a message in memory.
pub(super) struct Pipeline<C> {
    /// The target's name, once this node's metadata has shown it.
    pub name: Option<Arc<str>>,
    /// The number from which the next page begins.
    cursor: u64,
    /// The envelopes that wait to be sent, by number. Those whose content is in memory have the lowest numbers.
    unsent: BTreeMap<u64, Item<C>>,
    /// Sent and without a reply, by number.
    unconfirmed: BTreeMap<u64, Item<C>>,
    /// The numbers that the next call reports to the source as settled.
    settled: MsgIds,
    state: TargetState,
    /// Whether the target has reported room since it was last probed. That notice can overtake the refusal before it.
    has_notice: bool,
    /// The envelopes that the target has taken since it last refused one, or the maximum if it never has.
    taken: usize,
    /// When the target last took an envelope, or the pipeline was opened.
    progress_at: Instant,
}

impl<C: Clone> Pipeline<C> {
    pub fn new(now: Instant) -> Self {
        Pipeline {
            name: None,
            cursor: 0,
            unsent: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            settled: MsgIds::new(),
            state: TargetState::Flowing,
            has_notice: false,
            taken: usize::MAX,
            progress_at: now,
        }
    }

    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        !self.has_unsent() && !self.has_unconfirmed()
    }

    /// Whether the pipeline has envelopes, and its target takes them.
    pub fn is_flowing(&self) -> bool {
        self.state == TargetState::Flowing && !self.is_empty()
    }

    /// When the target last took an envelope, if it has fallen behind.
    pub fn stalled_since(&self) -> Option<Instant> {
        (self.state != TargetState::Flowing).then_some(self.progress_at)
    }

    /// Whether the target takes envelopes as they are routed, so that none has to be read a second time.
    fn keeps_up(&self) -> bool {
        self.state == TargetState::Flowing
            && self.unsent.last_key_value().is_none_or(|(_, last)| last.content.is_some())
    }

    /// The number of unsent envelopes that count towards pausing the routing. It is 0 for a target that has fallen
    /// behind.
    pub fn back_pressure(&self) -> usize {
        if self.keeps_up() { self.unsent.len() } else { 0 }
    }

    /// What to ask for next.
    pub fn query(&self) -> Span {
        Span { from: self.cursor, limit: CAPACITY.saturating_sub(self.unsent.len()) }
    }

    /// Adds an envelope from a fetched page, with its content if that is still in memory.
    pub fn receive(&mut self, envelope: Envelope, content: Option<&C>) {
        debug_assert!(envelope.seq >= self.cursor);
        self.cursor = envelope.seq + 1;

        // Envelopes are sent in order. If an earlier one has yet to be read, keeping this content could use up the
        // memory that the read needs.
        let content = content.filter(|_| self.keeps_up()).cloned();
        self.unsent.insert(envelope.seq, Item { envelope, content });
    }

    /// How many more envelopes may be sent now.
    pub fn room(&self, window: EnvelopeWindow, now: Instant) -> usize {
        let room = self.room_by_count(window.envelopes, now);
        if window.bytes == EnvelopeWindow::WIDE.bytes {
            return room;
        }

        let size = |item: &Item<C>| u64::from(item.envelope.letter.size);
        let mut bytes: u64 = self.unconfirmed.values().map(size).sum();
        let fitting = self.unsent.values().take(room).take_while(|item| {
            let fits = bytes <= window.bytes;
            bytes += size(item);
            fits
        });
        fitting.count()
    }

    fn room_by_count(&self, window: usize, now: Instant) -> usize {
        let window = window.min(1 + self.taken / TAKEN_PER_STEP);
        match self.state {
            TargetState::Flowing => window.saturating_sub(self.unconfirmed.len()),
            TargetState::Silent | TargetState::Refusing { .. } if self.has_unconfirmed() => 0,
            TargetState::Silent => window,
            TargetState::Refusing { since, backoff } => {
                usize::from(self.has_notice || now.duration_since(since) >= backoff)
            }
        }
    }

    /// The letters to read before anything can be sent.
    pub fn unread(&self) -> impl Iterator<Item = &Letter> {
        self.unsent.values().take_while(|item| item.content.is_none()).map(|item| &item.envelope.letter)
    }

    /// Takes the contents of the first [unread](Self::unread) letters. `None` stands for a lost message, whose envelope
    /// is settled without being sent.
    pub fn fill(&mut self, contents: Vec<Option<C>>) {
        let mut lost = Vec::new();
        for ((seq, item), content) in self.unsent.iter_mut().zip(contents) {
            lost.extend(content.is_none().then_some(*seq));
            item.content = content;
        }
        for seq in lost {
            self.unsent.remove(&seq);
            self.settled.push(seq);
        }
    }

    /// Takes the first envelope if it has its content. It is unconfirmed from now on.
    pub fn send(&mut self) -> Option<(Stamp, C)> {
        let first = self.unsent.first_entry()?;
        let content = first.get().content.clone()?;
        let (seq, item) = first.remove_entry();
        if let TargetState::Refusing { .. } = self.state {
            self.has_notice = false;
        }

        // The floor is the lowest number in the pipeline. Pages arrive in order, so all lower numbers are settled.
        let floor = self.unconfirmed.first_key_value().map_or(seq, |(lowest, _)| seq.min(*lowest));
        let stamp = Stamp { epoch: item.envelope.epoch, seq, floor };
        self.unconfirmed.insert(seq, item);
        Some((stamp, content))
    }

    /// The target has taken an envelope, or has refused it for good.
    pub fn settle(&mut self, seq: u64, now: Instant) {
        if self.unconfirmed.remove(&seq).is_some() {
            self.settled.push(seq);
            self.state = TargetState::Flowing;
            self.taken = self.taken.saturating_add(1);
            self.progress_at = now;
        }
    }

    /// Puts a refused envelope back to be sent again after a pause.
    pub fn retry(&mut self, seq: u64, max_backoff: Duration, now: Instant) {
        let Some(Item { envelope, .. }) = self.unconfirmed.remove(&seq) else { return };
        self.drop_unsent_contents();
        self.unsent.insert(seq, Item { envelope, content: None });
        self.taken = 0;

        // The pause doubles with each refused probe.
        let backoff = match self.state {
            // Keep the current pause: this envelope was sent before it began.
            TargetState::Refusing { since, backoff } if now.duration_since(since) < backoff => return,
            TargetState::Refusing { backoff, .. } => backoff.saturating_mul(2),
            TargetState::Flowing | TargetState::Silent => MIN_BACKOFF,
        };
        self.state = TargetState::Refusing { since: now, backoff: backoff.min(max_backoff) };
    }

    /// Ends the pause, because the target may have room now.
    pub fn notice_room(&mut self) {
        self.has_notice = true;
    }

    /// Shortens the pause to the minimum, because a policy may have changed the target's length limit.
    pub fn reset_backoff(&mut self) {
        if let TargetState::Refusing { backoff, .. } = &mut self.state {
            *backoff = MIN_BACKOFF.min(*backoff);
        }
    }

    /// Marks the target as silent if it has taken no envelope for [`SILENCE_TIMEOUT`]. Returns whether this call marked
    /// it.
    pub fn detect_silence(&mut self, now: Instant) -> bool {
        let fell_silent = self.is_flowing() && now.duration_since(self.progress_at) >= SILENCE_TIMEOUT;
        if fell_silent {
            self.state = TargetState::Silent;
            self.drop_unsent_contents();
        }
        fell_silent
    }

    fn drop_unsent_contents(&mut self) {
        for item in self.unsent.values_mut().take_while(|item| item.content.is_some()) {
            item.content = None;
        }
    }

    /// Stops accounting for the memory of what was sent.
    pub fn drop_unconfirmed_contents(&mut self) {
        self.unconfirmed.values_mut().for_each(|item| item.content = None);
    }

    /// How many envelopes were settled since the last call.
    pub fn settled_len(&self) -> u64 {
        self.settled.runs().iter().map(|run| run.count).sum()
    }

    /// The numbers that were settled since the last call.
    pub fn take_settled(&mut self) -> Option<MsgIds> {
        (!self.settled.is_empty()).then(|| std::mem::take(&mut self.settled))
    }
}

#[cfg(test)]
mod tests {
    use warren_queues::outbox::Epoch;
    use warren_queues::quorum::DeadReason;

    use super::*;

    const WINDOW: usize = 3;

    fn receive(pipeline: &mut Pipeline<()>, seqs: std::ops::Range<u64>) {
        let letter = Letter {
            position: 0,
            size: 0,
            delivery_count: 0,
            expires_at_ms: None,
            reason: DeadReason::Expired,
            annotations: None,
            awaits_route: false,
        };
        seqs.for_each(|seq| pipeline.receive(Envelope { seq, epoch: Epoch(1), letter: letter.clone() }, Some(&())));
    }

    /// Reads and sends all that may go. Returns each number with its floor.
    fn send(pipeline: &mut Pipeline<()>, now: Instant) -> Vec<(u64, u64)> {
        let room = pipeline.room(EnvelopeWindow { envelopes: WINDOW, ..EnvelopeWindow::WIDE }, now);
        let contents = pipeline.unread().take(room).map(|_| Some(())).collect();
        pipeline.fill(contents);
        (0..room).filter_map(|_| pipeline.send()).map(|(stamp, ())| (stamp.seq, stamp.floor)).collect()
    }

    #[test]
    fn a_refused_envelope_holds_the_floor_and_is_probed_alone_with_longer_pauses() {
        let start = Instant::now();
        let pipeline = &mut Pipeline::new(start);
        receive(pipeline, 5..10);
        assert_eq!(send(pipeline, start), [(5, 5), (6, 5), (7, 5)]);

        pipeline.settle(6, start);
        pipeline.retry(5, Duration::MAX, start);
        pipeline.retry(7, Duration::MAX, start);
        assert!(send(pipeline, start).is_empty());
        assert_eq!(send(pipeline, start + MIN_BACKOFF), [(5, 5)]);

        pipeline.retry(5, Duration::MAX, start + MIN_BACKOFF);
        assert!(send(pipeline, start + 2 * MIN_BACKOFF).is_empty());
        let later = start + 3 * MIN_BACKOFF;
        assert_eq!(send(pipeline, later), [(5, 5)]);

        pipeline.settle(5, later);
        assert_eq!(send(pipeline, later), [(7, 7)]);
        assert_eq!(pipeline.take_settled(), Some(MsgIds::from_iter([6, 5])));
    }

    #[test]
    fn a_notice_of_room_allows_one_probe_and_the_window_grows_back() {
        let now = Instant::now();
        let pipeline = &mut Pipeline::new(now);
        receive(pipeline, 0..100);
        send(pipeline, now);

        pipeline.notice_room();
        (0..3).for_each(|seq| pipeline.retry(seq, Duration::MAX, now));
        assert_eq!(send(pipeline, now), [(0, 0)]);
        pipeline.retry(0, Duration::MAX, now);
        assert!(send(pipeline, now).is_empty());

        pipeline.notice_room();
        for _ in 0..2 * TAKEN_PER_STEP {
            send(pipeline, now).into_iter().for_each(|(seq, _)| pipeline.settle(seq, now));
        }
        assert_eq!(send(pipeline, now).len(), WINDOW);
    }

    #[test]
    fn a_silent_target_holds_up_routing_only_once_it_has_caught_up() {
        let start = Instant::now();
        let pipeline = &mut Pipeline::new(start);
        receive(pipeline, 0..4);
        send(pipeline, start);
        assert_eq!(pipeline.back_pressure(), 1);

        let later = start + SILENCE_TIMEOUT;
        assert!(pipeline.detect_silence(later));
        (0..3).for_each(|seq| pipeline.settle(seq, later));
        receive(pipeline, 4..5);
        assert_eq!((pipeline.back_pressure(), pipeline.unread().count()), (0, 2));

        send(pipeline, later);
        receive(pipeline, 5..6);
        assert_eq!(pipeline.back_pressure(), 1);
    }
}
