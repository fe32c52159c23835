//! Waits of publishers and of bystanders, in a cluster of three nodes whose clients work for a minute.

use std::ops::Range;

use serde_json::{Value as Json, json};

use super::recorded::refs;
use crate::availability::{self, Queues};
use crate::conditions::{Conditions, FLAGS_OFF, STALL};
use crate::faults::Faults;
use crate::neighbours::{self, ROUND_TRIP};
use crate::outcome::{CheckResult, Validity};
use crate::record::{Actor, Kind, Record};
use crate::waits::{BY_FAULT, JUDGED_FAULTS};

const PUBLISH: &str = "enqueue";
const END: f64 = 60.0;

#[derive(Default, Clone)]
struct Story(Vec<Record>);

impl Story {
    fn add(&mut self, second: f64, node: Option<usize>, kind: Kind, f: &str, value: Json) {
        let actor = node.map_or(Actor::Nemesis, |node| Actor::Process(node as u64));
        self.0.push(Record { time: (second * 1e9) as u64, node, ..Record::new(actor, kind, f, value) });
    }

    fn note(mut self, second: f64, f: &str, value: Json) -> Self {
        self.add(second, None, Kind::Info, f, value);
        self
    }

    fn fault(self, nemesis: &str, targets: &[usize], cut: Json, seconds: Range<f64>) -> Self {
        let value = json!({"id": format!("{nemesis}-{}", seconds.start), "targets": targets, "cut": cut});
        self.note(seconds.start, &format!("{nemesis}-start"), value.clone()).note(
            seconds.end,
            &format!("{nemesis}-stop"),
            value,
        )
    }

    fn stop(self, nemesis: &str, targets: &[usize], seconds: Range<f64>) -> Self {
        self.fault(nemesis, targets, json!([]), seconds)
    }

    fn isolate_node_0(self, seconds: Range<f64>) -> Self {
        self.fault("partition-random-node", &[0], json!([[0, 1], [0, 2]]), seconds)
    }

    fn request(&mut self, f: &str, node: usize, seconds: Range<f64>, end: Kind) {
        let value = json!({"queue": 0, "value": format!("{node}-{}", self.0.len())});
        self.add(seconds.start, Some(node), Kind::Invoke, f, value.clone());
        self.add(seconds.end, Some(node), end, f, value);
    }

    /// A client on each node is served four times a second, except that those of `held` wait through the `gap`.
    fn clients(mut self, f: &str, held: &[usize], gap: Range<f64>) -> Self {
        for node in 0..3 {
            let mut now = 0.0;
            while now < END {
                let end = if held.contains(&node) && gap.contains(&now) { gap.end } else { now + 0.01 };
                self.request(f, node, now..end, Kind::Ok);
                now = end + 0.24;
            }
        }
        self
    }

    fn judge<T>(self, judge: impl Fn(&[&Record], &Conditions, &Faults) -> T) -> T {
        let mut history = self.note(END, "phase", json!({"phase": "stop"})).0;
        history.sort_by_key(|record| record.time);
        (0..).zip(&mut history).for_each(|(index, record)| record.index = index);
        let faults = Faults::of(&history);
        judge(&refs(&history), &Conditions::of(3, &history, &faults), &faults)
    }

    fn availability_with(self, replicas: usize) -> CheckResult {
        let queues = Queues { replicas, may_refuse: false };
        self.judge(|records, conditions, faults| availability::check(records, queues, conditions, faults))
    }

    fn availability(self) -> CheckResult {
        self.availability_with(3)
    }

    fn neighbours(self) -> CheckResult {
        self.judge(neighbours::check)
    }
}

fn story() -> Story {
    Story::default()
}

#[test]
fn a_failover_is_reported_and_a_longer_wait_with_a_majority_fails() {
    let with_gap = |end| story().isolate_node_0(10.0..20.0).clients(PUBLISH, &[0, 1, 2], 10.0..end).availability();
    let brief = with_gap(13.0);
    assert_eq!((brief.valid, brief.count("unavailable-seconds")), (Validity::Valid, 3));
    assert_eq!(brief.counts[BY_FAULT], json!({"partition-random-node-10": 3000}));

    let long = with_gap(17.0);
    assert_eq!((long.valid, long.count("unavailable-seconds")), (Validity::Invalid, 7));
}

#[test]
fn one_slow_or_stalled_disk_excuses_only_its_own_node() {
    let held = |nemesis, disks: &[usize], node| {
        story().stop(nemesis, disks, 10.0..20.0).clients(PUBLISH, &[node], 10.0..18.0).availability().valid
    };
    for nemesis in ["disk-slow", "disk-stall"] {
        assert_eq!(held(nemesis, &[0], 0), Validity::Valid);
        assert_eq!(held(nemesis, &[0], 1), Validity::Invalid);
    }
    assert_eq!(held("disk-slow", &[0, 1, 2], 1), Validity::Valid);
}

