//! Faults of a recorded history, and its phases.

use std::collections::BTreeMap;

use crate::record::Record;
use crate::run_rules::stops;
use crate::spans::{number, text};

/// One fault.
#[derive(Debug, Clone, PartialEq)]
pub struct Fault {
    /// The nemesis.
    pub nemesis: String,
    /// Its number in the run.
    pub id: String,
    /// The nodes that it concerns.
    pub targets: Vec<usize>,
    /// The links that a partition cuts, from one node to another.
    pub cut: Vec<(usize, usize)>,
    /// When the harness set about it, in ns. It took effect between then and `start_ns`.
    pub asked_ns: u64,
    /// When it was seen to have begun, in ns.
    pub start_ns: u64,
    /// When it ended, if it did.
    pub stop_ns: Option<u64>,
    /// Whether it did what it was to do, as far as it is known.
    pub effective: Option<bool>,
    /// What was missing, where it did not.
    pub why: String,
    /// The record of its begin.
    pub at: u64,
}

impl Fault {
    /// Whether it is there at this time.
    pub fn covers(&self, at_ns: u64) -> bool {
        self.start_ns <= at_ns && self.stop_ns.is_none_or(|stop| at_ns <= stop)
    }

    /// When it ended; the largest time if it did not.
    pub fn end_ns(&self) -> u64 {
        self.stop_ns.unwrap_or(u64::MAX)
    }
}

/// A node is taken out of the cluster for good, and what is on it alone goes with it. Records by their indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Departure {
    /// The node.
    pub node: usize,
    /// The record that says that the cluster is about to be told.
    pub begin: u64,
    /// The record that says that it is done, if it was.
    pub end: Option<u64>,
}

/// The faults and phases of a run.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// In the order of their begins.
    pub all: Vec<Fault>,
    /// Nodes that left the cluster.
    pub departures: Vec<Departure>,
    /// The begins of the phases, in ns.
    pub phases: BTreeMap<String, u64>,
    /// The time of the last record.
    pub last_ns: u64,
}

impl Faults {
    /// Those of a history.
    pub fn of(history: &[Record]) -> Self {
        let mut faults = Faults { last_ns: history.last().map_or(0, |record| record.time), ..Faults::default() };
        let mut open: BTreeMap<String, usize> = BTreeMap::new();
        for record in history.iter().filter(|record| !record.is_client()) {
            if record.f == "phase" {
                faults.phases.entry(text(&record.value, "phase").to_owned()).or_insert(record.time);
            } else if let "forgetting" | "forgotten" = record.f.as_str() {
                faults.departs(record);
            } else if let Some(nemesis) = record.f.strip_suffix("-start") {
                let fault = Fault::begun(nemesis, record);
                open.insert(fault.key(), faults.all.len());
                faults.all.push(fault);
            } else if let Some(nemesis) = record.f.strip_suffix("-stop") {
                let key = Fault::begun(nemesis, record).key();
                if let Some(at) = open.remove(&key) {
                    faults.all[at].ended(record);
                }
            }
        }
        faults
    }

    /// A node is being forgotten, or is. A command without a reply is given again: all attempts are one departure.
    fn departs(&mut self, record: &Record) {
        let Some(node) = number(&record.value, "node").map(|node| node as usize) else { return };
        let open = self.departures.iter_mut().find(|departure| departure.node == node && departure.end.is_none());
        match (open, record.f == "forgotten") {
            (Some(open), true) => open.end = Some(record.index),
            (None, false) => self.departures.push(Departure { node, begin: record.index, end: None }),
            _ => {}
        }
    }

    /// The faults that are there at this time.
    pub fn at(&self, at_ns: u64) -> impl Iterator<Item = &Fault> {
        self.all.iter().filter(move |fault| fault.covers(at_ns))
    }

    /// Whether `node` is connected to a majority of the nodes at this time, directly or through others. Nodes that are
    /// stopped connect nobody.
    pub fn connects(&self, nodes: usize, node: usize, at_ns: u64) -> bool {
        let stopped = |node: usize| self.at(at_ns).any(|fault| stops(fault) && fault.targets.contains(&node));
        let cut = |a, b| self.at(at_ns).any(|fault| fault.cut.contains(&(a, b)) || fault.cut.contains(&(b, a)));
        let mut reached = vec![node];
        while let Some(next) =
            (0..nodes).find(|to| !reached.contains(to) && !stopped(*to) && reached.iter().any(|from| !cut(*from, *to)))
        {
            reached.push(next);
        }
        !stopped(node) && reached.len() * 2 > nodes
    }

    /// When a fault began or ended for the last time up to then; nothing where none did.
    pub fn last_change(&self, at_ns: u64) -> Option<u64> {
        let moments = self.all.iter().flat_map(|fault| [Some(fault.start_ns), fault.stop_ns]);
        moments.flatten().filter(|moment| *moment <= at_ns).max()
    }

    /// When clients were told to stop: one that waits for a reply then may take its time, in which nobody else does
    /// anything.
    pub fn clients_stop_ns(&self) -> u64 {
        self.phase("stop").or_else(|| self.phase("heal")).unwrap_or(self.last_ns)
    }

    /// When a phase began.
    pub fn phase(&self, name: &str) -> Option<u64> {
        self.phases.get(name).copied()
    }
}

impl Fault {
    fn begun(nemesis: &str, record: &Record) -> Self {
        let id = &record.value["id"];
        // The record has whole milliseconds, and is written a moment after they were measured.
        let took_ms = number(&record.value, "took_ms").map_or(0, |ms| ms + 1);
        Fault {
            nemesis: nemesis.to_owned(),
            id: id.as_str().map_or_else(|| id.to_string(), str::to_owned),
            targets: targets(record),
            cut: serde_json::from_value(record.value["cut"].clone()).unwrap_or_default(),
            asked_ns: record.time.saturating_sub(took_ms * 1_000_000),
            start_ns: record.time,
            stop_ns: None,
            effective: record.value["effective"].as_bool(),
            why: text(&record.value, "why").to_owned(),
            at: record.index,
        }
    }

    fn key(&self) -> String {
        format!("{} {}", self.nemesis, self.id)
    }

    fn ended(&mut self, record: &Record) {
        self.stop_ns = Some(record.time);
        if let Some(effective) = record.value["effective"].as_bool() {
            self.effective = Some(self.effective.unwrap_or(true) && effective);
        }
        if self.why.is_empty() {
            self.why = text(&record.value, "why").to_owned();
        }
    }
}

fn targets(record: &Record) -> Vec<usize> {
    let list = record.value["targets"].as_array().into_iter().flatten();
    list.filter_map(|target| target.as_u64().map(|target| target as usize)).collect()
}
