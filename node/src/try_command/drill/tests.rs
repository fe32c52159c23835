//! Verdicts and reports, on recordings of real programs and on timelines for the cases that those lack.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use clap::ValueEnum as _;
use serde::Deserialize;

use super::baseline::{Baseline, is_settled};
use super::control::Control;
use super::fault::Fault;
use super::observer::Counts;
use super::recording::{Activity, Connection, Consumer, Ending, Name, Protocol, Queue, Recording, Sample};
use super::report::Report;
use super::risks::{Inventory, Risk, Risks};
use super::verdict::{Doubt, Problem, Verdict, has_recovered, judge};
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

/// One sample a second from the time `start`. In each word, a digit is a connection, `+` a publish, and `.` nothing.
///
/// A letter is a queue, which is temporary from `t` on. In lower case it has a consumer on the last connection. The
/// signs after it say that the queue got a message (`>`), was polled (`?`), delivered one (`<`), had one acknowledged
/// (`!`), has some left (`*`), or is bound to one exchange (`@`) or to another (`#`).
fn samples(start: usize, timeline: &str) -> Vec<Sample> {
    let sample = |(second, word): (usize, &str)| {
        let mut sample = Sample { at: (start + second) as f64, ..Sample::default() };
        let mut session = String::new();
        for (place, sign) in word.char_indices() {
            match sign {
                '.' => {}
                '+' => {
                    sample.activities.insert(Activity::Publishing(name("")));
                }
                '0'..='9' => {
                    session = sign.to_string();
                    sample.connections.insert(Connection { pid: session.clone(), node: 0, heartbeat: 60 });
                }
                'a'..='z' | 'A'..='Z' => add_queue(&mut sample, sign, &session, place),
                _ => describe_last_queue(&mut sample, sign, place),
            }
        }
        sample
    };
    timeline.split_whitespace().enumerate().map(sample).collect()
}

fn add_queue(sample: &mut Sample, letter: char, session: &str, place: usize) {
    let queue = name(&letter.to_ascii_lowercase().to_string());
    if sample.queue(&queue).is_none() {
        let is_temporary = letter.to_ascii_lowercase() >= 't';
        sample.queues.push(Queue { name: queue.clone(), is_temporary, has_messages: false, bindings: BTreeMap::new() });
    }
    if letter.is_ascii_lowercase() {
        sample.consumers.insert(Consumer {
            queue,
            session: session.to_owned(),
            tag: place.to_string(),
            node: 0,
            user: "guest".to_owned(),
            protocol: Protocol::Amqp091,
            acknowledges: true,
            prefetch: 0,
        });
    }
}

fn describe_last_queue(sample: &mut Sample, sign: char, place: usize) {
    let queue = sample.queues.last_mut().unwrap();
    let activity = match sign {
        '>' => Activity::Routing,
        '?' => Activity::Polling,
        '<' => Activity::Receiving,
        '!' => Activity::Acknowledging,
        '*' => {
            queue.has_messages = true;
            return;
        }
        '@' | '#' => {
            queue.bindings.entry(sign.to_string()).or_default().insert(place.to_string());
            return;
        }
        _ => panic!("a timeline has no sign {sign}"),
    };
    sample.activities.insert(activity(queue.name.clone()));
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
        Verdict::Failed(problems) => problems.iter().map(|problem| wording::problem(problem, None, &[fault])).collect(),
        verdict => vec![wording::outcome(&verdict)],
    }
}

/// A program that does `steady` until its connection is closed, and `then` for six seconds from a second later.
fn closed(steady: &str, then: &str) -> Recording {
    recording(steady, ".", &[then; 6].join(" "))
}

