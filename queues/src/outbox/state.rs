//! The outbox, and the steps that change it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use warren_proto::ids::GroupId;

use super::letter::{Address, Envelope, Letter};
use super::stamp::Epoch;
use crate::msg_ids::MsgIds;
use crate::quorum::DeadLetter;

/// From this length on, a run of keys spans several nodes of a tree.
const LONG_RUN: u64 = 32;

/// How many of its past targets an outbox remembers.
const MAX_RECIPIENTS: usize = 16;

/// Names one of a quorum queue's outboxes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum OutboxKind {
    /// Dead letters, or the messages that an exchange's queue releases. A classic queue has only this outbox.
    Letters,
    /// The messages that atomic commits have published.
    Results,
}

/// A change to an outbox. Ids and numbers are never used twice, so a step that is repeated or late changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Gives letters their targets, unless they have some. Without targets they are dropped.
    Route {
        /// The epoch of the worker's leader.
        epoch: Epoch,
        /// As [`Outbox::unrouted`] lists them.
        ids: MsgIds,
        /// Each queue once.
        targets: Vec<GroupId>,
    },
    /// Forgets envelopes that their target has taken, or has refused for good.
    Settle {
        /// The queue that replied.
        target: GroupId,
        /// The envelopes' numbers.
        seqs: MsgIds,
    },
    /// Takes all envelopes away from a target that was deleted.
    Redirect {
        /// The epoch of the worker's leader.
        epoch: Epoch,
        /// The deleted queue.
        target: GroupId,
        /// The queue that has its name now, and gets them. Without one, a letter that no target has settled is routed
        /// again.
        successor: Option<GroupId>,
    },
    /// Takes, renews or ends a lease. While there is one, letters that were passed on are [retained](Outbox::retained).
    Lease {
        /// Chosen by its holder.
        id: u64,
        /// The cluster time at which the worker ends it; `None` ends it now.
        until_ms: Option<u64>,
    },
}

/// The messages that a queue owes to others. See the [module](super) for their way through it.
#[derive(Debug, Default)]
pub struct Outbox {
    pub(super) address: Address,
    pub(super) next_id: u64,
    /// By id, which is the order in which they came.
    pub(super) unrouted: BTreeMap<u64, Letter>,
    pub(super) routed: BTreeMap<u64, Routed>,
    /// None of them is empty.
    pub(super) backlogs: BTreeMap<GroupId, TargetBacklog>,
    /// The number of envelopes ever issued. A new backlog starts at this number, so it reuses no number of an earlier
    /// backlog for the same target.
    pub(super) issued: u64,
    /// The end of each lease in cluster ms, by lease id.
    pub(super) leases: BTreeMap<u64, u64>,
    pub(super) retained: Vec<Letter>,
    /// Not stored: bytes of the bodies in `unrouted` and `routed`.
    pub(super) bytes: u64,
    /// See [`passed_on`](Self::passed_on). Snapshots do not store it.
    pub(super) passed_on: u64,
    /// See [`orphaned`](Self::orphaned). Snapshots do not store it.
    pub(super) orphaned: u64,
    /// Not state: the first targets since this value was created or decoded, and how many envelopes they were issued.
    pub(super) recipients: BTreeMap<GroupId, u64>,
}

/// A letter with targets.
#[derive(Debug)]
pub(super) struct Routed {
    pub letter: Letter,
    /// How many backlogs have an envelope of it. Above 0.
    pub envelopes: usize,
    /// Once a target has settled it, routing it again could give that target a second copy.
    pub was_settled: bool,
}

/// The envelopes for one target.
#[derive(Debug)]
pub(super) struct TargetBacklog {
    pub next_seq: u64,
    /// By the envelopes' numbers.
    pub slots: BTreeMap<u64, Slot>,
}

/// An envelope without its letter.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    /// The letter's id.
    pub id: u64,
    pub epoch: Epoch,
}

/// Why an envelope leaves its backlog.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    Settled,
    TargetDeleted,
}

impl Outbox {
    /// The memory that a letter takes, about: the nodes of a tree are half empty where keys only ascend.
    pub const LETTER_BYTES: u64 = 96;
    /// The `at-most-once` dead letters that a quorum queue keeps for unavailable targets. They take 96 MiB of memory.
    pub const MAX_AT_MOST_ONCE: u64 = 1 << 20;

    /// Follows the queue's configuration. When a policy takes the exchange away, the letters that wait keep the last
    /// one.
    pub fn set_address(&mut self, configured: Option<&DeadLetter>) {
        if let Some(DeadLetter { exchange, routing_key, .. }) = configured {
            self.address.exchange.clone_from(exchange);
            self.address.routing_key.clone_from(routing_key);
        }
    }

    /// Publishes letters where `other` does.
    pub(crate) fn copy_address(&mut self, other: &Outbox) {
        self.address.clone_from(&other.address);
    }

    /// Adds a letter behind the others.
    pub fn push(&mut self, letter: Letter) {
        self.bytes += u64::from(letter.size);
        self.unrouted.insert(self.next_id, letter);
        self.next_id += 1;
    }

