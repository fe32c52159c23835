//! Properties of the plans for random clusters, and the refusals.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::*;

fn serving(id: u64) -> Node {
    Node { id: NodeId(id), state: State::Serving, room: u64::MAX, lacking_bytes: 0, load: 0, has_slow_disk: false }
}

/// Node `n` is in zone `zones[n]`.
fn group(id: usize, members: &[u64], zones: &[u8], bytes: u64) -> Group {
    Group {
        id: GroupId(id as u64),
        members: members.iter().copied().map(NodeId).collect(),
        zones: (0..).map(NodeId).zip(zones.iter().map(u8::to_string)).collect(),
        min_size: members.len(),
        bytes,
        ..Group::default()
    }
}

#[derive(Debug, Clone)]
struct Cluster {
    nodes: Vec<Node>,
    groups: Vec<Group>,
}

impl Cluster {
    fn load(&self, node: NodeId) -> usize {
        self.groups.iter().filter(|group| group.members.contains(&node)).count()
    }

    fn plan(&self, goal: Goal) -> Plan {
        self.replan(goal, &[])
    }

    fn replan(&self, goal: Goal, earlier: &[Move]) -> Plan {
        let nodes = self.nodes.iter().map(|node| Node { load: self.load(node.id), ..node.clone() });
        plan(nodes.collect(), self.groups.clone(), goal, earlier)
    }

    /// Makes a move, which must not lower what its group survives.
    fn apply(&mut self, step: Move) {
        let group = &mut self.groups[step.group.0 as usize];
        let to = &mut self.nodes[step.to.expect("the group keeps its size").0 as usize];
        assert!(group.members.contains(&step.from) && !group.members.contains(&to.id));
        assert!(to.state == State::Serving && group.bytes < to.room);

        let survived = group.zones.survives_loss(&group.members);
        group.members = [group.without(step.from), vec![to.id]].concat();
        to.room -= group.bytes;
        assert!(group.zones.survives_loss(&group.members) || !survived);
    }
}

/// The groups are on the first `old` nodes, and the others have joined since.
fn clusters() -> impl Strategy<Value = Cluster> {
    (1..6_usize, 0..4_usize).prop_flat_map(|(old, new)| {
        let states =
            select(vec![State::Serving, State::Serving, State::Serving, State::Serving, State::Drained, State::Down]);
        let nodes = vec((states, select(vec![0, 300, u64::MAX, u64::MAX]), 0..4_u8), old + new);
        let groups = vec((subsequence((0..old as u64).collect::<Vec<_>>(), 1..=old), 0..100_u64), 0..30);
        (nodes, groups).prop_map(|(nodes, groups)| {
            let zones: Vec<u8> = nodes.iter().map(|(.., zone)| *zone).collect();
            Cluster {
                nodes: (0..).zip(nodes).map(|(id, (state, room, _))| Node { state, room, ..serving(id) }).collect(),
                groups: groups
                    .iter()
                    .enumerate()
                    .map(|(id, (members, bytes))| group(id, members, &zones, *bytes))
                    .collect(),
            }
        })
    })
}

#[test]
fn a_rebalance_that_is_planned_again_keeps_its_remaining_moves() {
    let groups = (0..50).map(|id| group(id, &[0, 1, 2], &[], 1)).collect();
    let mut cluster = Cluster { nodes: (0..5).map(serving).collect(), groups };
    let first = cluster.plan(Goal::Balance).moves;
    assert_eq!(first.len(), 60);

    for (done, step) in first.iter().enumerate() {
        assert_eq!(cluster.replan(Goal::Balance, &first).moves, first[done..]);
        cluster.apply(*step);
    }
}

