//! What must hold after every command.

use std::collections::{BTreeMap, BTreeSet};

use warren_proto::ids::{Reference, SessionRef};

use super::consumer::{Kind, Lifecycle};
use super::messages::{Gates, Message, Place, Progress, When};
use super::state::Queue;
use crate::consumer::ConsumerKey;
use crate::consumers::Schedulable;

/// An invariant that does not hold.
#[derive(Debug, thiserror::Error)]
enum Violation {
    /// A running count differs from the recount. The values are of many types, so they are kept as they print.
    #[error("{what}: {counted}, expected {expected}")]
    Mismatch { what: &'static str, counted: String, expected: String },
    #[error("{count} dead messages are kept")]
    DeadMessagesKept { count: u64 },
    #[error("counts of a message: {0:?}")]
    MoreFailuresThanDeliveries(Message),
    #[error("nobody holds it, but it must be answered: {0:?}")]
    DeadlineWithoutConsumer(Message),
    #[error("timers go off late: {expiry:?}, {deadline:?}")]
    LateTimers { expiry: Option<u64>, deadline: Option<u64> },
    #[error("ready message {reference:?} comes after {last:?}")]
    OutOfOrder { reference: Reference, last: Reference },
    #[error("message {0:?} is ready and not")]
    ReadyAndElsewhere(Reference),
    #[error("message {0:?} is in two places")]
    InTwoPlaces(Reference),
    #[error("message {newest:?} is newer than {applied:?}")]
    FutureMessage { newest: Reference, applied: Reference },
    #[error("consumer {0:?} waits for a turn in a queue that has none")]
    WaitingWithoutSingleActive(ConsumerKey),
    #[error("several consumers are active: {0:?}")]
    SeveralActive(Vec<ConsumerKey>),
    #[error("consumer {0:?} is twice in the service queue")]
    TwiceInService(ConsumerKey),
    #[error("ids of consumer {key:?}: {ids:?}, next {next}")]
    InvalidIds { key: ConsumerKey, ids: Vec<u64>, next: u64 },
    #[error("consumer {key:?} is newer than {applied:?}")]
    FutureConsumer { key: ConsumerKey, applied: Reference },
    #[error("consumer {0:?} has no reason to stay")]
    FinishedConsumer(ConsumerKey),
    #[error("timed out messages of consumer {key:?}: {ids:?}")]
    InvalidTimedOut { key: ConsumerKey, ids: BTreeSet<u64> },
    #[error("dequeue {key:?} holds {held} messages")]
    InvalidDequeue { key: ConsumerKey, held: usize },
    #[error("unknown consumers in the service queue: {0:?}")]
    UnknownInService(BTreeMap<ConsumerKey, i32>),
    #[error("the number of blocked enqueuers")]
    BlockedEnqueuers,
    #[error("session {0:?} has no reason to be known")]
    UnusedSession(SessionRef),
    #[error("session {0:?} is not known")]
    UnknownSession(SessionRef),
    #[error("message {0:?} has left, but still has a key or heads a group")]
    StaleGate(Reference),
    #[error("message {0:?} is not where its token or claim says")]
    StaleDeferral(Reference),
    #[error("consumer {0:?} has ended, but still claims")]
    StaleClaimant(ConsumerKey),
}

impl Queue {
    /// Recounts everything. For tests and simulation: it takes time in proportion to the messages in the queue.
    pub fn check_invariants(&self) -> Result<(), String> {
        self.check_all().map_err(|violation| violation.to_string())
    }

    fn check_all(&self) -> Result<(), Violation> {
        let bands = self.check_single_place()?;
        self.check_counters(&bands)?;
        self.check_counts()?;
        self.check_gates()?;
        self.check_options()?;
        self.check_deferrals()?;
        same("consistent outbox", self.outbox.is_consistent(), true)?;
        same("consistent results", self.results().is_consistent(), true)?;
        self.check_consumers()?;
        self.check_single_active()?;
        self.check_sessions()
    }

    /// Every message that is in the queue, wherever it is there. For tests and simulation, like all here.
    pub fn references(&self) -> impl Iterator<Item = Reference> {
        let pending = self.messages.gates().into_iter().flat_map(Gates::messages).map(|pending| pending.reference);
        self.messages
            .bands()
            .messages()
            .map(|m| m.reference)
            .chain(self.scattered().map(|m| m.reference))
            .chain(pending)
            .chain(self.outbox_messages().map(|(reference, _)| reference))
    }

