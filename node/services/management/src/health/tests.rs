//! Clusters and faults that would take many processes. `cluster-tests/tests/management/health` compares the surfaces.

use serde_json::json;
use warren_metastore::records::QueueKind;

use super::*;
use crate::cluster::NodeFacts;
use crate::groups::Replica;

/// Running nodes, of which the first of each `cut` pair cannot dial the second.
fn nodes(count: u64, cut: &[(u64, u64)]) -> Vec<Node> {
    let node = |id: u64| {
        let mut facts = NodeFacts::default();
        facts.relays.extend(
            cut.iter().filter(|(from, _)| *from == id).map(|(_, to)| (format!("n{to}"), vec!["relay".to_owned()])),
        );
        Node {
            id: NodeId(id),
            name: format!("n{id}"),
            state: NodeState::Running,
            is_drained: false,
            is_leaving: false,
            may_lead: true,
            alarms: Vec::new(),
            facts: Some(facts),
        }
    };
    (1..=count).map(node).collect()
}

/// Voters on the first nodes, at these indexes. The group had applied 100 when the survey began.
fn queue(applied: &[u64]) -> Group {
    let member = |(id, applied): (u64, &u64)| {
        let state = if id == 1 { "leader" } else { "follower" };
        let report =
            json!({"group": 7, "state": state, "log": 0, "effective": 1, "supported": [1, 1], "applied": applied});
        let report: Replica = serde_json::from_value(report).unwrap();
        Member {
            node: format!("n{id}"),
            state: report.state,
            voter: true,
            lag: None,
            up_to_date: false,
            id: NodeId(id),
            report: Some(report),
        }
    };
    let name = GroupName {
        vhost: Some("shop".into()),
        name: "it's".into(),
        kind: "quorum",
        queue_kind: Some(QueueKind::Quorum),
    };
    Group::new(GroupId(7), name, (1..).zip(applied).map(member).collect(), 100)
}

/// The nodes that are not safe to stop, and the problems.
fn verdict(nodes: Vec<Node>, group: Group) -> String {
    let health = Health::new(nodes, vec![group], Vec::new());
    let needed = health.node_summaries().into_iter().filter(|node| !node.safe_to_stop).map(|node| node.name);
    let mut words: Vec<String> =
        needed.chain(health.findings().iter().map(|found| found.problem.name().to_owned())).collect();
    words.dedup();
    words.join(" ")
}

#[test]
fn a_member_that_trails_a_busy_leader_counts_and_one_that_catches_up_does_not() {
    assert_eq!(verdict(nodes(3, &[]), queue(&[200, 190, 100])), "");
    assert_eq!(verdict(nodes(3, &[]), queue(&[200, 190, 99])), "n1 n2 replica_behind at_risk");
    assert_eq!(verdict(nodes(5, &[]), queue(&[100, 100, 100, 100, 9])), "replica_behind");

    let with_signs = |signs: Signs, last_applied| {
        let mut nodes = nodes(5, &[]);
        nodes[4].facts.as_mut().unwrap().signs = signs;
        verdict(nodes, queue(&[100, 100, 100, 100, last_applied]))
    };
    let short = Signs { lacks_room: true, ..Signs::default() };
    assert_eq!(with_signs(short.clone(), 9), "no_room_to_catch_up");
    assert_eq!(with_signs(short, 100), "");
    assert_eq!(with_signs(Signs { damaged: [7].into(), ..Signs::default() }, 9), "replica_damaged");
}

#[test]
fn diverged_tables_are_a_warning_that_names_the_sides() {
    let mut diverged = nodes(3, &[]);
    for (node, others) in diverged.iter_mut().zip([vec!["n3"], vec!["n3"], vec!["n1", "n2"]]) {
        node.facts.as_mut().unwrap().partitions = others.into_iter().map(str::to_owned).collect();
    }
    assert!(!diverged.iter().any(Node::is_fit_to_lead));

    let findings = Health::new(diverged, vec![queue(&[100; 3])], Vec::new()).findings();
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert!(finding.problem == Problem::TablesDiverged && finding.fails(Severity::Warning, Some("n3")));
    assert!(finding.reason.contains("[n1, n2] and [n3]"), "{}", finding.reason);
}

