//! What a run cost its clients, in an operator's terms. The terminal, the report and `results.json` all show this.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::analysis::Results;
use crate::check::availability::{self, MAJORITY_OUTAGE, Outage};
use crate::check::conditions::Conditions;
use crate::check::faults::{Fault, Faults};
use crate::check::undrained::UNDRAINED;
use crate::check::user_queues::{self, UserQueue};
use crate::check::waits::{BY_FAULT, JUDGED_FAULTS};
use crate::history::{Kind, Record};
use crate::report::Impact;
use crate::workload::QUEUE_THREE;

/// An outage that begins this soon after a fault has ended is put down to that fault, unless the next has begun. In ns.
const AFTERMATH_NS: u64 = 3_000_000_000;
/// The queues that a warning names. The report has the others.
const MOST_NAMED: usize = 10;
/// A shorter wait for a confirm is not listed as an outage.
const SHORTEST_OUTAGE_MS: u64 = 1000;

/// The figures of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Overview {
    /// Publishes that were confirmed.
    pub confirmed: usize,
    /// Confirmed messages that no consumer settled, and no rule of their queue explains.
    pub lost: u64,
    /// Whether a queue was not drained, so that `lost` is only a lower bound.
    pub has_unknown_losses: bool,
    /// Acknowledgements of a message beyond its first.
    pub repeated: usize,
    /// The longest time in which a queue of a workload confirmed nothing. `None` if no workload publishes.
    pub longest_outage: Option<Gap>,
    /// The longest outage of publishers whose nodes were with a majority. `None` if majorities are not checked.
    pub longest_outage_with_majority: Option<Gap>,
    /// For how long clients worked.
    pub seconds: u64,
    /// In how many of those seconds an outage would have failed the run. `None` if no workload checks availability.
    pub judged_seconds: Option<u64>,
    /// In how many of them the host kept the harness or a node from running.
    pub stalled_seconds: u64,
    /// Each fault, in the order in which they began.
    pub faults: Vec<FaultRow>,
    /// The queues of `--definitions`.
    pub queues: Vec<QueueRow>,
    /// The outages of a second or more. Of those that overlap, only the longest is listed.
    pub outages: Vec<OutageRow>,
    /// Whether the run was attached to a cluster, so that it knows neither nodes nor majorities.
    pub is_attached: bool,
}

/// A time in which a queue confirmed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutageRow {
    /// When it began, counted from the start of the run.
    pub second: u64,
    /// How long it lasted.
    pub length: Gap,
}

/// A time without confirms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Gap {
    /// Its length.
    pub ms: u64,
    /// Whether it lasted until the clients stopped.
    pub is_open: bool,
}

/// What clients saw of one fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct FaultRow {
    /// Its name in the history.
    pub id: String,
    /// The longest time in which a queue confirmed nothing to any publisher.
    pub outage: Option<Gap>,
    /// The longest wait for one confirm on a node with a majority. `None` if publishers used none for long enough.
    pub majority_wait_ms: Option<u64>,
    /// The longest round trip of a bystander whose node the fault spared. `None` if it spared none for long enough.
    pub bystander_wait_ms: Option<u64>,
    /// Whether an outage during it would have failed the run.
    pub is_judged: bool,
    /// The nodes that it was aimed at, counted from 1.
    pub nodes: Vec<usize>,
}

/// A queue of the user's, and what became of the load on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct QueueRow {
    /// The queue.
    pub queue: UserQueue,
    /// Why it would not outlast the loss of a node.
    pub risk: Option<String>,
    /// Publishes that it confirmed.
    pub confirmed: usize,
    /// Confirmed messages that it lost.
    pub lost: u64,
    /// Confirmed messages that never arrived, and that its limits or a failed drain may explain.
    #[serde(default)]
    pub unjudged: u64,
    /// The longest time in which its one publisher got no confirm.
    pub outage: Option<Gap>,
}

fn longest<'a>(outages: impl IntoIterator<Item = &'a Outage>) -> Option<Gap> {
    outages.into_iter().map(|outage| Gap { ms: outage.ms(), is_open: outage.is_open }).max()
}

/// The outages of the workloads' queues. Imported queues are left out: each has one publisher, and some are not meant
/// to outlast a node.
pub(crate) fn outages(history: &[Record], faults: &Faults) -> Vec<Outage> {
    availability::outages(history.iter().filter(|record| record.workload != user_queues::WORKLOAD), faults)
}

