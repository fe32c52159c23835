//! Serves a standby from the leaders of the primary's queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use warren_cluster::clock::now_ms;
use warren_env::time::Instant;
use warren_memory::budget::Budget;
use warren_proto::ids::{GroupId, NodeId};
use warren_raft::driver::GroupStatus;
use warren_raft::machine::Role;
use warren_raft::meter::Meter;

use super::calls::READ_UPDATES;
use super::feed::{Allowance, Feed};
use super::resting::{digest, is_level};
use super::transfer::Offer;
use super::window::ReplyWindow;
use super::wire::{Fetch, Head, RestSession, Status, Update, Updates};
use super::{Content, Image, SizeIndex, StandbyContext, StandbyError, lead_ms};
use crate::queue::hosts::QueueHosts;
use crate::queue::machine::GroupMachine;

/// The feeds of a node take an eighth of the memory watermark, up to this.
const MAX_FEED_BYTES: usize = 256 << 20;
/// A standby's feeds and transfers are dropped once it has sent no request for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// What this node's leaders keep for standbys.
#[derive(Default)]
pub(super) struct Subscriptions {
    /// By the standby's epoch, which tells several standbys apart, and the queue.
    all: Mutex<BTreeMap<(u64, u64), Arc<Subscription>>>,
    meter: OnceLock<Meter>,
    sweeper: OnceLock<tokio::task::JoinHandle<()>>,
}

struct Subscription {
    feed: Arc<Feed>,
    offer: Mutex<Option<Arc<Offer>>>,
    /// The sizes of the queue's messages when `feed`, the buffer of recent entries, was restarted. `None` while the
    /// copy can catch up from that buffer.
    backlog: Mutex<Option<SizeIndex>>,
    used_at: Mutex<Instant>,
    /// The copy's last status, while it [rests](super::resting).
    resting: Mutex<Option<(RestSession, Status)>>,
}

impl Subscription {
    /// The bytes that a copy lacks while its position is not in the feed.
    fn lag_bytes(&self, lacks_from: u64) -> u64 {
        self.backlog.lock().as_ref().map_or(0, |backlog| backlog.bytes_from(lacks_from)) + self.feed.lag_bytes()
    }

    fn restart(&self, (index, backlog): (u64, SizeIndex)) {
        self.feed.restart(index);
        *self.backlog.lock() = Some(backlog);
    }
}

impl Subscriptions {
    pub fn meter(&self, budget: &Budget) -> &Meter {
        self.meter.get_or_init(|| Meter::new((budget.watermark() / 8).min(MAX_FEED_BYTES)))
    }

    fn get(&self, copy: &Status) -> Option<Arc<Subscription>> {
        self.all.lock().get(&(copy.epoch, copy.group)).filter(|found| found.feed.head().is_some()).cloned()
    }

    /// The last known statuses of the resting copies, which the request leaves out.
    fn resting(&self, request: &Fetch) -> Vec<Status> {
        let Some(session) = request.session else { return Vec::new() };
        let sent: BTreeSet<u64> = request.copies.iter().map(|copy| copy.group).collect();

        let all = self.all.lock();
        let of_standby = all.range((session.epoch, 0)..=(session.epoch, u64::MAX));
        let resting = of_standby.filter_map(|(_, subscription)| subscription.resting.lock().clone());
        resting.filter(|(since, copy)| *since == session && !sent.contains(&copy.group)).map(|(_, copy)| copy).collect()
    }

    /// Empties the longest feed once the feeds use three quarters of their memory. If the memory ran out, every queue
    /// with a new entry would lose its feed and need a transfer.
    fn make_room(&self) {
        if self.meter.get().is_some_and(|meter| meter.used() > meter.limit() / 4 * 3)
            && let Some(longest) = self.all.lock().values().max_by_key(|subscription| subscription.feed.bytes())
        {
            longest.feed.overflow();
        }
    }
}

async fn sweep(context: Weak<StandbyContext>) {
    loop {
        warren_env::tick::sleep(SWEEP_INTERVAL).await;
        let Some(context) = context.upgrade() else { return };
        let mut all = context.subscriptions.all.lock();
        all.retain(|_, kept| kept.feed.head().is_some() && kept.used_at.lock().elapsed() < IDLE_TIMEOUT);
    }
}

/// One node's part of a reply.
#[derive(Message)]
pub(super) struct NodeUpdates {
    #[prost(message, repeated, tag = "1")]
    led: Vec<LeaderUpdate>,
    /// The Raft term of each of its members, by group.
    #[prost(btree_map = "fixed64, uint64", tag = "2")]
    config: BTreeMap<u64, u64>,
}