proptest! {
    #[test]
    fn a_rebalance_ends_however_often_it_is_planned_again(mut cluster in clusters(), batch in 1..40_usize) {
        let mut moves = Vec::new();
        for round in 0..=300 {
            moves = cluster.replan(Goal::Balance, &moves).moves;
            for step in moves.iter().take(batch) {
                prop_assert_eq!(cluster.nodes[step.from.0 as usize].state, State::Serving);
                cluster.apply(*step);
            }
            if moves.len() <= batch {
                break;
            }
            prop_assert!(round < 300);
        }
        prop_assert!(cluster.plan(Goal::Balance).moves.is_empty());
    }

    #[test]
    fn without_constraints_a_rebalance_is_even_after_the_fewest_moves(mut cluster in clusters()) {
        cluster.nodes = (0..cluster.nodes.len() as u64).map(serving).collect();
        cluster.groups.iter_mut().for_each(|group| group.zones = Zones::default());
        let loads: Vec<usize> = cluster.nodes.iter().map(|node| cluster.load(node.id)).collect();
        let total: usize = loads.iter().sum();
        let share = total / loads.len()..=total.div_ceil(loads.len());
        let lacking: usize = loads.iter().map(|load| share.start().saturating_sub(*load)).sum();
        let surplus: usize = loads.iter().map(|load| load.saturating_sub(*share.end())).sum();

        let moves = cluster.plan(Goal::Balance).moves;
        prop_assert_eq!(moves.len(), lacking.max(surplus));
        moves.into_iter().for_each(|step| cluster.apply(step));
        prop_assert!(cluster.nodes.iter().all(|node| share.contains(&cluster.load(node.id))));
    }

    #[test]
    fn each_replica_of_a_leaving_node_moves_once_or_is_refused_and_no_other_moves(mut cluster in clusters()) {
        cluster.nodes[0].state = State::Leaving;
        let Plan { moves, shortages, .. } = cluster.plan(Goal::Evacuate { allows_fewer: false });
        prop_assert_eq!(moves.len() + shortages.len(), cluster.load(NodeId(0)));
        moves.into_iter().for_each(|step| cluster.apply(step));
        prop_assert_eq!(shortages.len(), cluster.load(NodeId(0)));
    }

    #[test]
    fn spread_leaders_stay_put(cluster in clusters()) {
        let nodes: Vec<NodeId> = cluster.nodes.iter().filter(|node| node.state == State::Serving).map(|node| node.id).collect();
        let first = |group: Group| Leadership { leader: group.members[0], members: group.members };
        let mut groups: Vec<Leadership> = cluster.groups.into_iter().map(first).collect();

        let leaders = spread_leaders(&groups, &nodes);
        let count = |node: &NodeId| leaders.iter().filter(|leader| *leader == node).count();
        for (group, leader) in groups.iter_mut().zip(&leaders) {
            prop_assert!(*leader == group.leader || (nodes.contains(leader) && group.members.contains(leader)));
            prop_assert!(group.members.iter().all(|other| !nodes.contains(other) || count(other) + 1 >= count(leader)));
            group.leader = *leader;
        }
        prop_assert_eq!(spread_leaders(&groups, &nodes), leaders);
    }
}

#[test]
fn a_leader_reaches_an_idle_node_through_one_that_has_its_share() {
    let led = |leader, other| Leadership { leader: NodeId(leader), members: vec![NodeId(leader), NodeId(other)] };
    assert_eq!(spread_leaders(&[led(0, 1), led(0, 1), led(1, 2)], &[0, 1, 2].map(NodeId)), [1, 0, 2].map(NodeId));
}

#[test]
fn a_replica_in_a_crowded_zone_moves_to_an_empty_one() {
    let cluster =
        Cluster { nodes: (0..5).map(serving).collect(), groups: vec![group(0, &[0, 1, 2], &[0, 0, 1, 1, 2], 0)] };
    assert_eq!(cluster.plan(Goal::Zones).moves, [Move { group: GroupId(0), from: NodeId(1), to: Some(NodeId(4)) }]);
}

#[test]
fn a_node_needs_room_for_shared_bodies_once_and_only_if_it_lacks_them() {
    let shortages = |room, lacking_bytes| {
        let nodes = vec![Node { state: State::Leaving, ..serving(0) }, Node { room, lacking_bytes, ..serving(1) }];
        let groups = (0..10).map(|id| Group { shared_bytes: 100, ..group(id, &[0], &[], 101) }).collect();
        plan(nodes, groups, Goal::Evacuate { allows_fewer: false }, &[]).shortages.len()
    };
    assert_eq!([shortages(111, 100), shortages(11, 0)], [0, 0]);
    assert_eq!([shortages(100, 100), shortages(10, 0)], [10, 1]);
}

