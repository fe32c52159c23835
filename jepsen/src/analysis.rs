//! The verdict of a run, from what it left behind: its history, what it was asked to be, and its nodes' logs.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::attach::{self, Attachment};
use crate::check::availability::{self, Queues};
use crate::check::conditions::{self, Conditions};
use crate::check::dead_letter::Strategy;
use crate::check::faults::Faults;
use crate::check::outcome::{CheckResult, Example, Validity};
use crate::check::run_rules::LogLine;
use crate::check::undrained::UNDRAINED;
use crate::check::{
    append, commits, dead_letter, flags, membership, migration, neighbours, ownership, propagation, queue_records,
    references, register_records, remains, repeats, run_rules, set_full, single_active_rules, unique_create,
    user_queues,
};
use crate::coverage;
use crate::history::Record;
use crate::options::{Expect, Options};
use crate::overview::Overview;
use crate::run::warm_up;
use crate::workload::{QUEUE_PREFIX, QUEUE_THREE, REPLICAS};

/// Words in a node's log that must not be there.
const ALARMS: [&str; 4] = ["panicked at", "PANIC", "assertion", "FATAL"];
/// Longest time for which a queue may confirm nothing because one node restarts.
const ROLLING_LIMIT: Duration = Duration::from_secs(10);
/// Longest time for which a queue may confirm nothing because of its leader's disk: the leader gives up in 15 s, and
/// another one is elected.
const DISK_LIMIT: Duration = Duration::from_secs(17);
/// Characters of an example on a terminal; the stored results have all of it.
const SHOWN: usize = 300;
/// Lines of logs that are kept.
const MOST_LINES: usize = 1000;
/// The checkers whose findings hold without the recovery and the last reads.
const WITHOUT_LAST_READS: [&str; 8] =
    ["availability", "duration", "linearizable", "logs", "neighbours", "order", "redelivery", "repeats"];

/// What a run left out, such as `workload register` or `checker leaks`, with the reason or the details.
pub type Skipped = BTreeMap<String, String>;

/// What a run was asked to be, as `test.json` has it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TestInfo {
    /// All options.
    pub options: Options,
    /// What everything random followed from.
    pub seed: u64,
    /// The network, the disks, and what the host can do.
    #[serde(default)]
    pub host: Value,
    /// The programs that ran: versions and digests.
    #[serde(default)]
    pub programs: Value,
    /// What was left out.
    #[serde(default)]
    pub skipped: Skipped,
    /// The cluster that the run was attached to, if it started no nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<Attachment>,
}

impl TestInfo {
    /// A run's, on a host that is described as JSON, with programs that are.
    pub fn new(options: &Options, host: Value, programs: Value) -> Self {
        TestInfo {
            options: options.clone(),
            seed: options.seed.unwrap_or_default(),
            host,
            programs,
            skipped: Skipped::new(),
            attached: None,
        }
    }

    /// Writes `test.json` into a run's directory.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        fs::write(directory.join("test.json"), serde_json::to_vec_pretty(self)?)
    }

    /// Reads it again.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let path = directory.join("test.json");
        let wrong = |error| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()));
        serde_json::from_slice(&fs::read(&path)?).map_err(wrong)
    }
}

/// What a checker's findings mean to users, the gravest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Loss,
    WrongResult,
    BrokenNode,
    Outage,
    Leak,
}

impl Severity {
    fn of(checker: &str, outcome: &CheckResult) -> Self {
        match checker.rsplit('/').next().unwrap_or(checker) {
            _ if outcome.count("lost") + outcome.count("abandoned") > 0 => Severity::Loss,
            "recovery" | "logs" => Severity::BrokenNode,
            "availability" | "liveness" | "neighbours" | "served" => Severity::Outage,
            "groups" | "leaks" => Severity::Leak,
            _ => Severity::WrongResult,
        }
    }
}

/// Whether a finding is about one lost message.
pub(crate) fn is_loss(example: &Example) -> bool {
    [" is lost", "neither queue", "for nowhere"].iter().any(|words| example.what.contains(words))
}

/// What all checkers say.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Results {
    /// The worst of them.
    pub valid: Validity,
    /// Each by its name: a workload's with that before it, `queue/total-queue`.
    pub checkers: BTreeMap<String, CheckResult>,
    /// What the verdict does not cover.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub skipped: Skipped,
    /// What the run cost its clients.
    #[serde(default)]
    pub overview: Overview,
}

