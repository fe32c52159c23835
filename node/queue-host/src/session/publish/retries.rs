//! Keeps the retry of a refused message away from the queues that have taken it.
//!
//! No protocol lets a publisher name those queues, or say that a publish is a retry. So a retry is known by its
//! content. A different publish with equal content may be mistaken for the retry. That loses nothing: the real retry is
//! then treated as new, and goes to all queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use warren_proto::ids::GroupId;
use warren_raft::meter::{Charge, Meter};

use super::confirms::{Cause, Failure, Resolved, Token};
use crate::queue_rpc::protocol::QueuedMessage;
use crate::route::Route;

/// The memory of a refused message, without its [`Outcome`].
const ENTRY_BYTES: usize = 96;
/// What a session may use although the node's account is spent, so that other sessions cannot make it repeat messages.
/// It is enough for twice a shovel's default prefetch. Waiting for room is no option: only retries free the account.
const RESERVE_BYTES: usize = 256 << 10;

/// Cryptographic, since a collision would keep a message from some of its queues.
type Digest = [u8; 32];

fn digest(message: &QueuedMessage) -> Digest {
    Sha256::new_with_prefix(&message.head).chain_update(&message.body).finalize().into()
}

/// Which queues have accepted a message so far, and which have refused it. Consecutive messages usually share one
/// value.
struct Outcome {
    accepted: BTreeSet<GroupId>,
    refused: BTreeSet<GroupId>,
    /// In the node's account, and in the session's own.
    _charges: [Charge; 2],
}

impl Outcome {
    /// The part of `route` that still needs the message.
    fn narrow(&self, route: &Route) -> Route {
        // Retry only at the queues that refused, or an exchange that picks a queue at random would add a queue with
        // each attempt. If one of those has left the route, a new queue may have replaced it, so retry at all queues
        // that have not accepted.
        let refusers = route.queues.iter().filter(|queue| self.refused.contains(&queue.group)).count();
        let mut rest = Route { history: Default::default(), replies: Vec::new(), ..route.clone() };
        rest.queues.retain(|queue| match refusers == self.refused.len() {
            true => self.refused.contains(&queue.group),
            false => !self.accepted.contains(&queue.group),
        });
        rest.narrowed |= rest.queues.len() < route.queues.len();
        rest
    }
}

/// A publish without an outcome.
struct Attempt {
    subject: Subject,
    queues: Vec<GroupId>,
    failures: Vec<Failure>,
}

enum Subject {
    /// A first attempt. Its digest is computed only if it is refused.
    New(QueuedMessage),
    Retry(Digest, Arc<Outcome>),
}

/// The publishes of a session that some, but not all, of their destinations may take.
pub struct Retries {
    attempts: BTreeMap<Token, Attempt>,
    /// The refused messages by digest. The number in the key tells equal messages apart.
    refused: BTreeMap<(Digest, u64), Arc<Outcome>>,
    last_number: u64,
    latest: Option<Arc<Outcome>>,
    meter: Meter,
    /// Charges the entries of `refused` to `meter`.
    charge: Charge,
    /// The memory of this session's outcomes.
    outcomes: Meter,
}

impl Retries {
    /// While `meter` is spent, refusals beyond [`RESERVE_BYTES`] are forgotten, and their retries go to all queues.
    pub fn new(meter: &Meter) -> Self {
        Retries {
            attempts: BTreeMap::new(),
            refused: BTreeMap::new(),
            last_number: 0,
            latest: None,
            meter: meter.clone(),
            charge: meter.charge(0),
            outcomes: Meter::new(usize::MAX),
        }
    }

    /// Notes a publish. If it is a retry, returns the route to take instead. An empty route means that no queue still
    /// needs the message.
    pub fn begin(&mut self, token: Token, route: &Route, message: &QueuedMessage) -> Option<Route> {
        let (subject, rest) = match self.take_refused(message) {
            Some((digest, outcome)) => {
                let rest = outcome.narrow(route);
                (Subject::Retry(digest, outcome), Some(rest))
            }
            None if route.queues.len() + route.replies.len() + route.history.exchanges.len() <= 1 => return None,
            None => (Subject::New(message.clone()), None),
        };

        let queues = rest.as_ref().unwrap_or(route).queues.iter().map(|queue| queue.group).collect();
        self.attempts.insert(token, Attempt { subject, queues, failures: Vec::new() });
        // If the message has no route at all any more, do not treat the retry as complete. It is unroutable like any
        // other message.
        rest.filter(|_| !route.is_empty())
    }

    fn take_refused(&mut self, message: &QueuedMessage) -> Option<(Digest, Arc<Outcome>)> {
        if self.refused.is_empty() {
            return None;
        }
        let digest = digest(message);
        let (_, outcome) = self.refused.extract_if((digest, 0)..=(digest, u64::MAX), |_, _| true).next()?;
        self.charge.set(self.refused.len() * ENTRY_BYTES);
        Some((digest, outcome))
    }

    /// Records the outcomes in `resolved`, whose nacks must have waited for the replies of all queues. A failure is
    /// held back until its publish is resolved, or the publisher might retry before it is known which queues have the
    /// message.
    pub fn resolve(&mut self, resolved: &mut Resolved) {
        resolved.failures.retain(|failure| {
            let Some(attempt) = self.attempts.get_mut(&failure.token) else { return true };
            attempt.failures.push(*failure);
            false
        });

        let returned = resolved.unroutable.iter().filter_map(|message| message.token.as_ref());
        for token in resolved.acks.iter().chain(&resolved.nacks).chain(returned) {
            if let Some(attempt) = self.attempts.remove(token) {
                resolved.failures.extend(&attempt.failures);
                self.remember_if_refused(attempt);
            }
        }
    }