    /// Keys and groups are those of messages that are in the queue: a group whose head is gone would wait for ever.
    fn check_gates(&self) -> Result<(), Violation> {
        let Some(gates) = self.messages.gates() else { return Ok(()) };
        same("consistent keys", gates.keys.is_consistent(), true)?;
        same("consistent groups", gates.groups.is_consistent(), true)?;
        same("scheduled bytes", gates.scheduled_bytes, gates.scheduled.iter().map(|m| u64::from(m.size)).sum())?;
        let max_keys = gates.features.deduplication.map_or(0, |deduplication| deduplication.max_keys);
        same("keys beyond the limit", gates.keys.len().saturating_sub(max_keys), 0)?;

        let all = sorted(self.references());
        let dead = sorted(self.dead_references());
        let blocked = sorted(gates.groups.messages().map(|pending| pending.reference));
        let has_left =
            |reference: &Reference| all.binary_search(reference).is_err() || dead.binary_search(reference).is_ok();
        let mut heads = gates.groups.iter().map(|(head, ..)| head);
        let stale = heads.find(|head| has_left(head) || blocked.binary_search(head).is_ok());
        stale
            .or_else(|| gates.keys.references().find(has_left))
            .map_or(Ok(()), |stale| Err(Violation::StaleGate(stale)))
    }

    /// Each message of a fair group is where its group has it, and only a message that was never ready has an id.
    fn check_options(&self) -> Result<(), Violation> {
        let Some(gates) = self.messages.gates().filter(|gates| !gates.optional.is_unused()) else { return Ok(()) };
        let state = &gates.optional;
        same("consistent fair groups", state.fair.is_consistent(state.options.group_concurrency), true)?;
        same("consistent schedule ids", state.ids.is_consistent(), true)?;

        let scheduled = gates.scheduled.iter().map(|pending| pending.reference);
        let delayed = sorted(scheduled.chain(self.messages.delayed().values().map(|m| m.reference)));
        let offered = sorted(self.messages.bands().admitted().map(|(.., m)| m.reference));
        let held = sorted(self.held_by_consumers().map(|m| m.reference));
        let deliverable = gates.deferrals.iter().filter(|(_, d)| matches!(d.claim, Some((_, Progress::Deliverable))));
        let reserved = sorted(deliverable.map(|(reference, _)| reference));
        let is_elsewhere = |(reference, place): &(Reference, Place)| {
            let expected = match place {
                Place::Delayed => &delayed,
                Place::Offered => &offered,
                Place::Held => &held,
                Place::Reserved => &reserved,
            };
            expected.binary_search(reference).is_err()
        };
        let misplaced = state.fair.members().filter(is_elsewhere).map(|(reference, _)| reference).min();

        let pending = sorted(gates.never_ready().map(|pending| pending.reference));
        let stale = misplaced.or_else(|| state.ids.references().find(|named| pending.binary_search(named).is_err()));
        stale.map_or(Ok(()), |stale| Err(Violation::StaleGate(stale)))
    }

    /// A deferred message is delayed or blocked in an ordered group, and only an attached consumer has claimed it.
    fn check_deferrals(&self) -> Result<(), Violation> {
        let Some(gates) = self.messages.gates().filter(|gates| !gates.deferrals.is_unused()) else { return Ok(()) };
        same("consistent deferrals", gates.deferrals.is_consistent(), true)?;

        let blocked: BTreeSet<_> = gates.groups.messages().map(|p| (p.not_before_ms, p.reference)).collect();
        let places: BTreeMap<_, _> = gates.optional.fair.members().collect();
        for (reference, deferral) in gates.deferrals.iter() {
            let progress = self.messages.progress(reference, deferral.due_ms);
            let is_missing = progress == Progress::Blocked && !blocked.contains(&(deferral.due_ms, reference));
            let is_misplaced = matches!(places.get(&reference), Some(Place::Offered | Place::Held));
            if is_missing || is_misplaced || deferral.claim.is_some_and(|(_, noted)| noted != progress) {
                return Err(Violation::StaleDeferral(reference));
            }
        }

        let has_ended = |key: &ConsumerKey| match self.consumers.get(*key) {
            Some(consumer) => !consumer.attached() && self.has_claims(*key),
            None => true,
        };
        gates.deferrals.consumers().find(has_ended).map_or(Ok(()), |key| Err(Violation::StaleClaimant(key)))
    }

    /// The references of the dead letters that the queue keeps.
    pub fn dead_references(&self) -> impl Iterator<Item = Reference> {
        self.dlx.iter().map(|(_, m)| m.reference).chain(self.outbox.stored().map(|letter| Reference(letter.position)))
    }