#[test]
fn an_accepted_pause_covers_neither_a_lagging_replica_nor_a_lost_node() {
    let waits = |nodes: Vec<Node>, applied: &[u64], pauses: Pauses| {
        !Health::new(nodes, vec![queue(applied)], Vec::new()).blocking_restart(NodeId(1), pauses).is_empty()
    };
    assert!(!waits(nodes(3, &[]), &[100; 3], Pauses::Refused));
    assert!(waits(nodes(3, &[]), &[100; 2], Pauses::Refused));
    assert!(!waits(nodes(3, &[]), &[100; 2], Pauses::Accepted));
    assert!(waits(nodes(3, &[]), &[100, 100, 9], Pauses::Accepted));

    let mut one_down = nodes(3, &[]);
    one_down[2].state = NodeState::Down;
    assert!(waits(one_down, &[100; 2], Pauses::Accepted));
}

#[test]
fn a_shared_key_is_compared_among_the_nodes_that_report_it() {
    let with_values = |values: &[&str]| {
        let mut nodes = nodes(3, &[]);
        for (node, value) in nodes.iter_mut().zip(values) {
            let config = &mut node.facts.as_mut().unwrap().signs.outlook.config;
            config.shared.insert("net_ticktime".to_owned(), (*value).to_owned());
        }
        verdict(nodes, queue(&[100; 3]))
    };
    assert_eq!(with_values(&["60", "60"]), "");
    assert_eq!(with_values(&["60", "60", "10"]), "config_differs");
}

#[test]
fn a_wrong_clock_is_a_finding_that_fails_no_check() {
    let with_error = |error_ms| {
        let mut nodes = nodes(3, &[]);
        nodes[1].facts.as_mut().unwrap().signs.clock_error_ms = error_ms;
        Health::new(nodes, vec![queue(&[100; 3])], Vec::new()).findings()
    };
    assert!(with_error(2_000).is_empty());

    let [finding] = &with_error(-90_000)[..] else { panic!("not one finding") };
    assert!(finding.reason.contains("n2 is 90 s behind"), "{finding:?}");
    assert!(!finding.fails(Severity::Warning, None));
}

#[test]
fn a_relay_is_needed_unless_another_could_take_its_place() {
    assert_eq!(verdict(nodes(3, &[(1, 3)]), queue(&[100; 3])), "n2 link_down sole_relay at_risk");
    assert_eq!(verdict(nodes(4, &[(1, 3), (3, 1)]), queue(&[100; 3])), "link_down");
}

#[test]
fn a_relay_is_needed_by_a_queue_that_has_no_replica_on_it() {
    let star = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];
    assert_eq!(verdict(nodes(4, &star), queue(&[100; 3])), "n4 link_down sole_relay at_risk");
}

/// Which of the voters' nodes may stop, and whether the whole cluster is being stopped.
fn may_stop(nodes: Vec<Node>) -> (Vec<u64>, bool) {
    let group = queue(&vec![100; nodes.len()]);
    let health = Health::new(nodes, vec![group], Vec::new());
    let safe = health.nodes.iter().filter(|node| health.depending_on(node.id).next().is_none());
    (safe.map(|node| node.id.0).collect(), health.is_stopping())
}

#[test]
fn a_drained_node_stands_in_for_nobody() {
    for (count, safe) in [(3, vec![2]), (5, vec![1, 2, 3, 4, 5])] {
        let mut nodes = nodes(count, &[]);
        nodes[1].is_drained = true;
        assert_eq!(may_stop(nodes), (safe, false));
    }
}

#[test]
fn stop_hooks_take_turns_unless_all_nodes_stop() {
    let with_hooks = |count, since: &[u64]| {
        let mut nodes = nodes(count, &[]);
        for (node, since) in nodes.iter_mut().zip(since) {
            node.facts.as_mut().unwrap().signs.stopping_since = Some(*since);
        }
        may_stop(nodes)
    };
    assert_eq!(with_hooks(3, &[20, 10]), (vec![2], false));
    assert_eq!(with_hooks(3, &[10, 10]), (vec![1], false));
    assert_eq!(with_hooks(5, &[30, 20, 10]), (vec![2, 3], false));
    assert_eq!(with_hooks(3, &[10, 20, 30]), (vec![1], true));
}

