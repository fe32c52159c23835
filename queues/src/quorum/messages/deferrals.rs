//! The index of *deferred* messages, which consumers have requeued with a delay and a token, and of the claims on them.
//!
//! The index holds no message. A deferred message waits among the delayed retries, or is blocked in its ordered group,
//! and loses its entry here when it leaves those places.

use std::collections::{BTreeMap, BTreeSet};

use bytes::BufMut;
use warren_proto::ids::Reference;

use crate::consumer::ConsumerKey;
use crate::quorum::handling::Key;
use crate::wire::{DecodeError, Reader, option, put_option, put_varint};

/// The memory of a claimed message's entries in all maps, whose nodes are half empty, whatever its token's length.
const DEFERRAL_BYTES: usize = 256;

const FIRST: Reference = Reference(0);
const LAST: Reference = Reference(u64::MAX);

/// How far a claimed message is from its delivery. It follows from the message's place, so snapshots do not store it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::quorum) enum Progress {
    /// It waits behind other messages of its ordered group.
    Blocked,
    /// It waits until this fair group is below its concurrency.
    AwaitsGroup(u64),
    /// It waits only for its claimant.
    Deliverable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::quorum) struct Deferral {
    /// The digest of the token.
    pub token: Key,
    /// When the message gets ready for all consumers, claimed or not.
    pub due_ms: u64,
    pub claim: Option<(ConsumerKey, Progress)>,
}

impl Deferral {
    fn claimant(&self) -> Option<ConsumerKey> {
        self.claim.map(|(claimant, _)| claimant)
    }
}

/// `by_reference` and `serials` are the state. The other fields index `by_reference`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::quorum) struct Deferrals {
    by_reference: BTreeMap<Reference, Deferral>,
    /// The number of each consumer's latest claim. A resent claim must not take what was deferred after the original.
    serials: BTreeMap<ConsumerKey, u64>,
    /// The claimant is part of the key, so that a claim never walks over the messages that it cannot have.
    by_token: BTreeSet<(Key, Option<ConsumerKey>, Reference)>,
    by_claimant: BTreeSet<(ConsumerKey, Reference)>,
    /// No set is empty.
    deliverable: BTreeMap<ConsumerKey, BTreeSet<Reference>>,
    awaiting_group: BTreeSet<(u64, Reference)>,
}

impl Deferrals {
    /// Whether a snapshot can leave it out.
    pub fn is_unused(&self) -> bool {
        self.by_reference.is_empty() && self.serials.is_empty()
    }

    pub fn memory(&self) -> usize {
        self.by_reference.len() * DEFERRAL_BYTES
    }

