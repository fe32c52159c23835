//! Chooses a sweep's seeds so that each workload meets each fault in turn.
//!
//! It only selects among the plans that seeds draw anyway, so a failure replays by its seed alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use fastrand::Rng;

use crate::faults::Fault;
use crate::plan::Plan;
use crate::workloads::Workload;

/// A run has time for only a few faults, so of more kinds than this, some would not strike.
const MAX_FAULT_KINDS: usize = 3;
/// A pair that none of so many plans has is taken to be one that no seed draws. Most are in one plan of 200.
const SEARCHED_SEEDS: u64 = 10_000;

/// The names of a workload and a fault.
type Pair = (String, String);

#[derive(Default)]
struct Coverage {
    /// The chosen seeds that have the pair, and the searches that found none.
    turns: u64,
    /// The runs in which the fault struck beside the workload.
    runs: u64,
}

pub struct Pairs {
    coverage: BTreeMap<Pair, Coverage>,
    next_seed: u64,
    rng: Rng,
}

impl Pairs {
    pub fn new(first_seed: u64) -> Self {
        // Special plans have workloads or faults beyond the two lists.
        let mut pairs = product(Workload::ALL, Fault::ALL);
        pairs.extend((0..SEARCHED_SEEDS).map(Plan::of_seed).flat_map(|plan| product(&plan.workloads, &plan.faults)));

        let coverage = pairs.into_iter().map(|pair| (pair, Coverage::default())).collect();
        Pairs { coverage, next_seed: first_seed, rng: Rng::with_seed(first_seed) }
    }

    /// A seed with one of the pairs that have had the fewest turns. The choice does not depend on the outcome of runs,
    /// so the same first seed gives the same sweep with any number of jobs.
    pub fn next_seed(&mut self) -> u64 {
        loop {
            let wanted = self.most_neglected();
            let mut seeds = self.next_seed..self.next_seed + SEARCHED_SEEDS;
            let Some(seed) = seeds.find(|seed| likely_pairs(*seed).contains(&wanted)) else {
                self.coverage.entry(wanted).or_default().turns += 1;
                continue;
            };

            for pair in likely_pairs(seed) {
                self.coverage.entry(pair).or_default().turns += 1;
            }
            self.next_seed = seed + 1;
            return seed;
        }
    }

    /// Ties are broken at random, or every short sweep would leave out the same pairs.
    fn most_neglected(&mut self) -> Pair {
        let least = self.coverage.iter().min_by_key(|(_, coverage)| (coverage.turns, self.rng.u64(..)));
        least.expect("there are workloads and faults").0.clone()
    }

    /// Counts a run for the pairs of its plan whose fault has struck.
    pub fn record(&mut self, plan: &Plan, has_struck: impl Fn(&str) -> bool) {
        for pair in product(&plan.workloads, &plan.faults).into_iter().filter(|(_, fault)| has_struck(fault)) {
            self.coverage.entry(pair).or_default().runs += 1;
        }
    }

    /// Prints how many pairs were reached, and names the others.
    pub fn report(&self) {
        let mut missed = BTreeMap::<&str, Vec<&str>>::new();
        for ((workload, fault), _) in self.coverage.iter().filter(|(_, coverage)| coverage.runs == 0) {
            missed.entry(workload).or_default().push(fault);
        }

        let reached = self.coverage.values().filter(|coverage| coverage.runs > 0).count();
        println!("reached {reached} of {} pairs of a workload and a fault", self.coverage.len());
        for (workload, faults) in missed {
            println!("not reached: {workload} with {}", faults.join(", "));
        }
    }
}

/// The pairs that a seed's run can be expected to reach.
fn likely_pairs(seed: u64) -> BTreeSet<Pair> {
    let plan = Plan::of_seed(seed);
    if plan.faults.len() <= MAX_FAULT_KINDS { product(&plan.workloads, &plan.faults) } else { BTreeSet::new() }
}

fn product(workloads: &[Workload], faults: &[Fault]) -> BTreeSet<Pair> {
    workloads.iter().flat_map(|workload| faults.iter().map(move |fault| (name(workload), name(fault)))).collect()
}

fn name(variant: &impl Debug) -> String {
    format!("{variant:?}")
}