impl Results {
    pub(crate) fn add(&mut self, name: impl Into<String>, outcome: CheckResult) {
        let name: String = name.into();
        if !self.skipped.contains_key(&format!("checker {name}")) {
            self.valid = self.valid.max(outcome.valid);
            self.checkers.insert(name, outcome);
        }
    }

    /// Adds the result of a workload's checker. Checkers know queues only by number, so this puts in their names.
    pub(crate) fn add_of_workload(&mut self, prefix: &str, workload: &str, checker: &str, mut outcome: CheckResult) {
        for text in outcome.examples.iter_mut().map(|example| &mut example.what).chain(&mut outcome.unknown) {
            if let Some(rest) = text.strip_prefix("queue ").filter(|rest| rest.starts_with(char::is_numeric)) {
                *text = format!("queue {prefix}{workload}.{rest}");
            }
        }
        self.add(format!("{workload}/{checker}"), outcome);
    }

    /// All examples of what is wrong, the gravest first.
    pub fn findings(&self) -> Vec<&Example> {
        let mut findings = Vec::new();
        for (name, outcome) in &self.checkers {
            findings.extend(outcome.examples.iter().map(|example| (Severity::of(name, outcome), example)));
        }
        findings.sort_by_key(|(severity, example)| (*severity, !is_loss(example)));
        findings.into_iter().map(|(_, example)| example).collect()
    }

    /// The verdict in one line, with what it does not cover, for a reader who does not know the checkers.
    pub fn verdict(&self) -> String {
        let checkers =
            self.skipped.keys().filter_map(|what| what.strip_prefix("checker ").or(what.strip_prefix("check of ")));
        let unjudged: Vec<String> = self.overview.unjudged().into_iter().chain(checkers.map(str::to_owned)).collect();
        if unjudged.is_empty() {
            return self.headline();
        }
        format!("{} Not evaluated: {}.", self.headline(), unjudged.join(", "))
    }

    fn headline(&self) -> String {
        match self.valid {
            Validity::Valid if self.overview.is_attached => {
                "PASSED: the cluster kept every guarantee that was checked.".to_owned()
            }
            Validity::Valid => "PASSED: the cluster kept every guarantee that was checked, and recovered.".to_owned(),
            Validity::Unknown => {
                // A failed fault or drain is also why other checkers have seen too little.
                let causes = ["warm-up", "nemesis-effect", "total-queue"].into_iter().flat_map(|name| self.named(name));
                let outcomes = causes.map(|(_, outcome)| outcome).chain(self.checkers.values());
                let why = outcomes.flat_map(|outcome| &outcome.unknown).next().cloned().unwrap_or_default();
                format!("INCONCLUSIVE: nothing wrong was found, but the run shows too little: {why}.")
            }
            Validity::Invalid => {
                let example = self.findings().into_iter().next();
                let what: String = example.into_iter().flat_map(|example| example.what.chars()).take(SHOWN).collect();
                format!("FAILED: the cluster broke a guarantee. For example: {what}.")
            }
        }
    }

    /// The same with its warnings, and with how much was done.
    pub fn in_plain_words(&self) -> String {
        let count = |checker: &str, name: &str| self.checkers.get(checker).map_or(0, |outcome| outcome.count(name));
        let mut verdict = self.verdict();
        for warning in self.overview.warnings() {
            verdict += &format!("\nWARNING: {warning}");
        }

        let faults = count("nemesis-effect", "faults");
        format!("{verdict}\nFaults injected: {faults}. Client operations completed: {}.", count("duration", "ok"))
    }

