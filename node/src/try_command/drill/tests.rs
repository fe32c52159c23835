//! Verdicts and reports, on recordings of real programs and on timelines for the cases that those lack.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use clap::ValueEnum as _;
use serde::Deserialize;

use super::baseline::{Baseline, has_paused, is_settled};
use super::fault::Fault;
use super::observer::Counts;
use super::recording::{Activity, Connection, Consumer, Ending, Name, Protocol, Recording, Sample};
use super::report::Report;
use super::risks::{Inventory, Risk, Risks};
use super::verdict::{Doubt, Problem, Verdict, has_recovered, judge, only_stalled};
use super::wording;

/// A file that `--keep` has left, with the fault and the sentences that are right for it.
#[derive(Deserialize)]
struct Case {
    fault: String,
    expected: Vec<String>,
    #[serde(flatten)]
    recording: Recording,
}

fn name(name: &str) -> Name {
    Name { vhost: "/".to_owned(), name: name.to_owned() }
}

/// One sample a second from the time `start`. In each word, a digit is a connection, a letter a consumer of that queue
/// on the last connection, `+` a publish, and `.` nothing.
fn samples(start: usize, timeline: &str) -> Vec<Sample> {
    let sample = |(second, word): (usize, &str)| {
        let mut sample = Sample { at: (start + second) as f64, ..Sample::default() };
        let mut session = String::new();
        for (place, sign) in word.char_indices() {
            if sign.is_ascii_digit() {
                session = sign.to_string();
                sample.connections.insert(Connection { pid: session.clone(), node: 0, heartbeat: 60 });
            } else if sign == '+' {
                sample.activities.insert(Activity::Publishing(name("")));
            } else if sign != '.' {
                sample.consumers.insert(Consumer {
                    queue: name(&sign.to_string()),
                    session: session.clone(),
                    tag: place.to_string(),
                    node: 0,
                    user: "guest".to_owned(),
                    protocol: Protocol::Amqp091,
                    acknowledges: true,
                    prefetch: 0,
                });
            }
        }
        sample
    };
    timeline.split_whitespace().enumerate().map(sample).collect()
}

/// A program that does `steady` for six seconds, then `during` a fault, and `after` it.
fn recording(steady: &str, during: &str, after: &str) -> Recording {
    Recording {
        before: samples(0, &[steady; 6].join(" ")),
        after: samples(6, &format!("{during} {after}")),
        ended_at: (6 + during.split_whitespace().count()) as f64,
        exit: None,
    }
}

fn sentences(fault: Fault, recording: &Recording) -> Vec<String> {
    match judge(fault, recording) {
        Verdict::Failed(problems) => problems.iter().map(|problem| wording::problem(problem, &[fault])).collect(),
        verdict => vec![wording::outcome(&verdict)],
    }
}

#[test]
fn recordings_of_real_programs_get_their_verdicts() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/try_command/drill/recordings");
    let mut faults = BTreeSet::new();
    for entry in directory.read_dir().unwrap() {
        let path = entry.unwrap().path();
        let case: Case = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        let fault = Fault::from_str(&case.fault, false).unwrap();
        assert_eq!(sentences(fault, &case.recording), case.expected, "{}", path.display());
        faults.insert(case.fault);
    }
    assert_eq!(faults.len(), Fault::ALL.len());
}

#[test]
fn a_recovery_counts_only_once_it_has_lasted() {
    assert!(!has_recovered(&recording("1a", ".", "2a 2a")));
    assert!(has_recovered(&recording("1a", ".", "2a 2a 2a 2a")));

    let flapping = recording("1a", ".", "2a . 3a . 4a");
    assert!(!has_recovered(&flapping));
    assert!(matches!(judge(Fault::Close, &flapping), Verdict::Failed(_)));
}

#[test]
fn publishes_that_waited_in_the_socket_are_no_recovery() {
    assert_eq!(
        sentences(Fault::Alarm, &recording("1+", "1 1 1", "1+ 1 1 1 1")),
        ["The program did not resume publishing to the default exchange after an alarm blocked publishers."]
    );
    assert_eq!(sentences(Fault::Alarm, &recording("1+", "1 1 1", "1+ 1+ 1+ 1+")), ["recovered after 3.0 s"]);
}

#[test]
fn what_came_and_went_is_not_expected_back() {
    let start_up = samples(0, "1ar+ 1ar+ 1ar+ 1ar+ 1a 1a 1a 1a 1a 1a 1ar");
    let baseline = Baseline::of(&start_up);
    assert!(baseline.activities.is_empty());
    assert_eq!(baseline.consumers.iter().map(|consumer| consumer.queue.name.as_str()).collect::<String>(), "a");
}

#[test]
fn publishing_that_stops_is_compared_with_a_run_without_faults() {
    let stalled = |steady: &str, after: &str| {
        let recording = recording(steady, ".", after);
        only_stalled(&judge(Fault::Close, &recording), &recording)
    };
    let publishing = Activity::Publishing(name(""));
    assert_eq!(stalled("1a+", "2a 2a 2a 2a"), std::slice::from_ref(&publishing));
    assert_eq!(stalled("1+", ". . . ."), std::slice::from_ref(&publishing));
    assert!(stalled("1a+", "2 2 2 2").is_empty() && stalled("1a+", ". . . .").is_empty());

    let pauses =
        |start: &str, rest: &str| has_paused(&publishing, &samples(0, &format!("{start} {}", rest.repeat(15))));
    assert!(pauses("1a+ 1a+", "1a "));
    assert!(!pauses("1a+", "1a 1a 1a+ "));
    assert!(!pauses(".", ". "), "a slow start is no pause");
}