    /// Adds a letter whose targets are already known. Without any, it is left to the worker to route.
    pub(crate) fn push_routed(&mut self, letter: Letter, epoch: Epoch, targets: &[GroupId]) {
        let id = self.next_id;
        self.push(letter);
        if !targets.is_empty() {
            self.route(epoch, &id.into(), targets, &mut Vec::new());
        }
    }

    /// Applies steps in order. Returns the letters whose content is no longer needed.
    #[must_use]
    pub fn apply(&mut self, steps: &[Step]) -> Vec<Letter> {
        let mut freed = Vec::new();
        for step in steps {
            match step {
                Step::Route { epoch, ids, targets } => self.route(*epoch, ids, targets, &mut freed),
                Step::Settle { target, seqs } => self.settle(*target, seqs, &mut freed),
                Step::Redirect { epoch, target, successor } => self.redirect(*epoch, *target, *successor, &mut freed),
                Step::Lease { id, until_ms } => self.lease(*id, *until_ms, &mut freed),
            }
        }
        freed
    }

    /// Removes and returns the letters that `matches` selects, whether they have targets or not.
    #[must_use]
    pub fn purge(&mut self, matches: impl Fn(&Letter) -> bool) -> Vec<Letter> {
        let routed = self.routed.extract_if(.., |_, routed| matches(&routed.letter)).map(|(_, routed)| routed.letter);
        let unrouted = self.unrouted.extract_if(.., |_, letter| matches(letter)).map(|(_, letter)| letter);
        let purged: Vec<Letter> = routed.chain(unrouted).collect();
        self.bytes -= purged.iter().map(|letter| u64::from(letter.size)).sum::<u64>();

        self.backlogs.retain(|_, backlog| {
            backlog.slots.retain(|_, slot| self.routed.contains_key(&slot.id));
            !backlog.slots.is_empty()
        });
        purged
    }

    /// Ends all leases, and returns what they retained.
    #[must_use]
    pub fn end_leases(&mut self) -> Vec<Letter> {
        self.leases.clear();
        std::mem::take(&mut self.retained)
    }

    fn route(&mut self, epoch: Epoch, ids: &MsgIds, targets: &[GroupId], freed: &mut Vec<Letter>) {
        for (id, letter) in take(&mut self.unrouted, ids) {
            if targets.is_empty() {
                self.bytes -= u64::from(letter.size);
                freed.push(letter);
            } else {
                self.routed.insert(id, Routed { letter, envelopes: targets.len(), was_settled: false });
                targets.iter().for_each(|target| self.add_envelope(*target, Slot { id, epoch }));
            }
        }
    }

    fn settle(&mut self, target: GroupId, seqs: &MsgIds, freed: &mut Vec<Letter>) {
        let Some(backlog) = self.backlogs.get_mut(&target) else { return };
        let settled = take(&mut backlog.slots, seqs);
        if backlog.slots.is_empty() {
            self.backlogs.remove(&target);
        }

        for (_, Slot { id, .. }) in settled {
            self.remove_envelope(id, Removal::Settled, freed);
        }
    }

    fn redirect(&mut self, epoch: Epoch, target: GroupId, successor: Option<GroupId>, freed: &mut Vec<Letter>) {
        let Some(backlog) = self.backlogs.remove(&target) else { return };
        for Slot { id, .. } in backlog.slots.into_values() {
            match successor {
                Some(successor) => self.add_envelope(successor, Slot { id, epoch }),
                None => self.remove_envelope(id, Removal::TargetDeleted, freed),
            }
        }
    }

    fn lease(&mut self, id: u64, until_ms: Option<u64>, freed: &mut Vec<Letter>) {
        match until_ms {
            Some(until_ms) => self.leases.insert(id, until_ms),
            None => self.leases.remove(&id),
        };
        if self.leases.is_empty() {
            freed.extend(self.end_leases());
        }
    }

    fn add_envelope(&mut self, target: GroupId, slot: Slot) {
        let backlog =
            self.backlogs.entry(target).or_insert(TargetBacklog { next_seq: self.issued, slots: BTreeMap::new() });
        backlog.slots.insert(backlog.next_seq, slot);
        backlog.next_seq += 1;
        self.issued += 1;
        debug_assert!(backlog.next_seq <= self.issued);

        if self.recipients.len() < MAX_RECIPIENTS {
            *self.recipients.entry(target).or_default() += 1;
        }
    }

    /// Accounts for an envelope that has left its backlog.
    fn remove_envelope(&mut self, id: u64, removal: Removal, freed: &mut Vec<Letter>) {
        let Entry::Occupied(mut routed) = self.routed.entry(id) else { return };
        routed.get_mut().envelopes -= 1;
        routed.get_mut().was_settled |= removal == Removal::Settled;
        let has_other_target = routed.get().envelopes > 0 || routed.get().was_settled;
        self.orphaned += u64::from(removal == Removal::TargetDeleted && has_other_target);
        if routed.get().envelopes > 0 {
            return;
        }

        let Routed { letter, was_settled, .. } = routed.remove();
        self.bytes -= u64::from(letter.size);
        if !was_settled {
            // All targets of the letter were deleted, so queue it for routing again. It gets a new id, so that a resend
            // of the old route step does not match it.
            return self.push(letter);
        }

        self.passed_on += 1;
        if self.leases.is_empty() { freed.push(letter) } else { self.retained.push(letter) }
    }