    fn has_room(&self) -> bool {
        !self.meter.is_spent() || self.charge.bytes() + self.outcomes.used() < RESERVE_BYTES
    }

    fn remember_if_refused(&mut self, Attempt { subject, queues, failures }: Attempt) {
        let refusals = failures.iter().filter(|failure| failure.cause != Cause::Deleted);
        let refused: BTreeSet<GroupId> = refusals.map(|failure| failure.group).collect();
        if refused.is_empty() || !self.has_room() {
            return;
        }

        let (digest, mut accepted) = match subject {
            Subject::New(message) => (digest(&message), BTreeSet::new()),
            Subject::Retry(digest, earlier) => (digest, earlier.accepted.clone()),
        };
        accepted.extend(queues.into_iter().filter(|queue| !refused.contains(queue)));

        self.latest.take_if(|latest| latest.accepted != accepted || latest.refused != refused);
        let outcome = self.latest.get_or_insert_with(|| {
            // Count each id twice, because the nodes of a B-tree may be only half full.
            let bytes = 3 * ENTRY_BYTES + 2 * size_of::<GroupId>() * (accepted.len() + refused.len());
            Arc::new(Outcome { accepted, refused, _charges: [self.meter.charge(bytes), self.outcomes.charge(bytes)] })
        });
        self.last_number += 1;
        self.refused.insert((digest, self.last_number), Arc::clone(outcome));
        self.charge.set(self.refused.len() * ENTRY_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use warren_metastore::records::QueueKind;

    use super::*;
    use crate::session::fixtures::{message, target};

    fn route(groups: &[u64]) -> Route {
        let queues = groups.iter().map(|group| target(QueueKind::Quorum, GroupId(*group))).collect();
        Route { queues, ..Route::default() }
    }

    fn full(group: u64) -> Failure {
        Failure { token: 1, group: GroupId(group), cause: Cause::Full }
    }

    /// Publishes a message of `bytes`, and returns the queues that it is sent to.
    fn attempt(retries: &mut Retries, bytes: usize, routed: &[u64], refusing: &[u64]) -> Vec<u64> {
        let route = route(routed);
        let taken = retries.begin(1, &route, &message(bytes)).unwrap_or(route);
        let mut resolved = Resolved { failures: refusing.iter().copied().map(full).collect(), ..Resolved::default() };
        if refusing.is_empty() {
            resolved.acks.push(1)
        } else {
            resolved.nacks.push(1)
        }
        retries.resolve(&mut resolved);
        taken.queues.iter().map(|queue| queue.group.0).collect()
    }

    #[test]
    fn each_refusal_narrows_one_equal_publish() {
        let retries = &mut Retries::new(&Meter::new(1 << 20));
        assert_eq!(attempt(retries, 1, &[1, 2, 3], &[2, 3]), [1, 2, 3]);
        assert_eq!(attempt(retries, 2, &[1, 2, 3], &[]), [1, 2, 3]);
        assert_eq!(attempt(retries, 1, &[1, 2, 3, 4], &[3]), [2, 3]);
        assert_eq!(attempt(retries, 1, &[1, 2, 3], &[]), [3]);
        assert_eq!(attempt(retries, 1, &[1, 2, 3], &[]), [1, 2, 3]);
    }

    #[test]
    fn replacing_or_removing_the_full_queue_repeats_nothing() {
        let retries = &mut Retries::new(&Meter::new(1 << 20));
        attempt(retries, 1, &[1, 2], &[2]);
        assert_eq!(attempt(retries, 1, &[1, 3], &[3]), [3]);
        assert!(attempt(retries, 1, &[1], &[]).is_empty());
    }

    #[test]
    fn a_spent_account_forgets_only_the_refusals_beyond_a_sessions_reserve() {
        let meter = Meter::new(ENTRY_BYTES);
        let greedy = &mut Retries::new(&meter);
        let last = RESERVE_BYTES / ENTRY_BYTES + 1;
        for bytes in 1..=last {
            attempt(greedy, bytes, &[1, 2], &[2]);
        }
        assert_eq!(attempt(greedy, last, &[1, 2], &[]), [1, 2]);
        assert_eq!(attempt(greedy, 2_000, &[1, 2], &[]), [2]);

        let neighbour = &mut Retries::new(&meter);
        attempt(neighbour, 1, &[1, 2], &[2]);
        assert_eq!(attempt(neighbour, 1, &[1, 2], &[]), [2]);
    }

    #[test]
    fn a_failure_is_reported_with_its_nack() {
        let mut retries = Retries::new(&Meter::new(1 << 20));
        retries.begin(1, &route(&[1, 2]), &message(1));
        let mut early = Resolved { failures: vec![full(2)], ..Resolved::default() };
        let mut last = Resolved { nacks: vec![1], ..Resolved::default() };
        retries.resolve(&mut early);
        retries.resolve(&mut last);
        assert_eq!((early.failures, last.failures), (vec![], vec![full(2)]));
    }
}