#[derive(Message)]
struct LeaderUpdate {
    #[prost(message, required, tag = "1")]
    update: Update,
    #[prost(uint64, tag = "2")]
    term: u64,
    /// The nodes of the group's voters.
    #[prost(fixed64, repeated, tag = "3")]
    voters: Vec<u64>,
    /// The copy was left out of the request as idle, and still has all of the queue's entries.
    #[prost(bool, tag = "4")]
    is_resting: bool,
}

impl QueueHosts {
    /// Replies to what a standby's [`Copier`](super::Copier) has sent, on any node of the primary.
    #[warren_env::boxed]
    pub async fn serve_standby(self: &Arc<Self>, request: Bytes) -> Result<Bytes, StandbyError> {
        let fetch = Fetch::decode(request)?;

        let mut replies = READ_UPDATES.ask_all(self, fetch.clone()).await;
        let led: Vec<LeaderUpdate> = replies.values_mut().flat_map(|reply| std::mem::take(&mut reply.led)).collect();

        // Ignore deposed leaders, which could wrongly tell a copy that it lacks nothing. A leader is current if a
        // majority of its voters knows no later term. This is Raft's read-index check, done without waking a
        // hibernating group.
        let is_current = |leader: &LeaderUpdate| {
            let config =
                leader.voters.iter().filter_map(|node| replies.get(&NodeId(*node))?.config.get(&leader.update.group));
            config.filter(|term| **term <= leader.term).count() > leader.voters.len() / 2
        };
        let (resting, others): (Vec<_>, Vec<_>) = led.into_iter().filter(is_current).partition(|it| it.is_resting);

        let positions = resting.iter().map(|leader| (leader.update.group, leader.update.head.position));
        let resting_digest = fetch.session.is_some().then(|| digest(positions));
        let queues = others.into_iter().map(|leader| leader.update).collect();
        Ok(Updates { queues, now_ms: now_ms(), resting_digest }.encode_to_vec().into())
    }

    /// This node's part of the reply of [`Self::serve_standby`]. Copies are served in the order of the request, and
    /// then those that rest.
    pub(super) async fn read_updates(self: &Arc<Self>, request: Fetch) -> NodeUpdates {
        let mut reply = NodeUpdates::default();
        let mut led: Vec<(Status, GroupStatus)> = Vec::new();
        let resting = self.groups.standby.subscriptions.resting(&request);
        let was_resting: BTreeSet<u64> = resting.iter().map(|copy| copy.group).collect();
        for copy in request.copies.into_iter().chain(resting) {
            let Some(member) = self.quorum.status(GroupId(copy.group)) else { continue };
            reply.config.insert(copy.group, member.term);
            if member.role == Role::Leader {
                led.push((copy, member));
            }
        }
        if request.session.is_some() {
            // Report the terms of all local members. A follower does not know which copies rest, but its term is needed
            // to check their leaders.
            let members = self.quorum.groups().into_iter().filter_map(|group| self.quorum.status(group));
            reply.config.extend(members.map(|member| (member.group.0, member.term)));
        }
        self.subscribe(&led).await;
        self.limit_lags(&led).await;

        let room_bytes = request.room_bytes.min(self.reply_room_bytes());
        let bytes = ReplyWindow(request.window_bytes).within(room_bytes, self.cluster_nodes().len());
        let mut for_feeds = Allowance(bytes);
        let mut for_transfers = Allowance(bytes);
        for (copy, member) in led {
            let update = self.update_for(&copy, &mut for_feeds, &mut for_transfers).await;
            let is_level = update.as_ref().is_some_and(|update| is_level(&copy, update));
            let is_resting = is_level && was_resting.contains(&copy.group);
            if let Some(subscription) = self.groups.standby.subscriptions.get(&copy) {
                *subscription.resting.lock() = request.session.filter(|_| is_level).map(|session| (session, copy));
            }

            if let Some(update) = update {
                let update = Update { lead_ms: lead_ms(&member), ..update };
                let voters = member.membership.voters().map(|voter| voter.node.0).collect();
                reply.led.push(LeaderUpdate { update, term: member.term, voters, is_resting });
            }
        }
        self.groups.standby.subscriptions.make_room();
        reply
    }

    /// The largest reply that this node sends or asks for: a sixteenth of the memory watermark. Several copies of a
    /// reply are in memory on its way into the log, and they must not trigger the memory alarm.
    pub(super) fn reply_room_bytes(&self) -> u64 {
        self.groups.sessions.budget().watermark() as u64 / 16
    }

    /// Opens the feeds that these copies lack.
    async fn subscribe(&self, led: &[(Status, GroupStatus)]) {
        let subscriptions = &self.groups.standby.subscriptions;
        subscriptions.sweeper.get_or_init(|| tokio::spawn(sweep(Arc::downgrade(&self.groups.standby))));

        let mut epochs = BTreeMap::new();
        for (copy, member) in led {
            if subscriptions.get(copy).is_none() {
                epochs.insert(member.group, copy.epoch);
            }
        }
        let groups: Vec<GroupId> = epochs.keys().copied().collect();
        for (group, feed) in self.quorum.inspect(&groups, open_feed).await {
            let Some(feed) = feed else { continue };
            let subscription = Subscription {
                feed,
                offer: Mutex::default(),
                backlog: Mutex::default(),
                used_at: Mutex::new(Instant::now()),
                resting: Mutex::default(),
            };
            subscriptions.all.lock().insert((epochs[&group], group.0), Arc::new(subscription));
        }
    }