    /// Where letters are published.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// The number of letters that are owed.
    pub fn len(&self) -> u64 {
        (self.unrouted.len() + self.routed.len()) as u64
    }

    /// Whether nothing is owed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of the bodies that are owed.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The id that the next letter gets.
    pub fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Letters whose targets have all replied since this value was created or decoded.
    pub fn passed_on(&self) -> u64 {
        self.passed_on
    }

    /// Envelopes that were dropped with their deleted target since this value was created or decoded. Their letters had
    /// other targets, and so were not routed again.
    pub fn orphaned(&self) -> u64 {
        self.orphaned
    }

    /// The letters that are owed: those with targets, and then the others.
    pub fn letters(&self) -> impl Iterator<Item = &Letter> {
        self.routed.values().map(|routed| &routed.letter).chain(self.unrouted.values())
    }

    /// The letters that were passed on under a lease.
    pub fn retained(&self) -> &[Letter] {
        &self.retained
    }

    /// All letters whose content must stay readable.
    pub fn stored(&self) -> impl Iterator<Item = &Letter> {
        self.retained.iter().chain(self.letters())
    }

    /// When each lease ends, by its id.
    pub fn leases(&self) -> &BTreeMap<u64, u64> {
        &self.leases
    }

    /// The letters without targets, with their ids, from the id `from` on.
    pub fn unrouted(&self, from: u64) -> impl Iterator<Item = (u64, Letter)> {
        self.unrouted.range(from..).map(|(id, letter)| (*id, letter.clone()))
    }

    /// The queues that are owed an envelope.
    pub fn targets(&self) -> impl Iterator<Item = GroupId> {
        self.backlogs.keys().copied()
    }

    /// How many envelopes a target is owed, and the number that its next one gets. `None` if it is owed none.
    pub fn backlog(&self, target: GroupId) -> Option<(u64, u64)> {
        self.backlogs.get(&target).map(|backlog| (backlog.slots.len() as u64, backlog.next_seq))
    }

    /// The number of letters that have targets.
    pub fn routed_len(&self) -> u64 {
        self.routed.len() as u64
    }

    /// All queues that it has ever owed an envelope, unless they are too many or a snapshot has hidden some.
    pub fn recipients(&self) -> Option<Vec<GroupId>> {
        (self.recipients.values().sum::<u64>() == self.issued).then(|| self.recipients.keys().copied().collect())
    }

    /// The envelopes for a target, from the number `from` on.
    pub fn envelopes(&self, target: GroupId, from: u64) -> impl Iterator<Item = Envelope> {
        let slots = self.backlogs.get(&target).into_iter().flat_map(move |backlog| backlog.slots.range(from..));
        slots.filter_map(|(seq, slot)| {
            let routed = self.routed.get(&slot.id)?;
            Some(Envelope { seq: *seq, epoch: slot.epoch, letter: routed.letter.clone() })
        })
    }

    /// Recounts everything.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut envelopes = BTreeMap::<u64, usize>::new();
        for slot in self.backlogs.values().flat_map(|backlog| backlog.slots.values()) {
            *envelopes.entry(slot.id).or_default() += 1;
        }
        let is_numbered = |backlog: &TargetBacklog| {
            let highest = backlog.slots.keys().next_back();
            backlog.next_seq <= self.issued && highest.is_some_and(|seq| *seq < backlog.next_seq)
        };

        self.routed.iter().map(|(id, routed)| (*id, routed.envelopes)).eq(envelopes)
            && self.backlogs.values().all(is_numbered)
            && self.routed.keys().all(|id| *id < self.next_id && !self.unrouted.contains_key(id))
            && self.unrouted.keys().all(|id| *id < self.next_id)
            && self.bytes == self.letters().map(|letter| u64::from(letter.size)).sum::<u64>()
            && (self.retained.is_empty() || !self.leases.is_empty())
    }
}

/// Removes and returns the entries for `keys`. The cost depends on the entries removed, not on the length of a run.
fn take<T>(map: &mut BTreeMap<u64, T>, keys: &MsgIds) -> Vec<(u64, T)> {
    let mut taken = Vec::new();
    for run in keys.runs() {
        let end = run.start.saturating_add(run.count);
        if run.count >= LONG_RUN && map.first_key_value().is_some_and(|(first, _)| *first >= run.start) {
            // The run starts at the front of the map, as is usual. Split the tree once, which is cheaper than
            // rebalancing it after each removal.
            let rest = map.split_off(&end);
            taken.extend(std::mem::replace(map, rest));
        } else {
            taken.extend(map.extract_if(run.start..end, |_, _| true));
        }
    }
    taken
}