    pub fn get(&self, reference: Reference) -> Option<Deferral> {
        self.by_reference.get(&reference).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Reference, Deferral)> + '_ {
        self.by_reference.iter().map(|(reference, deferral)| (*reference, *deferral))
    }

    /// Adds a message, or replaces its entry.
    pub fn insert(&mut self, reference: Reference, deferral: Deferral) {
        self.remove(reference);
        self.by_reference.insert(reference, deferral);
        self.by_token.insert((deferral.token, deferral.claimant(), reference));

        let Some((claimant, progress)) = deferral.claim else { return };
        self.by_claimant.insert((claimant, reference));
        match progress {
            Progress::Blocked => {}
            Progress::AwaitsGroup(group) => _ = self.awaiting_group.insert((group, reference)),
            Progress::Deliverable => _ = self.deliverable.entry(claimant).or_default().insert(reference),
        }
    }

    /// Forgets a message's token and claim, if it has any.
    #[inline]
    pub fn remove(&mut self, reference: Reference) {
        if !self.by_reference.is_empty()
            && let Some(deferral) = self.by_reference.remove(&reference)
        {
            self.unindex(reference, deferral);
        }
    }

    fn unindex(&mut self, reference: Reference, deferral: Deferral) {
        self.by_token.remove(&(deferral.token, deferral.claimant(), reference));

        let Some((claimant, progress)) = deferral.claim else { return };
        self.by_claimant.remove(&(claimant, reference));
        if let Progress::AwaitsGroup(group) = progress {
            self.awaiting_group.remove(&(group, reference));
        }
        if let Some(references) = self.deliverable.get_mut(&claimant)
            && references.remove(&reference)
            && references.is_empty()
        {
            self.deliverable.remove(&claimant);
        }
    }

    /// What is left after a purge.
    pub fn without_messages(&self) -> Self {
        Deferrals { serials: self.serials.clone(), ..Deferrals::default() }
    }

    pub fn set_claim(&mut self, reference: Reference, claim: Option<(ConsumerKey, Progress)>) {
        if let Some(deferral) = self.get(reference) {
            self.insert(reference, Deferral { claim, ..deferral });
        }
    }

    /// Records the number of a consumer's claim, and returns whether that claim is new.
    pub fn advance_serial(&mut self, consumer: ConsumerKey, serial: u64) -> bool {
        let is_new = self.serials.get(&consumer).is_none_or(|latest| *latest < serial);
        if is_new {
            self.serials.insert(consumer, serial);
        }
        is_new
    }

    pub fn forget_serial(&mut self, consumer: ConsumerKey) {
        self.serials.remove(&consumer);
    }

    /// The consumers that have ever claimed.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerKey> + '_ {
        self.serials.keys().copied()
    }

    /// The messages under a token that are unclaimed, or whose claimant `gives_way`.
    pub fn claimable(&self, token: Key, gives_way: impl Fn(ConsumerKey) -> bool) -> Vec<Reference> {
        let mut found = Vec::new();
        let mut from: Option<Option<ConsumerKey>> = Some(None);
        while let Some(first) = from
            && let Some(&(_, claimant, _)) =
                self.by_token.range((token, first, FIRST)..).next().filter(|at| at.0 == token)
        {
            if claimant.is_none_or(&gives_way) {
                let of_claimant = self.by_token.range((token, claimant, FIRST)..=(token, claimant, LAST));
                found.extend(of_claimant.map(|(.., reference)| *reference));
            }
            let next_key = claimant.map_or(Some(0), |claimant| claimant.0.checked_add(1));
            from = next_key.map(|key| Some(ConsumerKey(key)));
        }
        found
    }

    /// The messages that a consumer has claimed, oldest first.
    pub fn claimed_by(&self, claimant: ConsumerKey) -> impl Iterator<Item = Reference> + '_ {
        self.by_claimant.range((claimant, FIRST)..=(claimant, LAST)).map(|(_, reference)| *reference)
    }

    /// The oldest deliverable message of each claimant.
    #[inline]
    pub fn next_deliveries(&self) -> impl Iterator<Item = (Reference, ConsumerKey)> + '_ {
        self.deliverable.iter().filter_map(|(claimant, references)| Some((*references.first()?, *claimant)))
    }

    pub fn deliverable_to(&self, claimant: ConsumerKey) -> u64 {
        self.deliverable.get(&claimant).map_or(0, |references| references.len() as u64)
    }

    /// The oldest claimed message that waits for room in a fair group, and its claimant.
    #[inline]
    pub fn first_awaiting(&self, group: u64) -> Option<(Reference, ConsumerKey)> {
        if self.awaiting_group.is_empty() {
            return None;
        }
        let (_, reference) = *self.awaiting_group.range((group, FIRST)..=(group, LAST)).next()?;
        Some((reference, self.get(reference)?.claimant()?))
    }

    /// Whether the indexes agree with the entries, and each claimant has made a claim.
    pub fn is_consistent(&self) -> bool {
        let mut rebuilt = self.without_messages();
        self.iter().for_each(|(reference, deferral)| rebuilt.insert(reference, deferral));
        rebuilt == *self && self.by_claimant.iter().all(|(claimant, _)| self.serials.contains_key(claimant))
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.by_reference.len() as u64);
        let mut last = 0;
        for (reference, deferral) in self.iter() {
            put_varint(out, reference.0 - last);
            last = reference.0;
            out.put_slice(&deferral.token);
            put_varint(out, deferral.due_ms);
            put_option(out, deferral.claimant().map(|claimant| claimant.0));
        }

        put_varint(out, self.serials.len() as u64);
        for (consumer, serial) in &self.serials {
            put_varint(out, consumer.0);
            put_varint(out, *serial);
        }
    }

    /// Every claim is [`Progress::Blocked`] until the caller has looked where its message is.
    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut deferrals = Deferrals::default();
        let mut reference = FIRST;
        for _ in 0..r.count(19)? {
            reference.0 = reference.0.saturating_add(r.varint()?);
            let token = r.array()?;
            let due_ms = r.time()?;
            let claim = option(r)?.map(|key| (ConsumerKey(key), Progress::Blocked));
            deferrals.insert(reference, Deferral { token, due_ms, claim });
        }

        for _ in 0..r.count(2)? {
            deferrals.serials.insert(ConsumerKey(r.varint()?), r.varint()?);
        }
        Ok(deferrals)
    }
}
