//! Counts what this node has admitted against the room that each node has reported. It does no I/O and reads no clock.
//!
//! A report is late: it lacks what was admitted a moment ago, here or on any other node. So recent admissions count
//! against it for [`WINDOW`], and each node may fill only its share of the room in that time. The rate of messages thus
//! falls as a disk fills, and together the leaders stop at the reported room.

use std::time::Duration;

use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;
use warren_env::time::Instant;
use warren_proto::ids::{GroupId, NodeId};
use warren_proto::peer::DiskRoom;

/// Admissions are counted in this many slots of [`SLOT`] each.
const SLOTS: usize = 5;
const SLOT: Duration = Duration::from_millis(200);
/// Covers a write, the next check of a disk that is getting full, and the heartbeat that reports the result.
const WINDOW: Duration = SLOT.saturating_mul(SLOTS as u32);
/// A shortage is over once nobody has met it for this long. Sessions try again more often.
const SHORTAGE_LIFETIME: Duration = Duration::from_secs(30);
/// Bytes are written to a write-ahead log, and again before that log is deleted.
const WRITES_PER_BYTE: u64 = 2;
/// Queues take [`Turns`] at a disk that has room for fewer requests than this.
const SCARCE_REQUESTS: u64 = 8;
/// A queue keeps its turn for this long after it was held back. Its senders try again sooner, unless they have left.
const TURN_LIFETIME: Duration = Duration::from_secs(3);

/// Which part of a disk's room messages may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    /// The messages are new to the cluster, or their sender can keep them.
    Publish,
    /// The messages come from an outbox, which frees their space once they are stored.
    Outbox,
}

impl Class {
    fn room(self, report: DiskRoom) -> u64 {
        match self {
            Class::Publish => report.for_publishes,
            Class::Outbox => report.for_outboxes,
        }
    }
}

/// A body that a node stores once for all its queues: its id, and its size.
pub(super) type Body = (u64, u64);

/// What one request would store on each node of its queue.
#[derive(Debug)]
pub(super) struct Need {
    pub group: GroupId,
    pub class: Class,
    /// All bytes apart from `shared_bodies`.
    pub bytes: u64,
    pub shared_bodies: SmallVec<Body, 2>,
}

/// Messages that wait until space is freed on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    /// The node whose disk lacks the room.
    pub node: NodeId,
    /// The queue whose messages were last held back.
    pub group: GroupId,
    /// The room that those messages need, in bytes.
    pub needed: u64,
    /// The room that the node has for them, in bytes.
    pub room: u64,
}

/// The answer to a [`Need`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted,
    /// The messages may fit once the reports show what was admitted before them, or a known shortage has ended.
    Wait,
    /// Like `Wait`, at the beginning of a shortage.
    NewShortage(Shortage),
}

/// A need that exceeded all the room of a node.
#[derive(Clone, Copy)]
struct Unmet {
    group: GroupId,
    class: Class,
    cost: u64,
    at: Instant,
}

/// Serves the queues that wait for a scarce disk round-robin.
///
/// A sender that was just served tries again soonest, and would otherwise win all the room. An outbox frees a message
/// only once all its targets have it, so the disk would stay full.
#[derive(Default)]
struct Turns {
    waiting: FxHashMap<GroupId, Unmet>,
    /// The queues that have had their turn in this round.
    served: FxHashSet<GroupId>,
}

impl Turns {
    /// Whether `group` has had its turn, and another queue whose messages fit has not.
    fn is_owed_to_another(&self, group: GroupId, report: DiskRoom) -> bool {
        let is_owed = |unmet: &Unmet| !self.served.contains(&unmet.group) && unmet.cost <= unmet.class.room(report);
        self.served.contains(&group) && self.waiting.values().any(is_owed)
    }

    fn take(&mut self, group: GroupId) {
        self.waiting.remove(&group);
        // A queue's second turn begins the next round.
        if self.served.contains(&group) {
            self.served.clear();
        }
        self.served.insert(group);
    }

    fn forget_absent(&mut self, now: Instant) {
        self.waiting.retain(|_, unmet| now.saturating_duration_since(unmet.at) < TURN_LIFETIME);
        if self.waiting.is_empty() {
            *self = Turns::default();
        }
    }
}

/// One node's disk.
struct Account {
    node: NodeId,
    report: DiskRoom,
    /// The cost of the recent admissions. The first slot is the current one.
    spent: [u64; SLOTS],
    /// The shared bodies among them, each with the time of its latest copy.
    bodies: FxHashMap<Body, Instant>,
    /// The cost of `bodies`.
    bodies_cost: u64,
    unmet: Option<Unmet>,
    turns: Turns,
}

impl Account {
    fn new(node: NodeId, report: DiskRoom) -> Self {
        let bodies = FxHashMap::default();
        Account { node, report, spent: [0; SLOTS], bodies, bodies_cost: 0, unmet: None, turns: Turns::default() }
    }