    /// The checkers of a name, with or without that of a workload, or of a workload.
    pub fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a CheckResult)> {
        let is_it = move |full: &str| full == name || full.split('/').any(|part| part == name);
        self.checkers.iter().filter(move |(full, _)| is_it(full)).map(|(full, outcome)| (full.as_str(), outcome))
    }

    /// The worst verdict of the checkers of a name; nothing where there is none.
    pub fn verdict_of(&self, name: &str) -> Option<Validity> {
        self.named(name).map(|(_, outcome)| outcome.valid).max()
    }

    /// Whether the verdict is what it was to be, and is that of a checker that was to find it: a control that is
    /// invalid for another reason proves nothing.
    pub fn is_as_expected(&self, expect: &Expect) -> bool {
        let says_so = |name: &String| self.verdict_of(name) == Some(expect.verdict);
        self.valid == expect.verdict && (expect.by.is_empty() || expect.by.iter().any(says_so))
    }

    /// The verdict, with the checkers that are of the same opinion.
    pub fn summary(&self) -> String {
        let same =
            self.checkers.iter().filter(|(_, outcome)| outcome.valid == self.valid && self.valid != Validity::Valid);
        let names: Vec<&str> = same.map(|(name, _)| name.as_str()).collect();
        format!("{} {}", self.valid, names.join(", ")).trim_end().to_owned()
    }

    /// The checkers of this name alone.
    pub fn only(&self, name: &str) -> Self {
        let mut only = Results::default();
        self.named(name).for_each(|(full, outcome)| only.add(full, outcome.clone()));
        only
    }

    /// The same with no more examples than results show.
    pub fn shown(&self) -> Self {
        let checkers = self.checkers.iter().map(|(name, outcome)| (name.clone(), outcome.shown())).collect();
        Results { valid: self.valid, checkers, skipped: self.skipped.clone(), overview: self.overview.clone() }
    }
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, outcome) in &self.checkers {
            writeln!(f, "  {:8} {name}", outcome.valid.to_string())?;
            for why in outcome.unknown.iter().take(3) {
                writeln!(f, "             {why}")?;
            }
            for example in outcome.examples.iter().take(3) {
                let more = if example.what.chars().nth(SHOWN).is_some() { "…" } else { "" };
                writeln!(f, "             {}{more}", example.what.chars().take(SHOWN).collect::<String>())?;
            }
            if outcome.wrong > 3 {
                writeln!(f, "             and {} more", outcome.wrong - 3)?;
            }
        }
        for (what, why) in &self.skipped {
            writeln!(f, "  skipped  {what}: {why}")?;
        }
        write!(f, "{}", self.valid)
    }
}

/// Judges a run.
pub fn analyse(test: &TestInfo, history: &[Record], logs: &[LogLine]) -> Results {
    if let Some(attachment) = &test.attached {
        return attach::analyse(attachment, &test.options, history);
    }

    let faults = Faults::of(history);
    let mut results = Results { skipped: test.skipped.clone(), ..Results::default() };
    results.add("recovery", run_rules::recovery(history));
    results.add("nemesis-effect", run_rules::nemesis_effect(&test.options.nemesis, history, &faults));
    let expect = &test.options.expect;
    let may_panic = expect.verdict == Validity::Invalid && !expect.by.iter().any(|name| name == "logs");
    results.add("logs", run_rules::logs(logs, may_panic));
    results.add("duration", run_rules::duration(history, &faults));
    results.add("leaks", remains::leaks(history));
    results.add("groups", remains::groups(history));
    if crate::nemesis::upgrades(&test.options) {
        results.add("upgrade", crate::check::upgrade::check(history));
    }

    let conditions = Conditions::of(test.options.nodes, history, &faults);
    let run = Run { test, faults: &faults, conditions: &conditions, has_flags_off: conditions::has_flags_off(history) };
    let records_of = |workload: &str| history.iter().filter(|record| record.workload == workload).collect::<Vec<_>>();
    for workload in &test.options.workload {
        for (name, outcome) in of_workload(workload, &records_of(workload), &run) {
            results.add_of_workload(QUEUE_PREFIX, workload, name, outcome);
        }
    }
    if let Some(queues) = user_queues::listed(history) {
        let records = records_of(user_queues::WORKLOAD);
        results.add("definitions/messages", user_queues::check(&queues, &records, &faults));
        results.add("definitions/availability", user_queues::failovers(&queues, &records, &conditions, &faults));
    }

    // A history that an earlier release stored has no bystanders.
    let bystanders = records_of(neighbours::WORKLOAD);
    if !bystanders.is_empty() {
        results.add("bystanders/neighbours", neighbours::check(&bystanders, &conditions, &faults));
    }
    if let Some(failure) = history.iter().find(|record| record.f == warm_up::FAILED) {
        results = after_failed_warm_up(results, failure);
    }
    results.overview = Overview::of(history, &faults, &conditions, &results);
    results
}

