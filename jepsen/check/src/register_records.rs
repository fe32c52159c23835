//! Registers of recorded histories: linearizable, or read as a node has them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::linearizable::{Limits, Model, Timed, explain};
use super::outcome::CheckResult;
use super::spans::{Span, number, spans};
use super::verdict::Verdict;
use crate::record::{Actor, Kind, Record};

/// Moves of the search for one key, each of which may take some 100 bytes.
const STEPS: u64 = 8_000_000;
/// Time of the search for one key.
const KEY_LIMIT: Duration = Duration::from_secs(10);

/// Which write made what a register holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Version {
    /// This one; 0 before the first.
    Is(u64),
    /// One above this: its writer got no reply.
    Above(u64),
}

/// A call at one register, with what is known of its reply.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Call {
    Read { value: Option<u64>, version: Option<u64> },
    Write { value: u64, version: Option<u64> },
    Swap { expected: u64, value: u64, done: Option<bool>, version: Option<u64> },
}

/// One register, whose versions grow with each write.
#[derive(Debug, Clone, Copy)]
struct Register;

impl Version {
    /// What is known if a read or a condition finds this version.
    fn found(self, found: Option<u64>) -> Option<Self> {
        match (self, found) {
            (_, None) => Some(self),
            (Version::Is(is), Some(found)) => (is == found).then_some(self),
            (Version::Above(floor), Some(found)) => (found > floor).then_some(Version::Is(found)),
        }
    }

    /// That of the write after this one.
    fn next(self, made: Option<u64>) -> Option<Self> {
        let (Version::Is(floor) | Version::Above(floor)) = self;
        match made {
            None => Some(Version::Above(floor)),
            Some(made) => (made > floor).then_some(Version::Is(made)),
        }
    }
}

impl Model for Register {
    type State = (Option<u64>, Version);
    type Call = Call;

    fn start(&self) -> Self::State {
        (None, Version::Is(0))
    }

    fn step(&self, (holds, is): &Self::State, call: &Call) -> Option<Self::State> {
        match *call {
            Call::Read { value, version } if value == *holds => Some((*holds, is.found(version)?)),
            Call::Read { .. } => None,
            Call::Write { value, version } => Some((Some(value), is.next(version)?)),
            Call::Swap { expected, value, done, version } => match (done, is.found(Some(expected))) {
                (Some(true), found) => Some((Some(value), found?.next(version)?)),
                (None, Some(found)) => Some((Some(value), found.next(version)?)),
                (None, None) => Some((*holds, *is)),
                (Some(false), _) if *is == Version::Is(expected) => None,
                (Some(false), _) => Some((*holds, *is)),
            },
        }
    }
}

fn call(span: &Span<'_>) -> Option<Call> {
    let of = |name: &str| span.value(name).as_u64();
    let replied = span.is_ok();
    let version = if replied { number(&span.last().value, "version") } else { None };
    match span.asked.f.as_str() {
        "read" => replied.then(|| Call::Read { value: number(&span.last().value, "value"), version }),
        "write" => Some(Call::Write { value: of("value")?, version }),
        "cas" => {
            let done = if replied { span.value("done").as_bool().or(Some(true)) } else { None };
            let version = version.filter(|_| done == Some(true));
            Some(Call::Swap { expected: of("expected_version")?, value: of("value")?, done, version })
        }
        _ => None,
    }
}

fn is_local(span: &Span<'_>) -> bool {
    span.value("local").as_bool().unwrap_or(false)
}

/// Whether each key is linearizable. Reads that are to tell only what a node has do not count.
pub fn linearizable(records: &[&Record]) -> CheckResult {
    linearizable_within(records, KEY_LIMIT)
}

/// The same with another limit for each key.
pub fn linearizable_within(records: &[&Record], limit: Duration) -> CheckResult {
    let mut outcome = CheckResult::new();
    let mut keys: BTreeMap<&str, Vec<Span<'_>>> = BTreeMap::new();
    let all = spans(records, &["read", "write", "cas"]);
    for span in all.into_iter().filter(|span| span.may_be() && !is_local(span)) {
        keys.entry(span.text("key")).or_default().push(span);
    }
    let mut replied = 0;
    for (key, spans) in &keys {
        replied += one_key(key, spans, limit, &mut outcome);
    }
    outcome.tell("keys", keys.len());
    outcome.tell("calls", replied);
    if replied == 0 {
        outcome.unsure("no call was answered");
    }
    outcome
}