    /// Messages and bytes equal the sums over the containers.
    fn check_counters(&self, ready: &BandTotals) -> Result<(), Violation> {
        let sum = |messages: &mut dyn Iterator<Item = &Message>| {
            messages.fold((0u64, 0u64), |(n, bytes), m| (n + 1, bytes + u64::from(m.size)))
        };
        let returned = sum(&mut self.messages.returns().iter());
        let delayed = sum(&mut self.messages.delayed().values());
        let held = sum(&mut self.held_by_consumers());
        let dead = sum(&mut self.dlx.iter().map(|(_, m)| m));

        let totals = self.messages.totals();
        same("ready messages", self.messages.ready(), ready.messages + returned.0)?;
        same("ready bytes", totals.ready_bytes, ready.bytes + returned.1)?;
        let pending = self.messages.gates().map_or(0, |gates| gates.messages().count() as u64);
        same("waiting messages", self.messages.waiting(), ready.messages + returned.0 + delayed.0 + pending)?;
        same("delayed bytes", totals.delayed_bytes, delayed.1)?;
        same("held messages", totals.held, held.0)?;
        same("held bytes", totals.held_bytes, held.1)?;
        same("dead messages", self.dlx.len(), dead.0)?;
        same("dead bytes", self.dlx.bytes(), dead.1)?;
        let returned_expiring = self.messages.returns().iter().filter(|m| m.expiry != When::NEVER).count() as u64;
        same("messages that expire", self.messages.expiring(), ready.expiring + returned_expiring)?;
        let earliest = self.messages.returns().iter().filter_map(|m| m.expiry.get()).chain(ready.earliest_expiry).min();
        let bound = self.messages.earliest_expiry();
        same("bound on expiry times", bound.into_iter().chain(earliest).min(), bound)?;

        if dead.0 > 0 && !self.keeps_dead_letters() {
            return Err(Violation::DeadMessagesKept { count: dead.0 });
        }
        Ok(())
    }

    fn held_by_consumers(&self) -> impl Iterator<Item = &Message> {
        self.consumers.iter().flat_map(|c| c.held.iter().map(|(_, m)| m))
    }

    /// Messages outside the bands.
    fn scattered(&self) -> impl Iterator<Item = &Message> {
        let dead = self.dlx.iter().map(|(_, m)| m);
        self.messages
            .returns()
            .iter()
            .chain(self.messages.delayed().values())
            .chain(self.held_by_consumers())
            .chain(dead)
    }

    /// No more deliveries of a message failed than there were; only what is held has a deadline, and the timers go off
    /// in time.
    fn check_counts(&self) -> Result<(), Violation> {
        if let Some(message) = self.scattered().find(|m| m.delivery_count > m.acquired_count) {
            return Err(Violation::MoreFailuresThanDeliveries(message.clone()));
        }
        let poison = self.unpacked().filter(|message| self.config.keeps_poison && message.is_poison());
        same("poison messages", self.poison_messages(), poison.count() as u64)?;

        let waiting = self.messages.returns().iter().chain(self.messages.delayed().values());
        if let Some(message) = waiting.chain(self.dlx.iter().map(|(_, m)| m)).find(|m| m.deadline != When::NEVER) {
            return Err(Violation::DeadlineWithoutConsumer(message.clone()));
        }

        let late = |due: Option<u64>, armed: Option<u64>| due.is_some_and(|due| armed.is_none_or(|armed| armed > due));
        if late(self.next_due(), self.armed_expiry) || late(self.next_deadline(), self.armed_deadline) {
            return Err(Violation::LateTimers { expiry: self.armed_expiry, deadline: self.armed_deadline });
        }
        Ok(())
    }

    /// Checks that each message is in one place and is no newer than the last command. Returns the totals of the bands,
    /// which saves a second pass over most messages.
    fn check_single_place(&self) -> Result<BandTotals, Violation> {
        let mut places: Vec<_> =
            self.scattered().map(|m| m.reference).chain(self.messages.gated_references()).collect();
        places.extend(self.outbox_messages().map(|(reference, _)| reference));
        let mut newest = places.iter().copied().max().unwrap_or_default();
        places.sort_unstable();

        let mut bands = BandTotals::default();
        for (.., message) in self.messages.bands().admitted() {
            bands.add(message.size, message.expiry);
        }

        // Most queues have one band, which is already sorted. Then only the messages outside that band need sorting to
        // find duplicates.
        let one_band = self.messages.bands().iter().count() <= 1;
        let mut all = Vec::new();
        for (_, band) in self.messages.bands().iter() {
            let mut last = Reference::default();
            let mut beside = places.iter().copied().peekable();
            band.outlines().try_for_each(|(reference, size, expiry)| {
                bands.add(size, expiry);
                if reference <= last {
                    return Err(Violation::OutOfOrder { reference, last });
                }
                last = reference;
                while beside.next_if(|place| *place < reference).is_some() {}
                if beside.peek() == Some(&reference) {
                    return Err(Violation::ReadyAndElsewhere(reference));
                }
                if !one_band {
                    all.push(reference);
                }
                Ok(())
            })?;
            newest = newest.max(last);
        }

        all.append(&mut places);
        all.sort_unstable();
        if let Some(twice) = all.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(Violation::InTwoPlaces(twice[0]));
        }
        if newest > self.applied { Err(Violation::FutureMessage { newest, applied: self.applied }) } else { Ok(bands) }
    }