#[test]
fn only_the_nodes_with_a_majority_are_owed_confirms() {
    let held = |node| story().isolate_node_0(10.0..30.0).clients(PUBLISH, &[node], 10.0..30.0).availability();
    assert_eq!(held(0).valid, Validity::Valid);
    assert!(held(1).examples[0].what.contains("through node 2"));

    let all_held = |targets| story().stop("pause", targets, 10.0..30.0).clients(PUBLISH, &[0, 1, 2], 10.0..31.0);
    let without_majority = all_held(&[0, 1]).availability();
    assert_eq!((without_majority.valid, without_majority.count("unavailable-seconds")), (Validity::Valid, 21));
    assert_eq!(without_majority.counts[BY_FAULT], json!({}));
    assert_eq!(all_held(&[0]).availability().valid, Validity::Invalid);
}

#[test]
fn the_outage_with_a_majority_leaves_out_the_pause_of_a_majority() {
    let outage_ms = |targets| {
        let held = story().stop("pause", targets, 10.0..21.0).clients(PUBLISH, &[0, 1, 2], 10.0..21.0);
        held.availability().count(availability::MAJORITY_OUTAGE)
    };
    assert_eq!((outage_ms(&[0, 1]), outage_ms(&[0])), (10, 11_000));

    let rolling = story().stop("rolling-upgrade", &[0, 1, 2], 10.0..21.0).clients(PUBLISH, &[0, 1, 2], 10.0..12.0);
    assert!(!rolling.availability().counts.contains_key(availability::MAJORITY_OUTAGE));
}

#[test]
fn a_queue_with_fewer_replicas_may_have_lost_its_majority() {
    let held = story().stop("kill", &[0], 10.0..20.0).clients(PUBLISH, &[0, 1, 2], 10.0..20.0);
    assert_eq!(held.clone().availability_with(3).valid, Validity::Invalid);
    assert_eq!(held.availability_with(2).valid, Validity::Valid);
}

#[test]
fn no_shape_of_partition_excuses_the_nodes_that_are_connected() {
    let bridge = json!([[0, 2], [2, 0]]);
    let isolated = json!([[0, 2], [2, 0], [1, 2], [2, 1]]);
    let deaf = json!([[0, 2], [1, 2]]);
    for cut in [bridge, isolated, deaf] {
        let held = story().fault("partition", &[2], cut, 10.0..20.0).clients(PUBLISH, &[0], 10.0..20.0);
        assert_eq!(held.availability().valid, Validity::Invalid);
    }
}

#[test]
fn an_outage_is_found_although_its_publishers_give_up_and_change_nodes() {
    let mut moving = story().isolate_node_0(10.0..20.0).clients(PUBLISH, &[], 0.0..0.0);
    moving.0.retain(|record| !record.is_client() || !(10_000_000_000..17_000_000_000).contains(&record.time));
    moving.request(PUBLISH, 1, 10.0..13.0, Kind::Info);
    moving.request(PUBLISH, 2, 13.2..16.5, Kind::Info);
    assert!(moving.availability().examples[0].what.starts_with("queue 0 confirms nothing for 6."));
}

#[test]
fn a_stuck_publisher_is_found_beside_others_on_its_node() {
    let waiting = |story: Story, seconds| {
        let mut story = story.clients(PUBLISH, &[], 0.0..0.0);
        story.request(PUBLISH, 0, seconds, Kind::Info);
        story.availability()
    };
    assert!(waiting(story(), 10.0..15.0).examples[0].what.contains("through node 1 unanswered for 5."));
    assert_eq!(waiting(story(), 10.05..15.0).valid, Validity::Valid);
    assert_eq!(waiting(story().isolate_node_0(8.0..12.0), 10.0..15.0).valid, Validity::Valid);
}

#[test]
fn without_a_recent_fault_every_second_has_a_confirm() {
    let silent = story().clients(PUBLISH, &[0, 1, 2], 10.0..13.0).availability();
    assert_eq!((silent.valid, silent.count("unexplained-seconds")), (Validity::Invalid, 3));
}

#[test]
fn a_stall_of_the_host_is_no_outage_and_is_not_counted_as_judged() {
    let stalled = story().note(19.0, STALL, json!({"ms": 9000}));
    let published = stalled.clone().clients(PUBLISH, &[0, 1, 2], 10.0..19.0).availability();
    assert_eq!((published.valid, published.count("seconds")), (Validity::Valid, 50));
    assert_eq!(stalled.clone().clients(ROUND_TRIP, &[0, 1, 2], 10.0..19.0).neighbours().valid, Validity::Valid);
    assert_eq!(stalled.clients(PUBLISH, &[0, 1, 2], 10.0..26.0).availability().valid, Validity::Invalid);
}

#[test]
fn a_host_that_stalls_in_every_sample_excuses_publishers_and_bystanders_alike() {
    let verdicts = |every: usize| {
        let samples = (20..=100).step_by(every).map(|sample| f64::from(sample) / 2.0);
        let starved = samples.fold(story(), |story, second| story.note(second, STALL, json!({"ms": 260})));
        let publishers = starved.clone().clients(PUBLISH, &[0, 1, 2], 10.0..50.0).availability();
        [publishers.valid, starved.clients(ROUND_TRIP, &[0], 10.0..50.0).neighbours().valid]
    };
    assert_eq!(verdicts(1), [Validity::Valid; 2]);
    assert_eq!(verdicts(2), [Validity::Invalid; 2], "the samples without a stall still count");
}

