//! A worker's cursor over the letters that have no targets yet.
//!
//! A letter without a route is *parked*: the cursor just moves past it, so it costs the worker no memory and holds up
//! no other. When a change of topology may have given it a route, the cursor goes back to the start for a *sweep*.

use std::collections::VecDeque;
use std::time::Duration;

use warren_env::time::Instant;
use warren_queues::outbox::Letter;

use super::link::BATCH;
use super::source::Span;

/// The most letters that are held: one batch is routed while the next is fetched.
const CAPACITY: usize = 2 * BATCH;
/// The pause after a sweep grows by this much for each letter that stays parked. A sweep reads every body, so constant
/// changes of topology must not cause constant sweeps.
const PAUSE_PER_LETTER: Duration = Duration::from_micros(200);

#[derive(Default)]
pub(super) struct Intake {
    /// Fetched and not yet routed, with their ids.
    letters: VecDeque<(u64, Letter)>,
    /// The id from which the next page begins.
    cursor: u64,
    /// How many letters the last query asked for.
    asked: usize,
    /// The last page was full, so the outbox may have more.
    has_more: bool,
    parked: Option<Parked>,
}

/// The letters behind the cursor that are still without a route.
struct Parked {
    /// When the first of them was parked.
    since: Instant,
    /// Letters that were parked since the last sweep began.
    count: u32,
    /// The metadata generation in which the first letter in `count` had no route. `None` if that metadata may have been
    /// outdated.
    generation: Option<u64>,
    /// The letter id at which the latest sweep ends. A sweep is a new attempt to route the parked letters.
    sweep_end: u64,
    /// No sweep begins before this.
    paused_until: Instant,
}

impl Intake {
    /// The next letters to route.
    pub fn letters(&self) -> impl Iterator<Item = &Letter> {
        self.letters.iter().map(|(_, letter)| letter)
    }

    pub fn pop(&mut self) -> Option<(u64, Letter)> {
        self.letters.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.letters.is_empty()
    }

    /// Every letter with a lower id is routed or parked.
    pub fn position(&self) -> u64 {
        self.letters.front().map_or(self.cursor, |(id, _)| *id)
    }

    /// Whether to call the source just to fetch more letters.
    pub fn wants_more(&self) -> bool {
        self.has_more && self.letters.len() <= CAPACITY / 2
    }

    /// What to ask for next.
    pub fn query(&mut self) -> Span {
        self.asked = CAPACITY - self.letters.len();
        Span { from: self.cursor, limit: self.asked }
    }

    /// Adds the letters of a fetched page. `next_id` is above the ids of all letters in the outbox.
    pub fn receive(&mut self, letters: Vec<(u64, Letter)>, next_id: u64) {
        debug_assert!(letters.len() <= self.asked);
        self.has_more = letters.len() == self.asked;
        self.cursor = if self.has_more { letters.last().map_or(self.cursor, |(id, _)| id + 1) } else { next_id };
        self.letters.extend(letters);
    }

    /// Leaves the letter that was just popped in the outbox until the metadata is past `generation`. With `None`, the
    /// next sweep does not wait for a metadata change.
    pub fn park(&mut self, id: u64, generation: Option<u64>, now: Instant) {
        let parked =
            self.parked.get_or_insert(Parked { since: now, count: 0, generation, sweep_end: 0, paused_until: now });
        if parked.count == 0 || generation.is_none() {
            parked.generation = generation;
        }
        parked.count = parked.count.saturating_add(1);

        // Extend the pause only for letters of the latest sweep. If new letters extended it, a steady flow of them
        // would prevent every sweep.
        if id < parked.sweep_end {
            parked.paused_until = now + PAUSE_PER_LETTER * parked.count;
        }
    }

    /// Since when there have been parked letters.
    pub fn parked_since(&self) -> Option<Instant> {
        self.parked.as_ref().map(|parked| parked.since)
    }

    /// Whether some parked letters have yet to be tried again.
    pub fn is_sweeping(&self) -> bool {
        self.parked.as_ref().is_some_and(|parked| self.position() < parked.sweep_end)
    }