/// The results of a run that ended before its first fault. It cannot pass, and it fails if no stall explains the waits.
fn after_failed_warm_up(all: Results, failure: &Record) -> Results {
    let mut results = Results { skipped: all.skipped, ..Results::default() };
    for (name, outcome) in all.checkers {
        if name.split('/').any(|part| WITHOUT_LAST_READS.contains(&part)) {
            results.add(name, outcome);
        }
    }

    let mut outcome = CheckResult::new();
    outcome.tell(UNDRAINED, 1);
    outcome.unsure(failure.value["why"].as_str().unwrap_or_default());
    results.add("warm-up", outcome);
    results
}

/// What the checkers of all workloads share.
struct Run<'a> {
    test: &'a TestInfo,
    faults: &'a Faults,
    conditions: &'a Conditions,
    has_flags_off: bool,
}

fn of_workload(workload: &str, records: &[&Record], run: &Run<'_>) -> Vec<(&'static str, CheckResult)> {
    let Run { test, faults, conditions, has_flags_off } = *run;
    let replicas = if workload == QUEUE_THREE { test.options.few_replicas() } else { test.options.replicas() };
    let failovers = |may_refuse| {
        ("availability", availability::failovers(records, Queues { replicas, may_refuse }, conditions, faults))
    };
    let dead_letters = |without_flag| {
        let strategy = if has_flags_off { without_flag } else { Strategy::ExactlyOnce };
        vec![
            ("dead-letter", dead_letter::check(records, strategy)),
            ("coverage", coverage::death_reasons(records)),
            failovers(true),
        ]
    };
    let queue = |with: Vec<(&'static str, CheckResult)>| {
        let mut all = vec![
            ("total-queue", queue_records::total_queue(records, faults)),
            ("availability", availability::check(records, Queues { replicas, may_refuse: false }, conditions, faults)),
            ("redelivery", queue_records::redelivery(records, faults)),
        ];
        all.extend(with);
        all
    };
    match workload {
        "queue" | "queue-multi" | "queue-order" | "amqp10" => queue(vec![
            ("order", queue_records::order(records, faults)),
            ("repeats", repeats::check(records, replicas, conditions)),
        ]),
        // A fault of two nodes may stop this queue, so no confirm is owed in every second.
        QUEUE_THREE => vec![
            ("total-queue", queue_records::total_queue(records, faults)),
            ("redelivery", queue_records::redelivery(records, faults)),
            ("order", queue_records::order(records, faults)),
            ("repeats", repeats::check(records, replicas, conditions)),
            failovers(false),
        ],
        "rolling" => queue(vec![
            ("order", queue_records::order(records, faults)),
            ("served", run_rules::served_within(ROLLING_LIMIT, "rolling", records, conditions, faults)),
        ]),
        "disk" => queue(vec![
            ("order", queue_records::order(records, faults)),
            ("served", run_rules::served_within(DISK_LIMIT, "disk", records, conditions, faults)),
        ]),
        "sac" => queue(vec![
            ("single-active", queue_records::single_active(records, faults)),
            ("order-of-all", single_active_rules::order_of_all(records, faults)),
            ("liveness", single_active_rules::liveness(records, conditions, faults)),
            ("late-answers", single_active_rules::late_settlements(records)),
        ]),
        "log" => vec![("offsets", crate::check::log::check(records)), failovers(false)],
        "classic" if let Some(replicas) = classic_replicas(records) => {
            // The order of single gets is not judged, and the backlog may be drained with those alone.
            let consumed: Vec<&Record> = records.iter().copied().filter(|record| record.value["queue"] == 0).collect();
            let queues = Queues { replicas, may_refuse: false };
            vec![
                ("total-queue", queue_records::total_queue(records, faults)),
                ("redelivery", queue_records::redelivery(records, faults)),
                ("order", queue_records::order(&consumed, faults)),
                ("repeats", repeats::check(records, replicas, conditions)),
                ("availability", availability::failovers(records, queues, conditions, faults)),
            ]
        }
        // A classic queue with one copy is unavailable while its node is down, and a crash may bring acknowledged
        // messages back. Stored histories of 0.9 also have the workload `classic-fsync`.
        "classic" | "classic-local" | "classic-fsync" | "backlog" => {
            vec![("total-queue", queue_records::total_queue(records, faults))]
        }
        "atomic-commit" | "plain-commit" => vec![("commits", commits::check(records)), failovers(false)],
        "shovel" => vec![("shovel", crate::check::shovel::check(records)), failovers(false)],
        "dead-letter" | "dead-letter-default" => dead_letters(Strategy::AtLeastOnce),
        "dead-letter-once" => dead_letters(Strategy::AtMostOnce),
        "register" | "register-local" => registers(records),
        "meta-append" => vec![("append", append::check(records))],
        "meta-set" => vec![("set-full", set_full::check(records, faults))],
        "propagation" => vec![("propagation", propagation::check(records, conditions, faults))],
        "unique-create" => vec![("unique-create", unique_create::check(records))],
        "meta-refs" => vec![("references", references::check(records))],
        "exclusive" => vec![("ownership", ownership::check(records, conditions))],
        "flag-enable" => {
            let mut outcome = flags::check(records, faults);
            outcome.tell("refused-for-missing-nodes", flags::refused(records));
            vec![("flags", outcome)]
        }
        "mqtt" | "mqtt-shared" => vec![("delivery", warren_check::mqtt::check(records))],
        "migrate" => vec![("migration", migration::check(records))],
        "members" => {
            vec![("membership", membership::check(records)), ("coverage", coverage::member_changes(records, faults))]
        }
        _ => vec![("checker", without_checker(workload))],
    }
}