#[test]
fn a_fault_that_passes_during_a_stall_is_not_judged() {
    let faults = story().isolate_node_0(10.0..20.0).isolate_node_0(30.0..40.0).note(18.0, STALL, json!({"ms": 7000}));
    let outcome = faults.clients(PUBLISH, &[], 0.0..0.0).availability();
    assert_eq!(outcome.counts[JUDGED_FAULTS], json!(["partition-random-node-30"]));
}

#[test]
fn a_fault_is_not_judged_while_all_publishers_are_on_the_node_that_it_hit() {
    let moving_at = |second: u64| {
        let mut paused = story().stop("pause", &[0], 10.0..20.0).clients(PUBLISH, &[0], 10.0..20.0);
        paused.0.retain(|record| record.node.is_none_or(|node| node == 0) || record.time >= second * 1_000_000_000);
        paused.availability()
    };
    let (early, late) = (moving_at(12), moving_at(17));
    assert_eq!(early.counts[JUDGED_FAULTS], json!(["pause-10"]));
    assert_eq!((&late.counts[JUDGED_FAULTS], &late.counts[BY_FAULT]), (&json!([]), &json!({})));
    assert_eq!(early.count("seconds") - late.count("seconds"), 5);
}

#[test]
fn a_run_whose_faults_leave_no_time_is_inconclusive() {
    let hurried = (1..20).map(|n| f64::from(n) * 3.0).fold(story(), |story, at| story.isolate_node_0(at..at + 1.0));
    assert_eq!(hurried.clients(PUBLISH, &[], 0.0..0.0).availability().valid, Validity::Unknown);
}

#[test]
fn an_outage_runs_from_a_publish_to_its_queues_next_confirm() {
    let longest = |held: &[usize], gap| {
        story().clients(PUBLISH, held, gap).judge(|records, _, faults| {
            let outages = availability::outages(records.iter().copied(), faults);
            outages.iter().map(|outage| (outage.ms() / 1000, outage.is_open)).max()
        })
    };
    assert_eq!(longest(&[0, 1, 2], 10.0..29.5), Some((19, false)));
    assert_eq!(longest(&[0, 1, 2], 49.5..70.0), Some((10, true)));
    assert!(matches!(longest(&[0, 1], 10.0..29.5), Some((0, _))));
}

#[test]
fn a_bystander_is_served_whatever_happens_to_other_nodes_and_to_links() {
    let verdict = |story: Story, node| story.clients(ROUND_TRIP, &[node], 10.0..15.0).neighbours().valid;
    assert_eq!(verdict(story().stop("pause", &[0, 1], 10.0..15.0), 0), Validity::Valid);
    assert_eq!(verdict(story().stop("pause", &[0, 1], 10.0..15.0), 2), Validity::Invalid);
    assert_eq!(verdict(story().isolate_node_0(10.0..15.0), 0), Validity::Invalid);

    let on_legacy_store = || story().note(0.0, FLAGS_OFF, json!({})).isolate_node_0(10.0..15.0);
    assert_eq!((verdict(on_legacy_store(), 0), verdict(on_legacy_store(), 1)), (Validity::Valid, Validity::Invalid));
}

#[test]
fn a_wait_on_a_node_that_the_next_fault_has_hit_is_not_put_down_to_the_first() {
    let faults = story().isolate_node_0(10.0..20.0).stop("pause", &[2], 19.5..23.0);
    let outcome = faults.clients(ROUND_TRIP, &[2], 19.5..23.0).neighbours();
    assert!(outcome.counts[BY_FAULT]["partition-random-node-10"].as_u64().unwrap() <= 10);
}

#[test]
fn a_node_has_time_to_boot_but_not_for_ever() {
    let back_at = |end| story().stop("kill", &[0], 10.0..15.0).clients(ROUND_TRIP, &[0], 10.0..end);
    assert_eq!(back_at(25.0).neighbours().valid, Validity::Valid);
    assert_eq!(back_at(35.0).neighbours().valid, Validity::Invalid);
    assert_eq!(back_at(35.0).isolate_node_0(12.0..30.0).neighbours().valid, Validity::Valid);
}

#[test]
fn a_bystander_that_is_turned_away_once_is_found_unless_its_node_was_being_killed() {
    let mut failed = story().clients(ROUND_TRIP, &[], 0.0..0.0);
    failed.request(ROUND_TRIP, 1, 10.1..10.15, Kind::Fail);
    assert_eq!(failed.clone().stop("kill", &[0], 10.0..15.0).neighbours().valid, Validity::Invalid);

    let verified_later = json!({"id": "kill-1", "targets": [1], "took_ms": 900});
    assert_eq!(failed.note(11.0, "kill-start", verified_later).neighbours().valid, Validity::Valid);
}