/// Its problems, each without the words on the fault. There are none exactly if the drill would stop waiting.
fn problems(steady: &str, then: &str) -> Vec<String> {
    let recording = closed(steady, then);
    let cut = |sentence: &String| Some(sentence.strip_suffix(" after the connections were closed.")?.to_owned());
    let problems: Vec<String> = sentences(Fault::Close, &recording).iter().filter_map(cut).collect();
    assert_eq!(has_recovered(&recording), problems.is_empty(), "{steady}, then {then}");
    problems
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
fn what_flowed_through_a_queue_must_flow_again() {
    assert!(problems("1a><!", "2a><!").is_empty());
    assert_eq!(problems("1a><!", "2a>*"), ["The program did not resume acknowledging messages from `a`"]);
    assert_eq!(problems("1a><!", "2a><"), ["The program did not resume acknowledging messages from `a`"]);
    assert_eq!(problems("1a<*", "2a*"), ["The program did not resume receiving messages from `a`"]);
    assert_eq!(problems("1+A>B>", "2+A>B"), ["The program did not resume sending messages to `b`"]);
    assert_eq!(problems("1A?B?", "2AB?"), ["The program did not resume polling `a`"]);
}

#[test]
fn a_queue_without_messages_needs_no_deliveries() {
    assert!(problems("1a<!*", "2a").is_empty());
    assert_eq!(problems("1a><!", "2a"), ["The program did not resume sending messages to `a`"]);
    assert_eq!(problems("1a><!", "2a*").len(), 2);
}

#[test]
fn work_that_stops_again_is_no_recovery() {
    let timeline = format!("2a<!* 2a<!* 2a<!* {}", "2a* ".repeat(8));
    let words: Vec<&str> = timeline.split_whitespace().collect();
    assert!((1..=words.len()).all(|end| !has_recovered(&recording("1a<!*", ".", &words[..end].join(" ")))));
    assert!(matches!(judge(Fault::Close, &recording("1a<!*", ".", &timeline)), Verdict::Failed(_)));
}

#[test]
fn a_new_queue_stands_in_only_for_a_temporary_one_and_must_do_its_work() {
    assert!(problems("1t@><", "2u@><").is_empty());
    assert_eq!(problems("1a", "2Au"), ["The consumer of `a` did not subscribe again"]);
    assert_eq!(problems("1t@", "2u#"), ["The program did not restore the bindings of `t` to `@`"]);
    assert_eq!(problems("1t@@", "2t@"), ["The program did not restore the bindings of `t` to `@`"]);
    assert_eq!(problems("1t@><", "2T@>*u@"), ["The program did not resume sending messages to `t`"]);
}

#[test]
fn each_temporary_queue_gets_the_stand_in_that_resembles_it() {
    assert!(problems("1t@u#", "2v#w@").is_empty());
    assert!(problems("1t><u", "2vw><").is_empty());
    assert!(problems("1T?", "2U?").is_empty());
    assert_eq!(problems("1t@u", "2v"), ["The consumer of `t` did not subscribe again"]);
}

#[test]
fn bindings_that_come_and_go_are_not_all_expected_back() {
    let baseline = Baseline::of(&samples(0, "1t@ 1t@@ 1t@@@# 1t@@#"));
    let bindings = &baseline.queues[&name("t")].bindings;
    assert_eq!((bindings.len(), bindings["@"].len()), (1, 1));
}

#[test]
fn missing_work_is_compared_with_a_new_start() {
    // How many problems remain if a new start does `first` for eight seconds, and `rest` until long after the deadline.
    let remaining = |steady: &str, then: &str, first: &str, rest: &str| {
        let control = Control::new(&closed(steady, then), 16.0);
        let new_start = samples(0, &[[first; 8].join(" "), [rest; 30].join(" ")].join(" "));
        assert!(!control.is_decided(&new_start[..8]) && control.is_decided(&new_start));
        control.caused_by_fault(&new_start).len()
    };
    assert_eq!(remaining("1ab", "2a", "3ab", "3a"), 0);
    assert_eq!(remaining("1ab", "2a", "3ab", "3ab"), 1);
    assert_eq!(remaining("1abc", "2a", "3abc", "3ab"), 1);
    assert_eq!(remaining("1a+", "2a", "3a+", "3a"), 0);
    assert_eq!(remaining("1a+", "2a", "3a+", "3a+"), 1);
    assert_eq!(remaining("1at@", "2au", "3av@", "3av@"), 1);
    assert_eq!(remaining("1a+", "2a", ".", "3a+"), 1, "a slow start is no pause");
    assert_eq!(remaining("1a+", "2a", ".", "."), 1, "a start that never connects explains nothing");
    assert_eq!(remaining("1a!*", "2a*", "3a!*", "3a"), 1, "an empty queue explains nothing");
}

#[test]
fn a_report_says_where_only_a_subscription_was_seen() {
    let mut report = Report::new(&[Fault::Close], 30);
    assert!(!report.has_judged_any());
    report.add("closed".to_owned(), judge(Fault::Close, &closed("1a><b", "2a><b")));
    assert!(report.has_judged_any());
    assert!(report.text().contains("No messages came steadily from `b`, so only the subscription was seen."));
}

#[test]
fn a_slow_publisher_is_watched_until_its_pace_is_known() {
    assert!(is_settled(&samples(0, ". 1a 1a 1a 1a 1a 1a")));
    assert!(!is_settled(&samples(0, "1a+ 1a 1a 1a 1a+ 1a 1a")));
    assert!(is_settled(&samples(0, "1a+ 1a 1a 1a 1a+ 1a 1a 1a 1a+")));
    assert!(!is_settled(&samples(0, &["."; 20].join(" "))));
}

#[test]
fn a_worker_that_acknowledges_in_batches_is_watched_until_its_pace_is_known() {
    let rounds = |connection: u8, count: usize| {
        format!("{}{connection}a><! ", format!("{connection}a><* ").repeat(7)).repeat(count)
    };
    let before = samples(0, &rounds(1, 3));
    assert!((1..before.len()).all(|end| !is_settled(&before[..end])));
    assert!(is_settled(&before));
    assert_eq!(Baseline::of(&before).slowest_pace(), 8.0);

    let then = |timeline: &str| {
        let after = samples(24, &format!(". {timeline}"));
        Recording { before: before.clone(), after, ended_at: 25.0, exit: None }
    };
    assert!(has_recovered(&then(&rounds(2, 2))));
    assert_eq!(
        sentences(Fault::Close, &then(&"2a><* ".repeat(30))),
        ["The program did not resume acknowledging messages from `a` after the connections were closed."]
    );
}

#[test]
fn a_slow_poller_of_a_busy_queue_is_watched_until_its_pace_is_known() {
    let before = samples(0, &format!("{}1A>?", format!("1A>? {}", "1A>* ".repeat(11)).repeat(2)));
    assert!((1..before.len()).all(|end| !is_settled(&before[..end])));
    assert!(is_settled(&before));
    assert!(Baseline::of(&before).activities.contains_key(&Activity::Polling(name("a"))));
}

#[test]
fn a_report_names_acknowledgements_that_were_too_rare_to_judge() {
    assert!(is_settled(&samples(0, &"1a><* ".repeat(31))));

    let mut report = Report::new(&[Fault::Close], 30);
    report.add("closed".to_owned(), judge(Fault::Close, &closed("1a><*", "2a><*")));
    assert!(report.text().contains("too rarely seen acknowledging messages from `a`, so that work was not judged."));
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
    let mut report = Report::new(&[Fault::Close, Fault::Kill, Fault::Freeze], 30);
    for event in ["closed", "killed"] {
        report.add(event.to_owned(), Verdict::Failed(vec![Problem::NotConnected]));
    }

    let document: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
    let sentence =
        "The program did not connect again within 30 s after the connections were closed and its node was killed.";
    assert_eq!(document["problems"][0]["text"], sentence);
    assert!(document["problems"][0]["remedy"].as_str().unwrap().contains("--timeout"));
    assert_eq!(document["faults"][2]["result"], "not_run");
    assert_eq!((document["failed"].as_bool(), document["complete"].as_bool()), (Some(true), Some(false)));
    assert_eq!(report.text().matches(sentence).count(), 1);
}

#[test]
fn every_remedy_names_a_place_in_the_manual() {
    let mqtt = Problem::NotSubscribed { queue: name("a"), protocol: Protocol::Mqtt, before: 1, missing: 1 };
    let unbound = Problem::NotBound { queue: name("a"), exchange: name("events"), protocol: None };
    let problems = [mqtt, unbound, Problem::NotResumed(Activity::Acknowledging(name("a")))];
    let mut remedies: Vec<_> = problems.iter().map(|problem| wording::remedy(problem, Fault::Close)).collect();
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