/// How many replicas the queues of the workload `classic` have. `None` if they have one copy, or the history is of an
/// earlier release and does not say.
fn classic_replicas(records: &[&Record]) -> Option<usize> {
    let count = records.iter().find(|record| record.f == REPLICAS)?.value["count"].as_u64()?;
    (count > 1).then_some(count as usize)
}

/// Writes are linearizable however reads are made; reads that are local have rules of their own.
fn registers(records: &[&Record]) -> Vec<(&'static str, CheckResult)> {
    let mut all = vec![("linearizable", register_records::linearizable(records))];
    if records.iter().any(|record| record.value["local"] == true) {
        all.push(("register-local", register_records::local(records)));
    }
    all
}

fn without_checker(workload: &str) -> CheckResult {
    let mut outcome = CheckResult::new();
    outcome.unsure(format!("nothing judges the workload {workload}"));
    outcome
}

/// The lines of the nodes' logs that must not be there, in a run's directory.
pub fn alarms(directory: &Path) -> io::Result<Vec<LogLine>> {
    let mut lines = Vec::new();
    for (node, log) in node_logs(directory)? {
        for line in BufReader::new(fs::File::open(&log)?).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            if ALARMS.iter().any(|alarm| line.contains(alarm)) && lines.len() < MOST_LINES {
                lines.push(LogLine { node: node.clone(), text: line.chars().take(400).collect() });
            }
        }
    }
    Ok(lines)
}

fn node_logs(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let nodes = match fs::read_dir(directory.join("nodes")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        nodes => nodes?,
    };
    let mut logs = Vec::new();
    for node in nodes {
        let node = node?;
        for file in fs::read_dir(node.path()).into_iter().flatten() {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "log") {
                logs.push((node.file_name().to_string_lossy().into_owned(), path));
            }
        }
    }
    logs.sort();
    Ok(logs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_quotes_a_loss_before_anything_else() {
        let mut results = Results::default();
        for (checker, what) in [("dead-letter/availability", "a gap"), ("logs", "a panic"), ("queue/order", "a swap")] {
            let mut outcome = CheckResult::new();
            outcome.wrong(what, 1);
            results.add(checker, outcome);
        }
        let mut lost = CheckResult::new();
        lost.wrong("a stranger", 2);
        lost.wrong("a message is lost", 3);
        lost.add("lost", 1);
        results.add("queue/total-queue", lost);

        let findings: Vec<&str> = results.findings().into_iter().map(|example| example.what.as_str()).collect();
        assert_eq!(findings, ["a message is lost", "a stranger", "a swap", "a panic", "a gap"]);
        assert!(results.verdict().contains("For example: a message is lost."));
    }

    #[test]
    fn a_control_is_found_out_by_the_checker_that_it_names() {
        let mut lost = CheckResult::new();
        lost.wrong("a message is lost", 1);
        let mut results = Results::default();
        results.add("queue/total-queue", lost);
        results.add("recovery", CheckResult::new());
        let expected = |text: &str| results.is_as_expected(&text.parse().unwrap());
        assert!(expected("invalid") && expected("invalid:total-queue") && expected("invalid:recovery,total-queue"));
        assert!(!expected("invalid:recovery") && !expected("invalid:no-such") && !expected("valid"));
        assert!(!expected("unknown"));
        assert!(
            results
                .in_plain_words()
                .starts_with("FAILED: the cluster broke a guarantee. For example: a message is lost.")
        );
    }
}