    /// Caps the lag of each overflowed feed at its queue's current backlog, since consumed messages need not be copied.
    async fn limit_lags(&self, led: &[(Status, GroupStatus)]) {
        let mut overflowed = BTreeMap::new();
        for (copy, member) in led {
            if let Some(found) = self.groups.standby.subscriptions.get(copy).filter(|found| found.feed.has_overflowed())
            {
                overflowed.insert(member.group, found);
            }
        }
        let groups: Vec<GroupId> = overflowed.keys().copied().collect();
        for (group, bytes) in self.quorum.inspect(&groups, backlog_bytes).await {
            overflowed[&group].feed.limit_lag(bytes);
        }
    }

    async fn update_for(
        self: &Arc<Self>,
        copy: &Status,
        for_feeds: &mut Allowance,
        for_transfers: &mut Allowance,
    ) -> Option<Update> {
        let subscription = self.groups.standby.subscriptions.get(copy)?;
        *subscription.used_at.lock() = Instant::now();
        let feed = &subscription.feed;
        let head = feed.head()?;
        let mut update = Update { group: copy.group, head, ..Update::default() };

        // Send no steps to a copy whose machine version is too old. It gets only its lag.
        let is_supported = head.version <= copy.version;
        let mut nothing = Allowance(0);
        let allowance = if is_supported { &mut *for_feeds } else { &mut nothing };
        if let Some((steps, lag_bytes)) = feed.read(copy.position, allowance) {
            subscription.offer.lock().take();
            subscription.backlog.lock().take();
            return Some(Update { steps, is_fed: is_supported, lag_bytes, ..update });
        }

        // Drop the offer if the copy has installed it, which means that the feed overflowed during the transfer. The
        // next transfer sends only the bodies that were added since.
        let mut offer = subscription.offer.lock().take().filter(|offer| offer.head.position != copy.position);
        let group = GroupId(copy.group);
        let is_measured = subscription.backlog.lock().is_some();
        if offer.is_none() && is_supported && !for_transfers.is_spent() {
            let both = |machine: &GroupMachine| (offer_state(machine), measure(machine));
            let (state, measured) = self.quorum.inspect(&[group], both).await.pop()?.1;
            offer = Some(Arc::new(Offer::new(group, state?)));
            subscription.restart(measured);
        } else if !is_measured {
            subscription.restart(self.quorum.inspect(&[group], measure).await.pop()?.1);
        }
        update.lag_bytes = subscription.lag_bytes(copy.lacks_from);
        let Some(offer) = offer.filter(|_| is_supported) else { return Some(update) };

        let instalment = offer.next(self, copy.transfer.as_ref(), Allowance(for_transfers.0)).await;
        let Some(instalment) = instalment else { return Some(update) };
        instalment.steps.iter().for_each(|step| for_transfers.spend(step.encoded_len()));
        update.steps = instalment.steps;
        update.lag_bytes = subscription.lag_bytes(instalment.lacks_from.unwrap_or(copy.lacks_from));
        if instalment.is_last
            && let Some((steps, lag_bytes)) = feed.read(offer.head.position, for_feeds)
        {
            update.steps.extend(steps);
            update.lag_bytes = lag_bytes;
        }
        *subscription.offer.lock() = Some(offer);

        // Discard the update if the member has stopped meanwhile, because the bodies may have been read from a new
        // member's log.
        feed.head().and(Some(update))
    }
}

fn open_feed(machine: &GroupMachine) -> Option<Arc<Feed>> {
    match machine {
        GroupMachine::Quorum(member) => member.open_feed(),
        GroupMachine::Stream(member) => member.open_feed(),
    }
}

fn backlog_bytes(machine: &GroupMachine) -> u64 {
    match machine {
        GroupMachine::Quorum(member) => member.backlog_bytes(),
        GroupMachine::Stream(member) => member.backlog_bytes(),
    }
}

/// The last applied index, and the backlog up to it.
fn measure(machine: &GroupMachine) -> (u64, SizeIndex) {
    match machine {
        GroupMachine::Quorum(member) => (member.applied_index(), member.backlog()),
        GroupMachine::Stream(member) => (member.applied_index(), member.backlog()),
    }
}

fn offer_state(machine: &GroupMachine) -> Option<(Head, Image)> {
    match machine {
        GroupMachine::Quorum(member) => member.offer(),
        GroupMachine::Stream(member) => member.offer(),
    }
}