    /// Whether every letter of the outbox, as of the last page, is routed or parked.
    pub fn has_caught_up(&self) -> bool {
        self.asked > 0 && self.letters.is_empty() && !self.has_more
    }

    /// Forgets the parked letters, which are being dropped. Returns how many there are. No sweep may be under way.
    pub fn forget_parked(&mut self) -> u64 {
        debug_assert!(!self.is_sweeping());
        self.parked.take().map_or(0, |parked| parked.count.into())
    }

    /// Whether to begin a sweep. `may_have_route` tells whether the metadata at `generation` may route a parked letter,
    /// and is called once for each change.
    pub fn is_sweep_due(&mut self, generation: u64, now: Instant, may_have_route: impl FnOnce() -> bool) -> bool {
        if self.is_sweeping() {
            return false;
        }
        self.parked.take_if(|parked| parked.count == 0);
        let Some(parked) = &mut self.parked else { return false };
        if parked.generation == Some(generation) || now < parked.paused_until {
            return false;
        }

        let is_due = parked.generation.is_none() || may_have_route();
        if !is_due {
            parked.generation = Some(generation);
        }
        is_due
    }

    /// Goes back to the first parked letter, if there is one. No query may be under way.
    pub fn sweep(&mut self) {
        let position = self.position();
        let Some(parked) = &mut self.parked else { return };
        parked.count = 0;
        parked.sweep_end = parked.sweep_end.max(position);

        self.letters.clear();
        self.cursor = 0;
        self.has_more = true;
    }
}

#[cfg(test)]
mod tests {
    use warren_queues::quorum::DeadReason;

    use super::*;

    /// Fetches from an outbox of `total` letters, and finds a route for none. Returns the ids that it tried.
    fn park_all(intake: &mut Intake, total: u64, generation: u64, now: Instant) -> Vec<u64> {
        if intake.is_sweep_due(generation, now, || true) {
            intake.sweep();
        }
        let letter = Letter {
            position: 0,
            size: 0,
            delivery_count: 0,
            expires_at_ms: None,
            reason: DeadReason::Expired,
            annotations: None,
            awaits_route: false,
        };
        let span = intake.query();
        intake.receive((span.from..total).take(span.limit).map(|id| (id, letter.clone())).collect(), total);

        let ids: Vec<u64> = std::iter::from_fn(|| intake.pop()).map(|(id, _)| id).collect();
        ids.iter().for_each(|id| intake.park(*id, Some(generation), now));
        ids
    }

    #[test]
    fn parked_letters_are_tried_again_only_after_a_change_of_topology_and_a_pause() {
        let intake = &mut Intake::default();
        let start = Instant::now();
        assert_eq!(park_all(intake, 2, 1, start), [0, 1]);
        assert_eq!(park_all(intake, 3, 1, start), [2]);
        assert_eq!(park_all(intake, 3, 2, start), [0, 1, 2]);

        assert!(park_all(intake, 3, 3, start).is_empty());
        assert_eq!(park_all(intake, 3, 3, start + Duration::from_secs(1)), [0, 1, 2]);
    }

    #[test]
    fn a_change_of_topology_that_brings_no_route_is_examined_once_and_causes_no_sweep() {
        let intake = &mut Intake::default();
        let now = Instant::now();
        park_all(intake, 2, 1, now);
        assert!(!intake.is_sweep_due(2, now, || false));
        assert!(!intake.is_sweep_due(2, now, || true));
        assert!(intake.is_sweep_due(3, now, || true));
    }

    #[test]
    fn a_sweep_ends_before_the_next_begins() {
        let intake = &mut Intake::default();
        let total = CAPACITY as u64 + 1;
        let start = Instant::now();
        let first_ids = [1, 1, 2, 3, 3].map(|generation| {
            park_all(intake, total, generation, start + Duration::from_secs(60 * generation)).first().copied()
        });
        assert_eq!(first_ids, [Some(0), Some(total - 1), Some(0), Some(total - 1), None]);
    }
}
