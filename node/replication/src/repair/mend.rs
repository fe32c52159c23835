//! One attempt to mend one replica.

use std::time::Duration;

use serde_json::json;
use warren_proto::ids::GroupId;
use warren_raft::driver::{AdoptError, GroupStatus};
use warren_raft::log_store::{Member, StoreError};
use warren_raft::machine::Role;
use warren_raft::repair::{PeerSnapshot, Request, Supply};

use super::{Context, Repairs, peers};

/// Bytes that are verified from each suspect on.
const STEP_BYTES: u64 = 4 << 20;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Why damaged entries are left.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error("no reachable replica has entry {0}")]
    NoCopy(u64),
    #[error("disk nearly full")]
    NoRoom,
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Verifies a replica's suspects, and replaces those that are damaged.
pub(super) async fn replica(repairs: &Repairs, cx: &Context, group: GroupId) {
    let Some(status) = cx.hosts.quorum.status(group) else {
        // The replica was deleted, or is being replaced.
        repairs.suspects.remove(group);
        return;
    };

    let mut peers: Vec<Member> = status.membership.members.iter().filter(|m| m.uid != status.me).copied().collect();
    // Ask the leader last, to spare it the extra reads.
    peers.sort_by_key(|peer| Some(peer.node) == status.leader);
    if peers.is_empty() {
        return lone_replica(repairs, cx, group).await;
    }
    Attempt { repairs, cx, status, peers }.run().await;
}

/// Nobody has the entries of a replica without peers. But a damaged body may be shared with a queue that has peers, and
/// that queue's repair heals it. The replica is rebuilt only if no such queue is left.
async fn lone_replica(repairs: &Repairs, cx: &Context, group: GroupId) {
    let suspects = &repairs.suspects;
    // Look for those queues before verifying. In the other order, a body that is healed in between would look like
    // damage that nobody shares.
    let mut sharers = repairs.in_store(move |store| Ok(store.sharers_of_damage(group))).await.unwrap_or_default();
    sharers.retain(|sharer, _| cx.hosts.quorum.status(*sharer).is_some_and(|it| it.membership.members.len() > 1));

    // The store learns of further damaged bodies while it verifies, so new damage earns another round.
    let mut has_new_damage = false;
    let mut cause = String::new();
    let mut from = Some(0);
    while let Some(first) = from.and_then(|from| suspects.first_from(group, from)) {
        let Ok(verified) = repairs.in_store(move |store| store.verify(group, first, STEP_BYTES)).await else { break };
        let (new, _) = suspects.confirm(group, first, &verified);
        has_new_damage |= new > 0;
        from = verified.next;
        if cause.is_empty() {
            cause = verified.cause;
        }
    }

    if suspects.close(group).is_some() {
        return;
    }
    if sharers.is_empty() && !has_new_damage {
        let first_cause = suspects.remove(group).map(|case| case.cause);
        return repairs.rebuild(group, &first_cause.unwrap_or(cause));
    }
    for (sharer, index) in sharers {
        repairs.suspect(sharer, vec![index], cause.clone());
    }
}

struct Attempt<'a> {
    repairs: &'a Repairs,
    cx: &'a Context,
    /// The local member when the attempt began.
    status: GroupStatus,
    peers: Vec<Member>,
}