#[test]
fn consent_makes_up_for_nodes_and_zones_but_not_for_room_or_the_last_copy() {
    let outcomes = |members: &[u64], zones: &[u8], room| {
        let nodes: Vec<Node> = (0..zones.len() as u64).map(|id| Node { room, ..serving(id) }).collect();
        [false, true].map(|allows_fewer| {
            group(0, members, zones, 10).evacuation(&[NodeId(0)], &nodes, allows_fewer).map(|moves| moves[0].to)
        })
    };
    assert_eq!(outcomes(&[0, 1, 2], &[0, 1, 2], 99), [Err(Shortage::Nodes), Ok(None)]);
    assert_eq!(outcomes(&[0, 1, 2], &[0, 1, 2, 2], 99), [Err(Shortage::Zones), Ok(Some(NodeId(3)))]);
    assert_eq!(outcomes(&[0, 1, 2], &[0, 1, 2, 0], 9), [Err(Shortage::Room); 2]);
    assert_eq!(outcomes(&[0], &[0], 99), [Err(Shortage::Nodes); 2]);
}

#[test]
fn a_new_queue_is_led_from_a_slow_disk_only_if_no_other_node_serves() {
    let nodes = [Node { state: State::Leaving, ..serving(0) }, Node { has_slow_disk: true, ..serving(1) }, serving(2)];
    assert_eq!(first_leader(&nodes, |id| id), Some(NodeId(2)));
    assert_eq!(first_leader(&nodes[..2], |id| id), Some(NodeId(1)));
    assert_eq!(first_leader(&nodes[..1], |id| id), None);
}

#[test]
fn a_new_queue_gets_its_home_the_declaring_node_and_the_emptiest_node_that_stays() {
    let mut nodes: Vec<Node> = (0..5).map(|id| Node { load: id as usize, ..serving(id) }).collect();
    nodes[0].state = State::Leaving;
    assert_eq!(founding_members(nodes, NodeId(4), NodeId(3), 3, &Zones::default()), [4, 3, 1].map(NodeId));
}

#[test]
fn groups_that_grow_together_even_out_the_nodes() {
    let mut nodes = [serving(0), Node { load: 4, ..serving(1) }, serving(2)];
    for id in 0..10 {
        assert_eq!(group(id, &[0], &[], 0).grow_to(2, &mut nodes).len(), 1);
    }
    assert_eq!([nodes[1].load, nodes[2].load], [7, 7]);
}

#[test]
fn replicas_of_nodes_that_leave_together_move_once_and_stay_in_their_zones() {
    let groups = (0..8).map(|id| group(id, &[0, 1, 2], &[0, 1, 2, 1, 0], 1)).collect();
    let mut cluster = Cluster { nodes: (0..5).map(serving).collect(), groups };
    cluster.nodes[..2].iter_mut().for_each(|node| node.state = State::Leaving);

    let moves = cluster.plan(Goal::Evacuate { allows_fewer: false }).moves;
    assert_eq!(moves.len(), 16);
    moves.into_iter().for_each(|step| cluster.apply(step));
    assert_eq!([0, 1, 2, 3, 4].map(|node| cluster.load(NodeId(node))), [0, 0, 8, 8, 8]);
}

#[test]
fn a_group_with_one_node_for_two_leaving_members_shrinks_last_and_only_with_consent() {
    let nodes: Vec<Node> = (0..4).map(serving).collect();
    let moves = |allows_fewer| group(0, &[0, 1, 2], &[], 1).evacuation(&[NodeId(0), NodeId(1)], &nodes, allows_fewer);
    assert_eq!(moves(false), Err(Shortage::Nodes));
    assert_eq!(moves(true).unwrap().iter().map(|step| step.to).collect::<Vec<_>>(), [Some(NodeId(3)), None]);
}