    /// Whether `need` is further copies of bodies that were just admitted, and small beside them. It then passes even
    /// though those bodies have used up the room, because later it would have to bring them again.
    fn follows_its_bodies(&self, need: &Need) -> bool {
        !need.shared_bodies.is_empty()
            && need.shared_bodies.iter().all(|body| self.bodies.contains_key(body))
            && self.spent.iter().sum::<u64>() + self.cost(need) <= self.bodies_cost + self.bodies_cost / 2
    }

    fn spend(&mut self, need: &Need, now: Instant) {
        let cost = self.cost(need);
        self.spent[0] += cost;
        if !self.turns.waiting.is_empty() {
            self.turns.take(need.group);
        }
        for body in &need.shared_bodies {
            if self.bodies.insert(*body, now).is_none() {
                self.bodies_cost += WRITES_PER_BYTE * body.1;
            }
        }
    }

    fn cost(&self, need: &Need) -> u64 {
        let new_bodies = need.shared_bodies.iter().filter(|body| !self.bodies.contains_key(body));
        WRITES_PER_BYTE * (need.bytes + new_bodies.map(|(_, size)| size).sum::<u64>())
    }

    fn recent_unmet(&self, now: Instant) -> Option<Unmet> {
        self.unmet.filter(|unmet| now.saturating_duration_since(unmet.at) < SHORTAGE_LIFETIME)
    }

    fn shortage(&self, now: Instant) -> Option<Shortage> {
        let Unmet { group, class, cost, .. } = self.recent_unmet(now)?;
        let room = class.room(self.report);
        (cost > room).then_some(Shortage { node: self.node, group, needed: cost, room })
    }
}

/// The accounts of the nodes that have reported their room. Any other node holds nothing back.
#[derive(Default)]
pub(super) struct Ledger {
    accounts: Vec<Account>,
    /// When the current slot began.
    slot_start: Option<Instant>,
}

impl Ledger {
    /// Replaces the reports.
    pub fn update(&mut self, reports: &[(NodeId, DiskRoom)]) {
        self.accounts.retain(|account| reports.iter().any(|(node, _)| *node == account.node));
        for &(node, report) in reports {
            match self.accounts.iter_mut().find(|account| account.node == node) {
                Some(account) => account.report = report,
                None => self.accounts.push(Account::new(node, report)),
            }
        }
    }

    /// Counts `need` on all nodes that `stores` selects, if each has room for it. `backlog` gives the bytes that are
    /// known to wait for a node's disk, which may have waited for longer than the window.
    pub fn admit(
        &mut self,
        need: &Need,
        stores: impl Fn(NodeId) -> bool,
        backlog: impl Fn(NodeId) -> u64,
        now: Instant,
    ) -> Verdict {
        self.advance(now);

        // A lone node keeps half of its room back too, so that small messages cannot starve a large one.
        let shares = self.accounts.len().max(2) as u64;
        let mut must_wait = false;
        for account in self.accounts.iter_mut().filter(|account| stores(account.node)) {
            if account.follows_its_bodies(need) {
                continue;
            }

            let room = need.class.room(account.report);
            let cost = account.cost(need);
            let unmet = Unmet { group: need.group, class: need.class, cost, at: now };
            if cost > room {
                let is_known = account.recent_unmet(now).is_some();
                account.unmet = Some(unmet);
                account.turns.waiting.insert(need.group, unmet);
                return account.shortage(now).filter(|_| !is_known).map_or(Verdict::Wait, Verdict::NewShortage);
            }

            // The share is compared with what was spent before, so a message that exceeds the share passes alone.
            let spent: u64 = account.spent.iter().sum();
            let unreported = spent.max(WRITES_PER_BYTE * backlog(account.node));
            let is_paced = spent > room / shares || unreported > room - cost;
            let is_scarce = cost > room / SCARCE_REQUESTS;
            if is_scarce && (is_paced || account.turns.is_owed_to_another(need.group, account.report)) {
                account.turns.waiting.insert(need.group, unmet);
                must_wait = true;
            }
            must_wait |= is_paced;
        }
        if must_wait {
            return Verdict::Wait;
        }

        self.accounts.iter_mut().filter(|account| stores(account.node)).for_each(|account| account.spend(need, now));
        Verdict::Admitted
    }

    /// The nodes that still lack room for messages which were recently held back.
    pub fn shortages(&self, now: Instant) -> Vec<Shortage> {
        self.accounts.iter().filter_map(|account| account.shortage(now)).collect()
    }