impl Attempt<'_> {
    async fn run(&self) {
        let group = self.status.group;
        let suspects = &self.repairs.suspects;
        let record = self.cx.hosts.metadata.queue_of_group(group);
        let (queue, vhost) = record.as_ref().map(|queue| (&*queue.name, &*queue.vhost)).unzip();
        let history = &self.cx.hosts.metadata.events().history;

        let mut obstacle = None;
        let mut from = Some(0);
        while let Some(first) = from.and_then(|from| suspects.first_from(group, from)) {
            let verified = match self.repairs.in_store(move |store| store.verify(group, first, STEP_BYTES)).await {
                Ok(verified) => verified,
                Err(error) => {
                    obstacle = Some(error.into());
                    break;
                }
            };
            from = verified.next;

            let (new, earlier) = suspects.confirm(group, first, &verified);
            self.repairs.stats.lock().damaged_entries += new;
            if new > 0 && earlier == 0 {
                let cause = &verified.cause;
                tracing::error!(queue, vhost, %group, %cause, "replica has corrupt entries; fetching them from its peers");
                history.record("replica.damaged", None, || json!({"name": queue, "vhost": vhost, "cause": cause}));
            }

            // An entry that no peer has must not keep the later ones from being replaced.
            obstacle = obstacle.or(self.replace(verified.damaged).await.err());
        }

        if let Some(error) = obstacle.filter(|_| suspects.stall(group)) {
            tracing::warn!(queue, vhost, %group, %error, "replica is not repaired yet, will retry");
        }
        if let Some(entries) = suspects.close(group).map(|case| case.found).filter(|found| *found > 0) {
            tracing::info!(queue, vhost, %group, entries, "replica repaired");
            history.record("replica.repaired", None, || json!({"name": queue, "vhost": vhost, "entries": entries}));
        }
    }

    /// Replaces the entries with these indexes and terms, each from whichever peer has it.
    async fn replace(&self, mut damaged: Vec<(u64, u64)>) -> Result<(), Obstacle> {
        let GroupStatus { group, me, .. } = self.status;
        let store = &self.repairs.quarantine.store;
        let floor = store.floor(group);
        let mut snapshots = Vec::new();

        for peer in &self.peers {
            while !damaged.is_empty() {
                let request = Request::entries(group, peer.uid, &damaged, floor);
                let reply = peers::ask(&self.cx.transport, peer.node, request).await;
                let Some(Supply { mut entries, floor: peer_floor }) = reply.and_then(Supply::decode) else { break };
                entries.retain(|entry| damaged.contains(&(entry.index, entry.term)));
                if entries.is_empty() {
                    snapshots.push((peer_floor, *peer));
                    break;
                }

                if !store.has_room_above_limit(entries.iter().map(|entry| entry.data.len()).sum(), 0) {
                    self.leave_leading_to(peer).await;
                    return Err(Obstacle::NoRoom);
                }
                let indexes: Vec<u64> = entries.iter().map(|entry| entry.index).collect();
                let replaced = self.repairs.in_store(move |store| store.replace(group, me, &entries)).await?;
                self.repairs.stats.lock().repaired_entries += replaced;
                self.repairs.suspects.clear(group, &indexes);
                damaged.retain(|(index, _)| !indexes.contains(index));
            }
        }

        let Some(&(index, _)) = damaged.first() else { return Ok(()) };
        self.get_past(index, floor, snapshots).await;
        Err(Obstacle::NoCopy(index))
    }

    /// Lets consumers be served by a replica that has the entries. They free the space that the repair waits for.
    async fn leave_leading_to(&self, peer: &Member) {
        if self.status.role == Role::Leader {
            let _ =
                self.cx.hosts.quorum.transfer_leadership(self.status.group, Some(peer.node), TRANSFER_TIMEOUT).await;
        }
    }

    /// No peer has supplied the entry at `index`, and they have snapshots at these indexes. So they may have dropped or
    /// pruned it. A newer local snapshot than the one at `floor` then ends the need for it, or lets a pruned copy do.
    async fn get_past(&self, index: u64, floor: u64, snapshots: Vec<(u64, Member)>) {
        let GroupStatus { group, me, .. } = self.status;
        let queues = &self.cx.hosts.quorum;
        let Some(status) = queues.status(group) else { return };
        if index <= status.applied {
            if index > floor || snapshots.iter().any(|(at, _)| *at > floor) {
                let _ = queues.force_snapshot(group);
            }
            return;
        }

        // Adopt only a snapshot that covers the damaged entry and lies within this replica's log. If the snapshot is
        // beyond the log's end, the leader brings the log up to it first.
        let usable = snapshots.into_iter().filter(|(at, _)| (index..=status.last_written).contains(at));
        let Some((_, peer)) = usable.max_by_key(|(at, _)| *at) else { return };
        let Some(reply) = peers::ask(&self.cx.transport, peer.node, Request::snapshot(group, peer.uid)).await else {
            return;
        };
        let Ok(Some(snapshot)) = warren_env::blocking::spawn(move || PeerSnapshot::decode(reply, me)).await else {
            return;
        };

        if let Err(error @ AdoptError::MembersChanged) = queues.adopt_snapshot(group, snapshot).await {
            // Rebuild the replica only if the other running voters are a majority, since it cannot vote during the
            // rebuild.
            let voters = || status.membership.voters();
            let others_up = voters().filter(|m| m.uid != me && self.cx.transport.is_up(m.node)).count();
            if others_up > voters().count() / 2 {
                self.repairs.rebuild(group, &error.to_string());
            }
        }
    }
}