/// Imported queues are left out, because a warning of their own names those that were not drained.
fn has_unknown_losses(history: &[Record], results: &Results) -> bool {
    let drains = history.iter().filter(|record| record.f == "drain" && record.workload != user_queues::WORKLOAD);
    let last_drains: BTreeMap<&str, Kind> = drains.map(|record| (record.workload.as_str(), record.kind)).collect();
    last_drains.values().any(|kind| *kind != Kind::Ok)
        || history.iter().any(|record| record.f == "unfinished")
        || results.checkers.values().any(|outcome| outcome.count(UNDRAINED) > 0)
}

fn longest_with_majority(results: &Results) -> Option<Gap> {
    let lengths =
        results.named("availability").filter_map(|(_, outcome)| outcome.counts.get(MAJORITY_OUTAGE)?.as_u64());
    lengths.max().map(|ms| Gap { ms, is_open: false })
}

/// The shortest time for which a workload's availability was judged. `queue-three` counts only if it is alone: it is
/// owed nothing while two nodes are away, which is when the others are tested.
fn judged_seconds(results: &Results) -> Option<u64> {
    let checkers = results.named("availability");
    let judged = checkers.filter_map(|(name, outcome)| Some((name, outcome.counts.get("seconds")?.as_u64()?)));
    judged.min_by_key(|(name, seconds)| (name.starts_with(QUEUE_THREE), *seconds)).map(|(_, seconds)| seconds)
}

impl Overview {
    /// Measures a history whose checkers have run.
    pub fn of(history: &[Record], faults: &Faults, conditions: &Conditions, results: &Results) -> Self {
        let Impact { confirmed, lost, repeated, .. } = Impact::of(history, results);
        let outages = outages(history, faults);
        let clients = conditions.clients_ns();
        let queues = user_queues::listed(history).unwrap_or_default();
        Overview {
            confirmed,
            lost,
            has_unknown_losses: has_unknown_losses(history, results),
            repeated,
            longest_outage: longest(&outages),
            longest_outage_with_majority: longest_with_majority(results),
            seconds: clients.end.saturating_sub(clients.start) / 1_000_000_000,
            judged_seconds: judged_seconds(results),
            stalled_seconds: conditions.stalled_ns(clients.start, clients.end) / 1_000_000_000,
            faults: faults.all.iter().map(|fault| FaultRow::of(fault, faults, &outages, results)).collect(),
            queues: queues.into_iter().map(|queue| QueueRow::of(queue, history, faults, results)).collect(),
            outages: OutageRow::all(outages),
            is_attached: false,
        }
    }

    /// The number of lost messages, such as `0` or `at least 3`. `None` if none was found but some may be lost.
    pub(crate) fn known_losses(&self) -> Option<String> {
        match (self.has_unknown_losses, self.lost) {
            (false, lost) => Some(lost.to_string()),
            (true, 0) => None,
            (true, lost) => Some(format!("at least {lost}")),
        }
    }

    /// The outages in one sentence.
    pub fn list_outages(&self) -> String {
        let rows: Vec<_> =
            self.outages.iter().map(|row| format!("{} from second {}", row.length, row.second)).collect();
        let list = if rows.is_empty() { "none".to_owned() } else { rows.join(", ") };
        format!("Outages of a second or more: {list}.")
    }

    /// How much of the run the check of availability covers.
    pub fn coverage(&self) -> String {
        let judged = match self.judged_seconds {
            Some(judged) => judged,
            None if self.is_attached => return "Outages fail the run only with --max-outage.".to_owned(),
            None => return "These workloads do not check availability.".to_owned(),
        };
        let mut text = format!("Availability was evaluated for {judged} of {} s", self.seconds);
        if !self.faults.is_empty() {
            text += &format!(", and during {} of {} faults", self.judged_faults(), self.faults.len());
        }
        if self.stalled_seconds > 0 {
            text += &format!(
                ". The host stalled the nodes or the clients for {} s, which do not count",
                self.stalled_seconds
            );
        }
        text + "."
    }

    /// The part of the run whose availability was not judged, unless it is only some seconds between the faults.
    pub(crate) fn unjudged(&self) -> Option<String> {
        let faults = self.faults.len() - self.judged_faults();
        match self.judged_seconds {
            None => Some("availability".to_owned()),
            Some(_) if faults > 0 => Some(format!("availability during {faults} of {} faults", self.faults.len())),
            Some(judged) if judged * 2 < self.seconds => {
                Some(format!("availability for {} of {} s", self.seconds - judged, self.seconds))
            }
            Some(_) => None,
        }
    }

    fn judged_faults(&self) -> usize {
        self.faults.iter().filter(|fault| fault.is_judged).count()
    }