    /// One consumer of a single active queue is served at most; in other queues none waits or makes way.
    fn check_single_active(&self) -> Result<(), Violation> {
        let served = self.consumers.iter().filter(|c| c.attached() && !c.waiting);
        if !self.config.single_active {
            return match self.consumers.iter().find(|c| c.waiting || c.lifecycle == Lifecycle::Quiescing) {
                Some(c) => Err(Violation::WaitingWithoutSingleActive(c.common.key)),
                None => Ok(()),
            };
        }
        let active: Vec<_> =
            served.filter(|c| c.lifecycle == Lifecycle::Up && c.is_responsive()).map(|c| c.common.key).collect();
        if active.len() > 1 { Err(Violation::SeveralActive(active)) } else { Ok(()) }
    }

    /// Ids ascend below the next one; credit and names are consistent; the service queue holds those that are able.
    fn check_consumers(&self) -> Result<(), Violation> {
        same("consumer names", self.consumers.names(), self.consumers.len())?;
        let mut in_service = BTreeMap::new();
        for (priority, key) in self.consumers.service().iter() {
            if in_service.insert(key, priority).is_some() {
                return Err(Violation::TwiceInService(key));
            }
        }

        for c in self.consumers.iter() {
            let ids: Vec<_> = c.held.iter().map(|(id, _)| id).collect();
            if !ids.is_sorted_by(|a, b| a < b) || ids.last().is_some_and(|last| *last >= c.held.next_id()) {
                return Err(Violation::InvalidIds { key: c.common.key, ids, next: c.held.next_id() });
            }
            if c.common.key > self.key_at(self.applied) {
                return Err(Violation::FutureConsumer { key: c.common.key, applied: self.applied });
            }
            if c.finished() {
                return Err(Violation::FinishedConsumer(c.common.key));
            }
            if c.timed_out.last().is_some_and(|last| *last >= c.held.next_id())
                || c.held.iter().any(|(id, _)| c.timed_out.contains(&id))
                || (!c.attached() && (c.waiting || !c.timed_out.is_empty()))
            {
                return Err(Violation::InvalidTimedOut { key: c.common.key, ids: c.timed_out.clone() });
            }
            if c.kind == Kind::Dequeue && c.held.len() != 1 {
                return Err(Violation::InvalidDequeue { key: c.common.key, held: c.held.len() });
            }

            let expected = c.can_receive().then_some(c.common.priority);
            same("service queue entry", in_service.remove(&c.common.key), expected)?;
            same("service flag", c.common.in_service(), expected.is_some())?;
        }

        if !in_service.is_empty() {
            return Err(Violation::UnknownInService(in_service));
        }
        Ok(())
    }

    /// Sessions are known exactly while they have an enqueuer or consumers.
    fn check_sessions(&self) -> Result<(), Violation> {
        let mut consumers = BTreeMap::<_, u32>::new();
        for c in self.consumers.iter() {
            *consumers.entry(c.common.id.session).or_default() += 1;
        }
        if !self.sessions.check_blocked() {
            return Err(Violation::BlockedEnqueuers);
        }

        for (session, state) in self.sessions.iter() {
            same("consumers of a session", state.consumers, consumers.remove(session).unwrap_or(0))?;
            if state.consumers == 0 && state.enqueuer.is_none() && state.last_commit == 0 {
                return Err(Violation::UnusedSession(*session));
            }
        }
        match consumers.first_key_value() {
            Some((session, _)) => Err(Violation::UnknownSession(*session)),
            None => Ok(()),
        }
    }
}

/// What lies in all bands.
#[derive(Default)]
struct BandTotals {
    messages: u64,
    bytes: u64,
    expiring: u64,
    earliest_expiry: Option<u64>,
}

impl BandTotals {
    fn add(&mut self, size: u32, expiry: When) {
        self.messages += 1;
        self.bytes += u64::from(size);
        self.expiring += u64::from(expiry != When::NEVER);
        self.earliest_expiry = self.earliest_expiry.into_iter().chain(expiry.get()).min();
    }
}

fn sorted(references: impl Iterator<Item = Reference>) -> Vec<Reference> {
    let mut references = Vec::from_iter(references);
    references.sort_unstable();
    references
}

fn same<T: PartialEq + std::fmt::Debug>(what: &'static str, counted: T, expected: T) -> Result<(), Violation> {
    if counted == expected {
        Ok(())
    } else {
        Err(Violation::Mismatch { what, counted: format!("{counted:?}"), expected: format!("{expected:?}") })
    }
}
