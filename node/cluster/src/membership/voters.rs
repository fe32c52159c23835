//! Keeps at most five voters in the metadata group. Further members are non-voters, so neither the cost of a write nor
//! the number of nodes that a start waits for grows with the cluster.
//!
//! A non-voter replaces a voter that leaves, stays down for long, or is in a zone with too many votes. The leader derives
//! one change at a time from the current membership, so a new leader continues where the last one stopped.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use warren_proto::ids::{GroupId, MemberUid, NodeId};
use warren_raft::driver::{ChangeError, MemberChange, Removal};
use warren_raft::log_store::{Member, MemberRole, Membership};
use warren_raft::machine::Role;

use crate::metadata::Metadata;

/// Voters at most.
pub const VOTERS: usize = 5;

/// The interval between checks of the membership.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The health of a member's node as the leader sees it, ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// It sends heartbeats.
    Up,
    /// It is down, and keeps its vote for now.
    Away,
    /// It has been down for so long that another member gets its vote.
    Lost,
}

/// Chooses among nodes by their zones. Without zones, all nodes are alike.
pub trait VoterPlacement: Send + Sync {
    /// Chooses the candidate to add to `voters`. Among equally good candidates, the first one wins.
    fn next_voter(&self, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId>;

    /// How many of `voters` are in the zone of `node`.
    fn occupancy(&self, node: NodeId, voters: &[NodeId]) -> usize;

    /// A candidate that would spread the votes more evenly if it replaced a voter of the fullest zone.
    fn better_voter(&self, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId>;
}

/// The role of the initial member at this position.
pub fn founding_role(number: usize) -> MemberRole {
    if number < VOTERS { MemberRole::Voter } else { MemberRole::NonVoter }
}

/// The role of a joining node. `old` matches the member that it replaces, if any.
pub(crate) fn joining_role(membership: &Membership, old: impl Fn(&Member) -> bool) -> MemberRole {
    let stays = |m: &&Member| m.role != MemberRole::NonVoter && !old(m);
    // The leader replaces the 0 by the log index that the member must reach to be promoted.
    let votes = MemberRole::Promotable { target: 0 };
    if membership.members.iter().filter(stays).count() < VOTERS { votes } else { MemberRole::NonVoter }
}

/// The next membership change towards five voters that are available and spread over the zones.
fn next_change(
    membership: &Membership,
    me: MemberUid,
    health: impl Fn(NodeId) -> Health,
    placement: &dyn VoterPlacement,
) -> Option<MemberChange> {
    if membership.is_joint() {
        return None;
    }

    // A replacement is promoted first, which leaves one voter too many. Demote the least healthy voter or, among
    // equally healthy ones, a voter of the fullest zone.
    let voters: Vec<&Member> = membership.voters().collect();
    if voters.len() > VOTERS {
        let nodes: Vec<NodeId> = voters.iter().map(|m| m.node).collect();
        let rank = |m: &&&Member| (health(m.node), placement.occupancy(m.node, &nodes));
        let excess = voters.iter().filter(|m| m.uid != me).max_by_key(rank)?;
        return Some(MemberChange::Add(Member { role: MemberRole::NonVoter, ..**excess }));
    }

    let counts = |m: &&Member| match m.role {
        MemberRole::Voter => health(m.node) != Health::Lost,
        MemberRole::Promotable { .. } => health(m.node) == Health::Up,
        MemberRole::NonVoter => false,
    };
    let counted: Vec<NodeId> = membership.members.iter().filter(counts).map(|m| m.node).collect();
    let follows = |m: &&Member| m.role == MemberRole::NonVoter && health(m.node) == Health::Up;
    let candidates: Vec<NodeId> = membership.members.iter().filter(follows).map(|m| m.node).collect();

    // Move a vote to balance the zones only while all voters are up and no other member is being promoted.
    let is_settled = counted.len() == voters.len() && voters.iter().all(|m| health(m.node) == Health::Up);
    let chosen = if counted.len() < VOTERS {
        placement.next_voter(&counted, &candidates)?
    } else if is_settled && !candidates.is_empty() {
        placement.better_voter(&counted, &candidates)?
    } else {
        return None;
    };
    let next = membership.members.iter().filter(follows).find(|m| m.node == chosen)?;
    Some(MemberChange::Add(Member { role: MemberRole::Promotable { target: 0 }, ..*next }))
}

/// Maintains the voters while this node leads. One that is down for `replace_after` loses its vote to a non-voter.
#[warren_env::boxed]
pub async fn watch(metadata: Metadata, placement: Arc<dyn VoterPlacement>, replace_after: Duration) {
    let mut away: HashMap<NodeId, Instant> = HashMap::new();
    loop {
        warren_env::tick::sleep(POLL_INTERVAL).await;
        let Some(host) = metadata.host() else { continue };
        let Some(status) = host.status(GroupId::METADATA) else { continue };
        let nodes: Vec<NodeId> = status.membership.members.iter().map(|m| m.node).collect();
        let now = Instant::now();
        away.retain(|node, _| nodes.contains(node) && !metadata.is_up(*node));
        for node in nodes.into_iter().filter(|node| !metadata.is_up(*node)) {
            away.entry(node).or_insert(now);
        }

        if status.role != Role::Leader {
            continue;
        }
        let health = |node: NodeId| match away.get(&node) {
            None => Health::Up,
            Some(since) if now.duration_since(*since) >= replace_after => Health::Lost,
            Some(_) => Health::Away,
        };

        let Some(change) = next_change(&status.membership, status.me, health, &*placement) else { continue };
        let changed = match change {
            MemberChange::Add(Member { role: MemberRole::NonVoter, .. }) => {
                host.remove_safely(GroupId::METADATA, Removal { change, stopping: Vec::new() }).await
            }
            _ => host.change_members(GroupId::METADATA, vec![change]).await,
        };
        match changed {
            Ok(()) => tracing::info!(?change, "metadata voters changed"),
            // Another change is under way, or another member leads.
            Err(ChangeError::NotPermitted | ChangeError::NotLeader(_)) => {}
            Err(error) => tracing::warn!(?change, %error, "failed to change metadata voters, will retry"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOLLOWS: MemberRole = MemberRole::NonVoter;

    fn member(uid: u64, role: MemberRole) -> Member {
        Member { uid: MemberUid(uid), node: NodeId(uid), role }
    }

    fn group(voters: u64, followers: u64) -> Membership {
        let voters = (1..=voters).map(|uid| member(uid, MemberRole::Voter));
        Membership::founding(voters.chain((11..11 + followers).map(|uid| member(uid, FOLLOWS))).collect())
    }

    /// The zones of the nodes 1 to 5, followed by those of the nodes from 11 on. Other nodes share one zone.
    struct Zones(&'static str);

    const NO_ZONES: &Zones = &Zones("");

    impl VoterPlacement for Zones {
        fn next_voter(&self, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
            candidates.iter().copied().min_by_key(|node| self.occupancy(*node, voters))
        }

        fn occupancy(&self, node: NodeId, voters: &[NodeId]) -> usize {
            let zone = |NodeId(id): NodeId| self.0.chars().nth(if id > 10 { id - 6 } else { id - 1 } as usize);
            voters.iter().filter(|voter| zone(**voter) == zone(node)).count()
        }

        fn better_voter(&self, voters: &[NodeId], candidates: &[NodeId]) -> Option<NodeId> {
            let fullest = voters.iter().map(|node| self.occupancy(*node, voters)).max()?;
            self.next_voter(voters, candidates).filter(|node| self.occupancy(*node, voters) + 1 < fullest)
        }
    }

    fn settle(group: Membership, health: impl Fn(NodeId) -> Health) -> (Vec<u64>, Vec<u64>) {
        settle_in(NO_ZONES, group, health)
    }

    /// Makes all changes that follow from each other; a member that may be promoted is.
    fn settle_in(zones: &Zones, mut group: Membership, health: impl Fn(NodeId) -> Health) -> (Vec<u64>, Vec<u64>) {
        for round in 0..20 {
            let change = next_change(&group, MemberUid(1), &health, zones);
            let catching_up = group.members.iter().find(|m| matches!(m.role, MemberRole::Promotable { .. }));
            let promotion = catching_up.map(|m| MemberChange::Promote(m.uid));
            let Some(change) = promotion.or(change) else { break };
            group = group.changed(&[change], round + 1).expect("allowed");
        }
        let of = |role: MemberRole| {
            let mut uids: Vec<u64> = group.members.iter().filter(|m| m.role == role).map(|m| m.uid.0).collect();
            uids.sort_unstable();
            uids
        };
        (of(MemberRole::Voter), of(FOLLOWS))
    }

    fn all_up(_: NodeId) -> Health {
        Health::Up
    }

    #[test]
    fn a_group_that_is_as_it_should_be_stays() {
        for group in [group(1, 0), group(3, 0), group(5, 0), group(5, 4)] {
            assert_eq!(next_change(&group, MemberUid(1), all_up, NO_ZONES), None);
        }
    }

    #[test]
    fn the_place_of_a_voter_that_left_is_taken() {
        assert_eq!(settle(group(4, 2), all_up), (vec![1, 2, 3, 4, 11], vec![12]));
        assert_eq!(settle(group(2, 2), all_up), (vec![1, 2, 11, 12], vec![]));
        // Not by one that is away itself.
        let health = |node| if node == NodeId(11) { Health::Away } else { Health::Up };
        assert_eq!(settle(group(4, 2), health), (vec![1, 2, 3, 4, 12], vec![11]));
    }

    #[test]
    fn a_lost_voter_gives_its_vote_to_another_and_only_then_loses_it() {
        let lost = |node| if node == NodeId(3) { Health::Lost } else { Health::Up };
        let first = next_change(&group(5, 1), MemberUid(1), lost, NO_ZONES);
        let promotable = member(11, MemberRole::Promotable { target: 0 });
        assert_eq!(first, Some(MemberChange::Add(promotable)));
        assert_eq!(settle(group(5, 1), lost), (vec![1, 2, 4, 5, 11], vec![3]));
        // One that is away for a moment keeps it, and so does one that nobody can replace.
        let away = |node| if node == NodeId(3) { Health::Away } else { Health::Up };
        assert_eq!(settle(group(5, 1), away), (vec![1, 2, 3, 4, 5], vec![11]));
        assert_eq!(settle(group(5, 0), lost), (vec![1, 2, 3, 4, 5], vec![]));
    }

    #[test]
    fn voters_beyond_five_follow_from_then_on_the_leader_never() {
        let (voters, followers) = settle(group(7, 0), all_up);
        assert_eq!((voters.len(), followers.len()), (5, 2));
        assert!(voters.contains(&1));
        let away = |node| if node == NodeId(2) { Health::Away } else { Health::Up };
        assert!(settle(group(6, 0), away).1.contains(&2));
    }

    #[test]
    fn votes_move_from_the_fullest_zone_while_all_voters_are_up() {
        assert_eq!(settle_in(&Zones("aaabbcc"), group(5, 2), all_up), (vec![1, 2, 4, 5, 11], vec![3, 12]));
        assert_eq!(settle_in(&Zones("aaaaabbc"), group(5, 3), all_up).0, [1, 2, 11, 12, 13]);

        let away = |node| if node == NodeId(4) { Health::Away } else { Health::Up };
        assert_eq!(next_change(&group(5, 2), MemberUid(1), away, &Zones("aaabbcc")), None);
    }

    #[test]
    fn a_free_or_lost_vote_goes_to_the_emptiest_zone() {
        let first = |group, health: fn(NodeId) -> Health| next_change(&group, MemberUid(1), health, &Zones("aabbcac"));
        let promotion = Some(MemberChange::Add(member(12, MemberRole::Promotable { target: 0 })));
        assert_eq!(first(group(4, 2), all_up), promotion);
        assert_eq!(first(group(5, 2), |node| if node == NodeId(5) { Health::Lost } else { Health::Up }), promotion);
    }

    #[test]
    fn who_joins_votes_while_there_is_a_place_and_keeps_the_one_that_it_had() {
        let votes = MemberRole::Promotable { target: 0 };
        let role = |group: &Membership, old: u64| joining_role(group, |m| m.uid.0 == old);
        assert_eq!(role(&group(4, 0), 0), votes);
        assert_eq!(role(&group(5, 1), 0), FOLLOWS);
        assert_eq!(role(&group(5, 1), 3), votes);
        assert_eq!(role(&group(5, 1), 11), FOLLOWS);
        assert_eq!([founding_role(4), founding_role(5)], [MemberRole::Voter, FOLLOWS]);
    }
}