    /// What a reader must know even if the run passed.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let is_thin = |judged| judged * 2 < self.seconds || self.judged_faults() * 2 < self.faults.len();
        if self.judged_seconds.is_some_and(is_thin) {
            let advice = if self.stalled_seconds * 4 > self.seconds {
                "The host could not carry the load: lower --nodes, --concurrency or --rate, use an optimised build, or \
                 stop other work."
            } else {
                "Faults must leave a majority, and last or be apart for more than 5 s: see --fault-duration and --fault-spacing."
            };
            warnings.push(format!("This run says little about availability. {advice}"));
        }

        let at_risk: Vec<&QueueRow> = self.queues.iter().filter(|row| row.risk.is_some()).collect();
        if !at_risk.is_empty() {
            let mut text =
                format!("{} of your {} queues would not survive the loss of a node:", at_risk.len(), self.queues.len());
            for row in at_risk.iter().take(MOST_NAMED) {
                text += &format!("\n  {} {}.", user_queues::title(&row.queue), row.risk.as_deref().unwrap_or_default());
                if row.lost > 0 {
                    text += &format!(" Messages that it lost in this run: {}.", row.lost);
                }
            }
            if at_risk.len() > MOST_NAMED {
                text += &format!("\n  The report names {} more.", at_risk.len() - MOST_NAMED);
            }
            warnings.push(text);
        }

        let unjudged = self.queues.iter().filter(|row| row.unjudged > 0);
        let unjudged: Vec<_> =
            unjudged.map(|row| format!("{} in {}", row.unjudged, user_queues::title(&row.queue))).collect();
        if !unjudged.is_empty() {
            warnings.push(format!(
                "Some confirmed messages never arrived, and do not count as lost. Their queue's limits could have \
                 removed them, or it could not be drained:\n  {}",
                unjudged.join("\n  ")
            ));
        }

        let untested =
            self.queues.iter().filter(|row| !row.queue.is_covered || row.queue.load.is_some() && row.confirmed == 0);
        let untested = untested.count();
        if untested > 0 {
            warnings.push(format!("{untested} of your queues were not tested under load. The report names them."));
        }
        warnings
    }
}

impl OutageRow {
    fn all(mut outages: Vec<Outage>) -> Vec<Self> {
        outages.retain(|outage| outage.ms() >= SHORTEST_OUTAGE_MS);
        outages.sort_by_key(|outage| std::cmp::Reverse(outage.ms()));

        let mut listed: Vec<Outage> = Vec::new();
        for outage in outages {
            if listed.iter().all(|longer| longer.to_ns <= outage.from_ns || outage.to_ns <= longer.from_ns) {
                listed.push(outage);
            }
        }

        listed.sort_by_key(|outage| outage.from_ns);
        let row = |outage: Outage| OutageRow {
            second: outage.from_ns / 1_000_000_000,
            length: Gap { ms: outage.ms(), is_open: outage.is_open },
        };
        listed.into_iter().map(row).collect()
    }
}

impl FaultRow {
    fn of(fault: &Fault, faults: &Faults, outages: &[Outage], results: &Results) -> Self {
        let later = faults.all.iter().filter(|other| other.start_ns > fault.end_ns()).map(|other| other.asked_ns);
        let end_ns = later.fold(fault.end_ns().saturating_add(AFTERMATH_NS), u64::min);
        let wait_ms = |checker| {
            results.named(checker).filter_map(|(_, outcome)| outcome.counts.get(BY_FAULT)?[&fault.id].as_u64()).max()
        };
        let judged =
            results.named("availability").filter_map(|(_, outcome)| outcome.counts.get(JUDGED_FAULTS)?.as_array());
        FaultRow {
            id: fault.id.clone(),
            outage: longest(outages.iter().filter(|outage| outage.from_ns < end_ns && outage.to_ns > fault.asked_ns)),
            majority_wait_ms: wait_ms("availability"),
            bystander_wait_ms: wait_ms("neighbours"),
            is_judged: judged.flatten().any(|id| *id == fault.id),
            nodes: fault.targets.iter().map(|node| node + 1).collect(),
        }
    }

    /// Its nodes, its three times, and whether it was judged.
    pub fn cells(&self) -> [String; 5] {
        let wait = |ms: Option<u64>| or_dash(ms.map(|ms| Gap { ms, is_open: false }));
        let judged = if self.is_judged { "yes" } else { "no" };
        let nodes: Vec<String> = self.nodes.iter().map(usize::to_string).collect();
        [
            nodes.join(" "),
            or_dash(self.outage),
            wait(self.majority_wait_ms),
            wait(self.bystander_wait_ms),
            judged.to_owned(),
        ]
    }
}

