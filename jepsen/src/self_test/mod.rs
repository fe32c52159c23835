//! Tests the checkers: recorded histories that are in order, and the same with one thing wrong, each of which one
//! checker, by its name, has to find.

mod book;
mod clean;
mod guarantees;
mod mutations;

use std::fmt;

use clap::Parser;

use crate::analysis::{Results, TestInfo, analyse};
use crate::check::outcome::Validity;
use crate::history::Record;
use crate::options::Options;

/// Histories that are in order.
const CLEAN: u64 = clean::WORKLOADS.len() as u64;
/// Histories with something wrong: each mutation once, and the first ones at a second place.
const MUTATED: usize = 80;
const _: () = assert!(MUTATED >= mutations::ALL.len());

/// A history with what it is called.
struct Case {
    workload: &'static str,
    seed: u64,
    history: Vec<Record>,
}

/// One reply that was not as it had to be, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure(pub String);

/// What came of the self-test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// Histories in order that were judged so, of how many.
    pub clean: (usize, usize),
    /// Mutated histories that were caught by the checker named, of how many.
    pub caught: (usize, usize),
    /// What was judged wrongly.
    pub failures: Vec<Failure>,
    /// The mutations and the checkers that found them.
    pub mutations: Vec<(String, String)>,
}

impl Report {
    /// Whether all was judged rightly.
    pub fn is_good(&self) -> bool {
        self.failures.is_empty() && self.clean.0 == self.clean.1 && self.caught.0 == self.caught.1
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Failure(what) in &self.failures {
            writeln!(f, "{what}")?;
        }
        writeln!(f, "{} of {} mutated histories are caught by the checker named", self.caught.0, self.caught.1)?;
        write!(f, "{} of {} clean histories are valid", self.clean.0, self.clean.1)
    }
}

#[derive(Parser)]
struct Defaults {
    #[command(flatten)]
    options: Options,
}

fn results_for(workload: &str, history: &[Record]) -> Results {
    let mut options = Defaults::parse_from(["self-test"]).options;
    options.workload = vec![workload.to_owned()];
    analyse(&TestInfo::new(&options, serde_json::Value::Null, serde_json::Value::Null), history, &[])
}

/// Judges all of them.
pub fn run() -> Report {
    let cases: Vec<Case> = (0..CLEAN).map(clean::case).collect();
    let mut report =
        Report { clean: (0, cases.len()), caught: (0, MUTATED), failures: Vec::new(), mutations: Vec::new() };
    for case in &cases {
        let results = results_for(case.workload, &case.history);
        if results.valid == Validity::Valid {
            report.clean.0 += 1;
        } else {
            let workload = case.workload;
            let seed = case.seed;
            report
                .failures
                .push(Failure(format!("a clean history of {workload}, seed {seed}, is not valid:\n{results}")));
        }
    }
    for number in 0..MUTATED {
        one_mutation(number, &cases, &mut report);
    }
    report
}

fn one_mutation(number: usize, cases: &[Case], report: &mut Report) {
    let all = mutations::ALL;
    let mutation = &all[number % all.len()];
    let of: Vec<&Case> = cases.iter().filter(|case| mutation.workloads.contains(&case.workload)).collect();
    let case = of.get(number / all.len() % of.len().max(1));
    let mutated = case.and_then(|case| {
        let mut history = case.history.clone();
        (mutation.change)(&mut history, number).then_some((case, history))
    });
    let name = format!("{} ({})", mutation.name, number / all.len());
    let Some((case, history)) = mutated else {
        return report.failures.push(Failure(format!("{name}: there was nothing to change")));
    };
    let results = results_for(case.workload, &history);
    if results.verdict_of(mutation.checker) == Some(Validity::Invalid) {
        report.caught.0 += 1;
        report.mutations.push((format!("{}: {name}", case.workload), mutation.checker.to_owned()));
    } else {
        let workload = case.workload;
        let checker = mutation.checker;
        report.failures.push(Failure(format!("{workload}: {name} is not found by {checker}:\n{results}")));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_mutation_is_caught_by_the_checker_named_and_every_clean_history_is_valid() {
        let report = run();
        assert!(report.is_good(), "{report}");
        assert!(report.to_string().contains("80 of 80") && report.to_string().contains("27 of 27"));
        let checkers: BTreeSet<&String> = report.mutations.iter().map(|(_, checker)| checker).collect();
        assert!(checkers.len() >= 19, "{checkers:?}");
    }

    #[test]
    fn a_clean_history_is_the_same_for_the_same_seed() {
        assert_eq!(clean::case(3).history, clean::case(3).history);
    }
}
