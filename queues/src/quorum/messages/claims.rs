//! Moves [deferred](super::deferrals) messages towards the consumers that have claimed them, within the rules of their
//! groups.
//!
//! A claimed message of a fair group takes the group's next free place, ahead of the group's backlog, and keeps it until
//! it is delivered. Otherwise the backlog would refill the group whenever the claimant is briefly out of credit.

use warren_proto::ids::Reference;

use super::deferrals::{Deferral, Deferrals, Progress};
use super::{Gates, Message, Messages};
use crate::consumer::ConsumerKey;
use crate::quorum::handling::Key;
use crate::quorum::state::Meta;

impl Gates {
    /// Gives a fair group's free places to its claimed messages.
    #[inline]
    pub(super) fn reserve_for_claims(&mut self, group: u64) {
        while let Some((reference, claimant)) = self.deferrals.first_awaiting(group)
            && self.optional.fair.reserve(reference, self.optional.options.group_concurrency)
        {
            self.deferrals.set_claim(reference, Some((claimant, Progress::Deliverable)));
        }
    }
}

impl Messages {
    #[inline]
    pub fn deferrals(&self) -> Option<&Deferrals> {
        self.gates().map(|gates| &gates.deferrals)
    }

    pub fn deferrals_or_insert(&mut self, meta: &Meta) -> &mut Deferrals {
        &mut self.gates_or_insert(meta).deferrals
    }

    /// Comes after [`restore_optional`](Self::restore_optional), because a claim's progress depends on the fair groups.
    pub fn restore_deferrals(&mut self, stored: &Deferrals) {
        let mut deferrals = stored.without_messages();
        for (reference, deferral) in stored.iter() {
            let claim = deferral.claim.map(|(claimant, _)| (claimant, self.progress(reference, deferral.due_ms)));
            deferrals.insert(reference, Deferral { claim, ..deferral });
        }
        self.gates.get_or_insert_default().deferrals = deferrals;
    }

    /// The digest of the token under which a message waits.
    pub fn token_of(&self, reference: Reference) -> Option<Key> {
        Some(self.deferrals()?.get(reference)?.token)
    }

    /// What a claim on this deferred message has to wait for.
    pub fn progress(&self, reference: Reference, due_ms: u64) -> Progress {
        if !self.delayed.contains_key(&(due_ms, reference)) {
            return Progress::Blocked;
        }
        let group = self.optional().and_then(|optional| optional.fair.group_of_delayed(reference));
        group.map_or(Progress::Deliverable, Progress::AwaitsGroup)
    }

    /// Makes a consumer the claimant of a deferred message.
    pub fn claim(&mut self, reference: Reference, claimant: ConsumerKey) {
        let Some(deferral) = self.deferrals().and_then(|deferrals| deferrals.get(reference)) else { return };
        let progress = self.progress(reference, deferral.due_ms);
        let Some(gates) = &mut self.gates else { return };

        gates.deferrals.set_claim(reference, Some((claimant, progress)));
        if let Progress::AwaitsGroup(group) = progress {
            gates.reserve_for_claims(group);
        }
    }

    /// A message has joined the delayed ones. If it was claimed while its group blocked it, that claim can go on.
    pub(super) fn resume_claim(&mut self, reference: Reference) {
        if let Some((claimant, _)) = self.deferrals().and_then(|deferrals| deferrals.get(reference)?.claim) {
            self.claim(reference, claimant);
        }
    }

    /// Lets any consumer claim the messages that this one has claimed and not received.
    pub fn release_claims(&mut self, claimant: ConsumerKey) {
        let Some(gates) = &mut self.gates else { return };
        let claimed: Vec<Reference> = gates.deferrals.claimed_by(claimant).collect();

        // End all claims before any place in a fair group is freed, so that none of them takes that place.
        claimed.iter().for_each(|reference| gates.deferrals.set_claim(*reference, None));
        claimed.into_iter().for_each(|reference| self.leave_line_for_retry(reference));
    }

    /// A consumer has ended, and so sends no more claims.
    pub fn forget_claimant(&mut self, claimant: ConsumerKey) {
        self.release_claims(claimant);
        if let Some(gates) = &mut self.gates {
            gates.deferrals.forget_serial(claimant);
        }
    }

    /// Takes a deliverable message out of the queue. The caller [holds](Self::hold_claimed) or dead-letters it.
    pub fn take_claimed(&mut self, reference: Reference) -> Option<Message> {
        let deferral = self.deferrals()?.get(reference)?;
        self.remove_delayed((deferral.due_ms, reference))
    }

    /// A claimant is given a message: that counts for the rate.
    pub fn hold_claimed(&mut self, message: &Message) {
        self.restore_held(message);
        if let Some(gates) = &mut self.gates {
            gates.optional.count_delivery(gates.now_ms);
            gates.optional.fair.hold_reserved(message.reference);
        }
    }
}