#[test]
fn a_member_without_a_vote_stands_in_for_nobody() {
    let mut group = queue(&[100; 3]);
    group.members[2].voter = false;
    assert_eq!(verdict(nodes(3, &[]), group), "n1 n2 at_risk");
}

#[test]
fn a_node_that_is_stopping_stands_in_for_nobody() {
    let mut nodes = nodes(3, &[]);
    nodes[2].state = NodeState::Unresponsive;
    assert_eq!(verdict(nodes, queue(&[100; 3])), "n1 n2 node_unresponsive at_risk");
}

#[test]
fn few_replicas_are_a_warning_only_where_a_third_was_lost() {
    assert_eq!(verdict(nodes(1, &[]), queue(&[100])), "n1");
    assert_eq!(verdict(nodes(3, &[]), queue(&[100])), "n1 few_replicas");
    assert_eq!(verdict(nodes(2, &[]), queue(&[100; 2])), "n1 n2 few_replicas");
    assert_eq!(verdict(nodes(3, &[]), queue(&[100; 2])), "n1 n2 at_risk");
}

#[test]
fn a_queue_is_named_only_to_those_who_see_it_and_is_quoted_for_the_shell() {
    let health = Health::new(nodes(3, &[]), vec![queue(&[100, 100, 0])], Vec::new());
    assert_eq!(health.findings()[0].command, r"warren queues quorum_status -p 'shop' 'it'\''s'");
    assert!(health.findings_in(&|vhost| vhost != "shop").is_empty());
}

#[test]
fn a_disk_that_holds_back_another_leaders_messages_is_named() {
    let mut nodes = nodes(3, &[]);
    let full = nodes[2].id;
    nodes[0].facts.as_mut().unwrap().signs.disk_shortages = vec![(full.0, 7)];
    let expected = [nodes[2].name.clone()];

    let findings = Health::new(nodes, Vec::new(), Vec::new()).findings();
    let named: Vec<_> = findings.iter().map(|finding| (finding.problem.name(), &finding.nodes[..])).collect();
    assert_eq!(named, [("no_room_for_messages", &expected[..])]);
}

#[test]
fn disks_that_are_all_slow_are_named_and_fail_no_check() {
    let mut nodes = nodes(3, &[]);
    nodes.iter_mut().for_each(|node| node.facts.as_mut().unwrap().signs.slow_write_ms = Some(700));
    assert!(nodes.iter().all(Node::is_fit_to_lead));

    let findings = Health::new(nodes, Vec::new(), Vec::new()).findings();
    let named: Vec<_> = findings.iter().map(|finding| (finding.problem.name(), finding.nodes.len())).collect();
    assert_eq!(named, [("slow_writes", 3)]);
    assert_eq!(super::status_of(&findings), "ok");
}

#[test]
fn no_leader_returns_to_a_node_with_a_fault() {
    let faults: [fn(&mut Node); 4] = [
        |node| node.may_lead = false,
        |node| node.alarms.push("disk"),
        |node| node.state = NodeState::Unresponsive,
        |node| node.facts.as_mut().unwrap().signs.slow_disk = true,
    ];
    for fault in faults {
        let mut node = nodes(1, &[]).remove(0);
        assert!(node.is_fit_to_lead());
        fault(&mut node);
        assert!(!node.is_fit_to_lead(), "{node:?}");
    }
}