#[test]
fn a_slow_publisher_is_watched_until_its_pace_is_known() {
    assert!(is_settled(&samples(0, ". 1a 1a 1a 1a 1a 1a")));
    assert!(!is_settled(&samples(0, "1a+ 1a 1a 1a 1a+ 1a 1a")));
    assert!(is_settled(&samples(0, "1a+ 1a 1a 1a 1a+ 1a 1a 1a 1a+")));
    assert!(!is_settled(&samples(0, &["."; 20].join(" "))));
}

#[test]
fn a_new_queue_stands_in_for_a_lost_one_but_not_for_a_missing_consumer() {
    assert_eq!(sentences(Fault::Kill, &recording("1at", ".", "2au 2au 2au 2au")), ["recovered after 2.0 s"]);
    assert_eq!(
        sentences(Fault::Kill, &recording("1aa", ".", "2au 2au 2au 2au")),
        ["1 of the 2 consumers of `a` did not subscribe again after its node was killed."]
    );
}

#[test]
fn idle_connections_and_untouched_programs_raise_no_alarm() {
    let pooled = judge(Fault::Close, &recording("12a", ".", "3a 3a 3a 3a"));
    assert!(matches!(pooled, Verdict::Recovered { idle_connections_lost: 1, .. }));
    assert_eq!(judge(Fault::Close, &recording("1", ".", ". . . .")), Verdict::Unjudged(Doubt::OnlyIdle));
    assert_eq!(judge(Fault::Kill, &recording("+", "+ +", "+ + + +")), Verdict::Unjudged(Doubt::Untouched));
}

#[test]
fn an_exit_passes_only_with_status_0_after_a_recovery() {
    let ending = |after: &str, status: i32| {
        judge(Fault::Close, &Recording { exit: Some(Ending::Status(status)), ..recording("1+", ".", after) })
    };
    assert!(matches!(ending("2+ 2+ 2 .", 0), Verdict::Recovered { .. }));
    assert_eq!(ending("2+ 2+ 2 .", 1), Verdict::Failed(vec![Problem::Exited(Ending::Status(1))]));
    assert_eq!(ending(". .", 0), Verdict::Failed(vec![Problem::Exited(Ending::Status(0))]));
}

#[test]
fn risks_spare_temporary_queues_shared_prefetch_limits_and_transactions() {
    let baseline = Baseline::of(&samples(0, "1at2b"));
    let publishes = Counts { requests: 9, confirms: 0, unroutable: 0 };
    let totals = BTreeMap::from([(Activity::Publishing(name("events")), publishes)]);
    for has_transactions in [false, true] {
        let inventory = Inventory {
            temporary: BTreeSet::from([name("t")]),
            limited_channels: BTreeSet::from(["2".to_owned()]),
            has_transactions,
            ..Inventory::default()
        };
        let mut risks = Risks::default();
        risks.add_usage(&baseline, &inventory);
        risks.add_traffic(&totals);

        assert_eq!(risks.found[&Risk::NoPrefetchLimit], BTreeSet::from([name("a")]));
        assert_eq!(risks.found.contains_key(&Risk::NoConfirms), !has_transactions);
    }
}

#[test]
fn a_report_has_one_sentence_for_a_problem_and_says_what_was_not_run() {
    let mut report = Report::new(&[Fault::Close, Fault::Kill, Fault::Freeze]);
    for event in ["closed", "killed"] {
        report.add(event.to_owned(), Verdict::Failed(vec![Problem::NotConnected]));
    }

    let document: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
    let sentence = "The program did not connect again after the connections were closed and its node was killed.";
    assert_eq!(document["problems"][0]["text"], sentence);
    assert_eq!(document["faults"][2]["result"], "not_run");
    assert_eq!((document["failed"].as_bool(), document["complete"].as_bool()), (Some(true), Some(false)));
    assert_eq!(report.text().matches(sentence).count(), 1);
}

#[test]
fn every_remedy_names_a_place_in_the_manual() {
    let mqtt = Problem::NotSubscribed { queue: name("a"), protocol: Protocol::Mqtt, before: 1, missing: 1 };
    let mut remedies = vec![wording::remedy(&mqtt, Fault::Close)];
    remedies.extend(Fault::ALL.map(|fault| wording::remedy(&Problem::NotConnected, fault)));
    let risks = [
        Risk::NoConfirms,
        Risk::Unroutable,
        Risk::AutomaticAcknowledgements,
        Risk::NoPrefetchLimit,
        Risk::NoHeartbeats,
        Risk::NoReplicas,
    ];
    remedies.extend(risks.map(|risk| wording::risk(risk, &BTreeSet::new()).1));

    for remedy in remedies {
        let (page, anchor) = remedy.manual.split_once('#').unwrap_or((remedy.manual, ""));
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).unwrap();
        let mut headings = text.lines().filter_map(|line| line.strip_prefix("## "));
        let has_anchor = headings.any(|heading| heading.to_lowercase().replace(' ', "-") == anchor);
        assert!(anchor.is_empty() || has_anchor, "{}", remedy.manual);
    }
}