fn one_key<'a>(key: &str, spans: &[Span<'a>], limit: Duration, outcome: &mut CheckResult) -> usize {
    let timed = |span: &Span<'a>| {
        let replied = span.is_ok().then(|| span.end());
        Some((*span, Timed { called: span.begin(), replied, call: call(span)? }))
    };
    let (kept, history): (Vec<Span<'a>>, Vec<Timed<Call>>) = spans.iter().filter_map(timed).unzip();
    let replied = history.iter().filter(|timed| timed.replied.is_some()).count();
    if replied == 0 {
        return 0;
    }
    let (verdict, longest) = explain(&Register, &history, Limits { steps: STEPS, time: Some(limit) });
    match verdict {
        Verdict::Valid => outcome.add("valid-keys", 1),
        Verdict::Unknown(_) => {
            outcome.add("unknown-keys", 1);
            outcome.unsure(format!(
                "{key}: no order of its {replied} calls was found in {} s, nor that there is none",
                limit.as_secs()
            ));
        }
        Verdict::Invalid(violation) => {
            outcome.add("invalid-keys", 1);
            let order = described(&kept, &longest);
            outcome.wrong(
                format!("{key}: {violation}: {}; the longest order: {order}", shown(&kept[violation.at])),
                kept[violation.at].last().index,
            );
        }
    }
    replied
}

/// The longest order that explains replies: its end, where it broke.
fn described(spans: &[Span<'_>], order: &[usize]) -> String {
    let skipped = order.len().saturating_sub(40);
    let calls: Vec<String> = order[skipped..].iter().map(|at| shown(&spans[*at])).collect();
    let begin = if skipped > 0 { format!("({skipped} calls) ") } else { String::new() };
    format!("{begin}{}", calls.join(", "))
}

fn shown(span: &Span<'_>) -> String {
    let process = match span.asked.process {
        Actor::Process(process) => process,
        Actor::Nemesis => 0,
    };
    let value = span.value("value");
    let version = span.value("version");
    let of = match span.asked.f.as_str() {
        "cas" => format!("cas from {} to {value}: {}", span.value("expected_version"), span.value("done")),
        f => format!("{f} {value}"),
    };
    format!("[{}] {process} {of} v{version}", span.begin())
}

/// What must hold of reads that tell what a node has: nothing older than what the same process read there before, and
/// its own write where it was acknowledged. How old they are otherwise is measured.
pub fn local(records: &[&Record]) -> CheckResult {
    let mut outcome = CheckResult::new();
    let all = spans(records, &["read", "write", "cas"]);
    let mut read: BTreeMap<(Actor, &str, usize), u64> = BTreeMap::new();
    let mut wrote: BTreeMap<(Actor, &str, usize), u64> = BTreeMap::new();
    let mut newest: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
    let done = all.iter().filter(|span| span.kind() == Kind::Ok && span.value("done") != false);
    for span in done {
        let (Some(node), Some(version)) = (span.last().node.or(span.asked.node), number(&span.last().value, "version"))
        else {
            continue;
        };
        let key = span.text("key");
        let at = span.last().index;
        let place = (span.asked.process, key, node);
        if span.asked.f != "read" {
            newest.entry(key).or_default().push((span.end(), version));
            wrote.insert(place, version.max(wrote.get(&place).copied().unwrap_or(0)));
            continue;
        }
        if !is_local(span) {
            continue;
        }
        outcome.add("reads", 1);
        if let Some(before) = read.insert(place, version).filter(|before| version < *before) {
            outcome.wrong(format!("{key}: version {version} is read on node {} after version {before}", node + 1), at);
        }
        if let Some(own) = wrote.get(&place).filter(|own| version < **own) {
            outcome.wrong(
                format!("{key}: version {version} is read on node {}, which acknowledged version {own}", node + 1),
                at,
            );
        }
        let stale = newest.get(key).into_iter().flatten().any(|(end, newer)| *end < span.begin() && version < *newer);
        outcome.add("stale-reads", u64::from(stale));
    }
    if outcome.count("reads") == 0 {
        outcome.unsure("nothing was read");
    }
    outcome
}