#[test]
fn a_name_that_does_not_resolve_fails_a_check_only_through_a_broken_link() {
    let findings = |cut: &[(u64, u64)]| {
        let mut nodes = nodes(4, cut);
        nodes[0].facts.as_mut().unwrap().signs.unresolved.insert("mq3".into(), "no reply".into());
        Health::new(nodes, Vec::new(), Vec::new()).findings()
    };

    let connected = findings(&[]);
    let [finding] = connected.as_slice() else { panic!("{connected:?}") };
    assert!(!finding.fails(Severity::Warning, None));
    assert_eq!(finding.command, "warren diagnostics -n n1 resolve_hostname 'mq3'");

    let problems: Vec<Problem> = findings(&[(1, 3)]).iter().map(|finding| finding.problem).collect();
    assert_eq!(problems, [Problem::LinkDown, Problem::NameUnresolved]);
}

#[test]
fn the_stalled_outbox_of_a_deleted_queue_is_reported() {
    let mut nodes = nodes(3, &[]);
    nodes[0].facts.as_mut().unwrap().signs.stalled_outboxes.push(8);
    assert_eq!(verdict(nodes, queue(&[100; 3])), "outbox_stalled");
}

#[test]
fn a_stalled_outbox_is_reported_with_its_obstacle_and_only_to_its_virtual_host() {
    let mut nodes = nodes(3, &[]);
    let signs = &mut nodes[0].facts.as_mut().unwrap().signs;
    signs.stalled_outboxes.push(7);
    signs.outbox_obstacles.push((7, "exchange 'failed' does not exist".to_owned()));
    let health = Health::new(nodes, vec![queue(&[100; 3])], Vec::new());

    let [finding] = &health.findings()[..] else { panic!("not one finding") };
    assert!(finding.reason.ends_with(", because exchange 'failed' does not exist."), "{}", finding.reason);
    assert!(health.findings_in(&|vhost| vhost != "shop").is_empty());
}

#[test]
fn a_failed_link_is_reported_with_its_upstream() {
    let mut nodes = nodes(3, &[]);
    let [vhost, name, upstream, reason] = ["shop", "prices", "hub", "the queue has another consumer"].map(String::from);
    let failed =
        warren_broker::extension::FailedShovelOrLink { vhost: Some(vhost), name, upstream: Some(upstream), reason };
    nodes[0].facts.as_mut().unwrap().signs.failed_shovels.push(failed);

    let [finding] = &Health::new(nodes, Vec::new(), Vec::new()).findings()[..] else { panic!("not one finding") };
    assert!(finding.reason.contains("upstream 'hub' to 'prices'"), "{}", finding.reason);
    assert_eq!(finding.command, "warren ctl federation_status");
}

#[test]
fn a_failed_shovel_is_reported_with_its_cause_and_only_to_its_virtual_host() {
    let mut nodes = nodes(3, &[]);
    let reason = "the destination has no route for it".to_owned();
    let failed = warren_broker::extension::FailedShovelOrLink {
        vhost: Some("shop".into()),
        name: "copy".into(),
        upstream: None,
        reason,
    };
    nodes[0].facts.as_mut().unwrap().signs.failed_shovels.push(failed);
    let health = Health::new(nodes, Vec::new(), Vec::new());

    let [finding] = &health.findings()[..] else { panic!("not one finding") };
    assert!(finding.fails(Severity::Warning, None));
    assert!(finding.reason.contains("'copy'") && finding.reason.contains("no route"), "{}", finding.reason);
    assert!(health.findings_in(&|vhost| vhost != "shop").is_empty());
}

#[test]
fn trouble_with_commits_is_reported_once_and_only_to_its_virtual_host() {
    // Queue 8 has been deleted. Its refusals no longer matter, but its last results do.
    let mut nodes = nodes(3, &[]);
    for node in &mut nodes {
        let commits = &mut node.facts.as_mut().unwrap().signs.commits;
        commits.refused = vec![(7, "it is too large".to_owned()), (8, "the queue was deleted".to_owned())];
        commits.stalled = vec![(8, Some(7))];
    }
    let health = Health::new(nodes, vec![queue(&[100; 3])], Vec::new());

    let found: Vec<_> = health.findings().iter().map(|finding| (finding.problem, finding.queue_count)).collect();
    assert_eq!(found, [(Problem::ResultsStalled, 0), (Problem::CommitsRefused, 1)]);
    assert!(health.findings_in(&|vhost| vhost != "shop").is_empty());
}