    /// Forgets the admissions that have left the window.
    fn advance(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(*self.slot_start.get_or_insert(now));
        if elapsed < SLOT {
            return;
        }

        let passed = (elapsed.min(WINDOW).as_millis() / SLOT.as_millis()) as usize;
        self.slot_start = Some(now);
        for account in &mut self.accounts {
            account.spent.rotate_right(passed);
            account.spent[..passed].fill(0);
            account.bodies.retain(|_, copied_at| now.saturating_duration_since(*copied_at) < WINDOW);
            account.bodies.shrink_to(2 * account.bodies.len());
            account.bodies_cost = account.bodies.keys().map(|(_, size)| WRITES_PER_BYTE * size).sum();
            account.turns.forget_absent(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: NodeId = NodeId(3);

    /// Three nodes, of which the third has this room for publishes, and twice as much for outboxes.
    fn reports(room: u64) -> [(NodeId, DiskRoom); 3] {
        let report = |room| DiskRoom { for_publishes: room, for_outboxes: 2 * room, largest_message: u64::MAX };
        [(NodeId(1), report(1 << 40)), (NodeId(2), report(1 << 40)), (SMALL, report(room))]
    }

    fn ledger(room: u64) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.update(&reports(room));
        ledger
    }

    fn need(class: Class, bytes: u64) -> Need {
        Need { group: GroupId(7), class, bytes, shared_bodies: SmallVec::new() }
    }

    fn admits(ledger: &mut Ledger, need: &Need, now: Instant) -> bool {
        ledger.admit(need, |_| true, |_| 0, now) == Verdict::Admitted
    }

    #[test]
    fn three_leaders_that_send_small_messages_at_once_stay_within_a_followers_room() {
        let mut room = 1_000_000_u64;
        let mut leaders = [ledger(room), ledger(room), ledger(room)];
        let mut now = Instant::now();
        for _ in 0..10 {
            let mut used = 0;
            for leader in &mut leaders {
                leader.update(&reports(room));
                while admits(leader, &need(Class::Publish, 10), now) {
                    used += 10;
                }
            }
            room = room.checked_sub(used).expect("the follower has overflowed");
            now += WINDOW;
        }
        assert!(room < 2_000, "{room} bytes stay unused");
    }

    #[test]
    fn a_shortage_holds_back_only_its_class_and_the_queues_of_its_node() {
        let mut ledger = ledger(1000);
        let now = Instant::now();
        let publish = need(Class::Publish, 600);
        let shortage = Shortage { node: SMALL, group: GroupId(7), needed: 1200, room: 1000 };
        assert_eq!(ledger.admit(&publish, |_| true, |_| 0, now), Verdict::NewShortage(shortage));
        assert_eq!(ledger.admit(&publish, |_| true, |_| 0, now), Verdict::Wait);
        assert_eq!(ledger.admit(&publish, |node| node != SMALL, |_| 0, now), Verdict::Admitted);
        assert!(admits(&mut ledger, &need(Class::Outbox, 600), now));
        assert_eq!(ledger.shortages(now), [shortage]);

        ledger.update(&reports(1200));
        assert_eq!(ledger.shortages(now), []);
        assert!(!admits(&mut ledger, &publish, now) && admits(&mut ledger, &publish, now + WINDOW));
    }

    #[test]
    fn a_shared_body_counts_once_for_all_its_queues() {
        let mut ledger = ledger(400_000_000);
        let mut now = Instant::now();
        let copy = Need { shared_bodies: SmallVec::from_iter([(9, 2_000_000)]), ..need(Class::Publish, 200) };
        assert!((0..300).all(|_| admits(&mut ledger, &copy, now)));

        // The body may have been freed by now.
        now += WINDOW;
        ledger.update(&reports(1_000_000));
        assert!(!admits(&mut ledger, &copy, now));
    }

    #[test]
    fn the_copies_of_a_body_that_took_the_last_room_follow_it_within_a_bound() {
        let mut ledger = ledger(2_100_000);
        let now = Instant::now();
        let copy = Need { shared_bodies: SmallVec::from_iter([(9, 1_000_000)]), ..need(Class::Publish, 500) };
        let admitted = (0..2000).take_while(|_| admits(&mut ledger, &copy, now)).count();
        assert_eq!(admitted, 1000);
    }

    #[test]
    fn queues_take_turns_at_room_for_one_message() {
        let mut ledger = ledger(1000);
        let mut now = Instant::now();
        let mut served = [0; 3];
        for _ in 0..30 {
            // The first queue always asks first.
            for (group, count) in (0..).map(GroupId).zip(&mut served) {
                *count += u32::from(admits(&mut ledger, &Need { group, ..need(Class::Outbox, 900) }, now));
            }
            now += WINDOW;
        }
        assert!(served.iter().all(|count| (9..=11).contains(count)), "{served:?}");
    }

    #[test]
    fn the_backlog_of_a_stalled_disk_outlasts_the_window() {
        let mut ledger = ledger(1000);
        let mut admit = |backlog| ledger.admit(&need(Class::Publish, 100), |_| true, |_| backlog, Instant::now());
        assert_eq!([admit(401), admit(400)], [Verdict::Wait, Verdict::Admitted]);
    }
}