impl QueueRow {
    fn of(queue: UserQueue, history: &[Record], faults: &Faults, results: &Results) -> Self {
        let risk = queue.risk().map(str::to_owned);
        let Some(load) = queue.load else {
            return QueueRow { queue, risk, confirmed: 0, lost: 0, unjudged: 0, outage: None };
        };

        let own = || {
            history.iter().filter(|record| record.workload == user_queues::WORKLOAD && record.value["queue"] == load)
        };
        let count = |name: &str| results.named(user_queues::WORKLOAD).map(|(_, outcome)| outcome.count(name)).sum();
        QueueRow {
            queue,
            risk,
            confirmed: own().filter(|record| record.f == "enqueue" && record.kind == Kind::Ok).count(),
            lost: count(&user_queues::lost_count(load)),
            unjudged: count(&user_queues::unjudged_count(load)),
            outage: longest(&availability::outages(own(), faults)),
        }
    }
}

/// A gap for a table.
pub(crate) fn or_dash(gap: Option<Gap>) -> String {
    gap.map_or("-".to_owned(), |gap| gap.to_string())
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A publish that is under way when the clients stop is open too, and no outage.
        let bound = if self.is_open && self.ms >= 1000 { "over " } else { "" };
        write!(f, "{bound}{:.1} s", self.ms as f64 / 1000.0)
    }
}

impl fmt::Display for Overview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = self.faults.iter().map(|fault| fault.id.len()).fold("fault".len(), usize::max);
        if self.is_attached {
            for fault in &self.faults {
                writeln!(f, "{:width$}  outage {}", fault.id, or_dash(fault.outage))?;
            }
            writeln!(f, "{}", self.list_outages())?;
        } else if !self.faults.is_empty() {
            writeln!(
                f,
                "{:width$}  {:9}  {:>11}  {:>18}  {:>17}  evaluated",
                "fault", "nodes", "outage", "wait with majority", "wait of bystander"
            )?;
            for fault in &self.faults {
                let [nodes, outage, majority, bystander, judged] = fault.cells();
                writeln!(f, "{:width$}  {nodes:9}  {outage:>11}  {majority:>18}  {bystander:>17}  {judged}", fault.id)?;
            }
            writeln!(f)?;
        }
        if self.confirmed > 0 {
            let Overview { confirmed, repeated, .. } = self;
            let lost = self.known_losses().map_or("losses unknown".to_owned(), |lost| format!("{lost} lost"));
            let outage = or_dash(self.longest_outage);
            write!(f, "Messages: {confirmed} confirmed, {lost}, {repeated} repeated. Longest outage: {outage}.")?;
            if let Some(outage) = self.longest_outage_with_majority {
                write!(f, " With a majority: {outage}.")?;
            }
            writeln!(f)?;
        }
        let lost_at_risk: u64 = self.queues.iter().filter(|row| row.risk.is_some()).map(|row| row.lost).sum();
        if lost_at_risk > 0 {
            writeln!(
                f,
                "Of the lost messages, {lost_at_risk} were in queues that would not survive the loss of a node."
            )?;
        }
        write!(f, "{}", self.coverage())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_judged_less_than_half_of_its_time_or_of_its_faults_says_so() {
        let fault = |is_judged| FaultRow {
            id: "kill-1".into(),
            outage: None,
            majority_wait_ms: None,
            is_judged,
            bystander_wait_ms: None,
            nodes: vec![1],
        };
        let warnings = |judged, faults| {
            Overview { seconds: 100, judged_seconds: Some(judged), faults, ..Overview::default() }.warnings()
        };
        assert!(warnings(60, vec![fault(true), fault(false)]).is_empty());
        assert!(warnings(7, Vec::new())[0].contains("says little"));
        assert!(warnings(60, vec![fault(false)])[0].contains("says little"));

        let verdict = |judged_seconds, faults| {
            let overview = Overview { seconds: 100, judged_seconds, faults, ..Overview::default() };
            Results { overview, ..Results::default() }.verdict()
        };
        assert!(verdict(Some(60), vec![fault(true)]).ends_with("and recovered."));
        assert!(
            verdict(Some(60), vec![fault(false); 6]).ends_with("Not evaluated: availability during 6 of 6 faults.")
        );
        assert!(verdict(Some(7), Vec::new()).ends_with("Not evaluated: availability for 93 of 100 s."));
        assert!(verdict(None, Vec::new()).ends_with("Not evaluated: availability."));
    }
}