#[test]
fn a_replica_that_does_not_run_stands_in_for_nobody() {
    let mut group = queue(&[100, 100, 0]);
    group.members[2].state = crate::groups::RaftState::Stopped;
    assert_eq!(verdict(nodes(3, &[]), group), "n1 n2 replica_down at_risk");
}

#[test]
fn nodes_that_miss_the_same_nodes_share_a_finding() {
    let mut nodes = nodes(3, &[]);
    for node in &mut nodes {
        node.facts.as_mut().unwrap().signs.shortfall.target_size = Some(5);
    }
    let findings = Health::new(nodes, Vec::new(), Vec::new()).findings();
    let [finding] = findings.as_slice() else { panic!("{findings:?}") };
    assert_eq!((finding.problem, finding.nodes.len()), (Problem::MissingNodes, 3));
    assert!(finding.reason.contains("3 of the 5 nodes"), "{}", finding.reason);
}

#[test]
fn a_disk_alarm_names_the_largest_queues_that_the_user_sees() {
    let mut nodes = nodes(1, &[]);
    nodes[0].alarms.push("disk");
    let mut health = Health::new(nodes, Vec::new(), Vec::new());
    let usage = json!({"disk_free": 40_000_000, "disk_free_limit": 50_000_000, "bytes": 3_500_000_000u64, "queues": [
        {"vhost": "bank", "name": "audit", "type": "stream", "bytes": 2_000_000_000},
        {"vhost": "shop", "name": "orders", "type": "quorum", "bytes": 1_500_000_000},
    ]});
    health.full_disks.insert(NodeId(1), serde_json::from_value(usage).unwrap());

    let reason = health.findings_in(&|vhost| vhost == "shop").remove(0).reason;
    let end = "It has 40.0 MB free, and must keep 50.0 MB. Its queues take 3.5 GB. \
               The largest: 'orders' in vhost 'shop' (quorum, 1.5 GB).";
    assert!(reason.ends_with(end), "{reason}");
}

#[test]
fn many_names_in_a_stream_fail_a_check_only_once_its_room_runs_out() {
    let mut nodes = nodes(3, &[]);
    nodes[0].facts.as_mut().unwrap().signs.many_names.insert(7);
    let mut health = Health::new(nodes, vec![queue(&[100; 3])], Vec::new());
    let found = |health: &Health| Vec::from_iter(health.findings().iter().map(|found| (found.problem, found.severity)));
    assert_eq!(found(&health), [(Problem::ManyStreamNames, Severity::Info)]);

    health.nodes[1].facts.as_mut().unwrap().signs.names_nearly_full.insert(7);
    assert_eq!(found(&health), [(Problem::TooManyStreamNames, Severity::Warning)]);
    assert!(health.findings_in(&|vhost| vhost != "shop").is_empty());
}

#[test]
fn a_drill_is_reported_and_fails_no_check() {
    let health = Health { drill_lag_seconds: Some(3600.0), ..Health::new(nodes(1, &[]), Vec::new(), Vec::new()) };
    assert!(health.findings().iter().any(|found| found.problem == Problem::StandbyDrill));
    assert_eq!(Problem::StandbyDrill.severity(), Problem::Standby.severity());
}

#[test]
fn no_advice_works_against_a_decommission() {
    let commands = |count: u64, is_moving: bool| -> Vec<String> {
        let mut nodes = nodes(count, &[]);
        nodes[2].is_leaving = true;
        nodes[2].is_drained = true;
        let health = Health::new(nodes, vec![Group { is_moving, ..queue(&[100, 100]) }], Vec::new());
        let mut commands: Vec<String> = health.findings().into_iter().map(|finding| finding.command).collect();
        commands.sort();
        commands
    };
    assert_eq!(commands(4, false), ["warren queues grow n4 even", "warren queues list_moves"]);
    assert_eq!(commands(3, false), ["warren queues grow NODE all", "warren queues list_moves"]);
    assert_eq!(commands(4, true), ["warren queues list_moves"]);
}
