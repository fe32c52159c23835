//! Sets of runs: what every change goes through, what a night is for, and the controls that must be found out.

use std::path::Path;
use std::str::FromStr;

use clap::{Args, Command, FromArgMatches, ValueEnum};

use crate::options::Options;

/// A set of runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Set {
    /// At most twelve minutes.
    Ci,
    /// Every workload with its natural faults and with all of them, for three minutes each.
    Nightly,
    /// The negative controls.
    Negative,
}

/// One of several equal shares of a set, such as `2/6`.
#[derive(Debug, Clone, Copy)]
pub struct Part {
    number: usize,
    count: usize,
}

impl FromStr for Part {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/').map(|(number, count)| (number.parse::<usize>(), count.parse::<usize>())) {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => Ok(Part { number, count }),
            _ => Err("expected K/N with K from 1 to N"),
        }
    }
}

impl Part {
    /// Its share of the runs.
    pub fn of<T>(self, runs: Vec<T>) -> Vec<T> {
        runs.into_iter().skip(self.number - 1).step_by(self.count).collect()
    }
}

/// Limits a run to `seconds`. The mixes of `all` get shorter too, or the only one might be the one without faults.
pub fn shorten(run: &mut Options, seconds: u64) {
    if seconds < run.time_limit {
        run.time_limit = seconds;
        run.mix_period = run.mix_period.min(run.faults_limit().as_secs_f64() / 2.0);
    }
}

/// Faults begin early and come often, so that a short run has some.
const OFTEN: &str = "--time-before-partition 3 --partition-duration 8 --nemesis-interval 6";
/// No other fault starts until a wiped node has caught up. With overlapping faults, a slow host could skip every kill.
const IN_TURNS: &str = "--fault-duration 3 --fault-spacing 6";
/// Cuts last so long that in their last seconds not even a second may pass without a confirm.
const LONG_CUTS: &str = "--time-before-partition 3 --partition-duration 16";
/// The same with time for several changes of bindings.
const RELAYED_CUTS: &str = "--time-before-partition 3 --partition-duration 24";

/// Every change goes through these: arguments of `run`. Calm is for runs whose availability is judged.
/// With a short `net_ticktime`, a node that is cut off is declared gone. In the other runs it is only suspected.
const CI: &[(&str, &str)] = &[
    (
        "--workload queue,queue-three --nemesis partition-random-halves --nodes 5 --rate 10 --time-limit 50 \
         --node-setting net_ticktime=4",
        LONG_CUTS,
    ),
    (
        "--workload queue-multi,propagation --nemesis partition-majorities-ring --nodes 5 --rate 10 --time-limit 30 --calm 0",
        RELAYED_CUTS,
    ),
    ("--workload queue-multi,amqp10 --nemesis kill,pause --rate 20 --time-limit 40 --peer-tls", OFTEN),
    ("--workload queue --nemesis power-loss-then-pause --rate 20 --time-limit 40", OFTEN),
    ("--workload dead-letter --nemesis partition-leader --rate 20 --time-limit 30 --calm 0", OFTEN),
    ("--workload sac --nemesis kill,partition-random-node --rate 20 --time-limit 50 --calm 20", OFTEN),
    ("--workload register,meta-append --nemesis partition-meta-leader --rate 10 --time-limit 30 --calm 0", OFTEN),
    (
        "--workload meta-set,exclusive --nemesis partition-oneway --rate 10 --time-limit 30 --calm 0 --node-setting net_ticktime=4",
        OFTEN,
    ),
    ("--workload queue,meta-set,members --nemesis partition-random-node --rate 10 --time-limit 50", LONG_CUTS),
    ("--workload migrate,meta-set,queue --nemesis kill --rate 10 --time-limit 30", OFTEN),
    ("--workload classic,classic-local --nemesis kill-all --rate 20 --time-limit 20 --calm 0", OFTEN),
    ("--workload classic --nemesis kill,wipe --rate 20 --time-limit 30 --calm 0", IN_TURNS),
    ("--workload classic,classic-local --nemesis power-loss-all --rate 20 --time-limit 20 --calm 0", OFTEN),
    (
        "--workload queue-order,register-local,unique-create,meta-refs,flag-enable --nemesis kill --rate 10 --pipeline 8 --time-limit 30",
        OFTEN,
    ),
];

/// The controls that every change goes through.
const CI_CONTROLS: &[&str] = &["no-fsync", "local-reads", "legacy-diverges"];

/// Runs that must be judged as they say, by the checkers that they name.
const CONTROLS: &[(&str, &str, &str)] = &[
    // The queue itself may be lost, and then never recovers. The last reads have their own, longer limit.
    (
        "no-fsync",
        "--workload queue --nemesis power-loss-all --node-option=--unsafe-no-fsync --expect invalid:total-queue --rate 50 \
         --time-limit 20 --calm 0 --recovery-limit 5",
        OFTEN,
    ),
    (
        "confirm-on-append",
        "--workload queue --nemesis partition-leader --node-option=--unsafe-confirm-on-append --expect invalid:total-queue --rate 50 \
         --time-limit 20 --calm 0",
        OFTEN,
    ),
    (
        "local-reads",
        "--workload register --nemesis partition-meta-leader --node-option=--unsafe-local-reads --expect invalid:linearizable \
         --nodes 5 --time-limit 20 --calm 0",
        OFTEN,
    ),
    // A member that has forgotten its term and is asked for its vote may also panic.
    (
        "skip-hard-state",
        "--workload queue --nemesis kill-all-outdated --node-option=--unsafe-skip-hardstate \
         --expect invalid:total-queue,recovery,logs --rate 50 --time-limit 40 --calm 0",
        OFTEN,
    ),
    // What is left out once may come to nothing: an object that is deleted later is missing nowhere.
    (
        "dropped-commands",
        "--workload meta-set --failpoint 2:meta.apply=5*return --expect invalid:set-full,recovery --rate 20 --time-limit 20",
        OFTEN,
    ),
    (
        "no-relay",
        "--workload propagation --nemesis partition-majorities-ring --nodes 5 --failpoint 1:peer.relay=return \
         --failpoint 2:peer.relay=return --failpoint 3:peer.relay=return --failpoint 4:peer.relay=return \
         --failpoint 5:peer.relay=return --expect invalid:propagation --time-limit 50 --calm 0",
        "--time-before-partition 3 --partition-duration 45",
    ),
    (
        "no-effect",
        "--workload queue --nemesis nothing-happens --expect unknown:nemesis-effect --rate 20 --time-limit 30",
        OFTEN,
    ),
    (
        "no-fsync-kill",
        "--workload queue --nemesis kill-all --node-option=--unsafe-no-fsync --rate 20 --time-limit 40",
        OFTEN,
    ),
    (
        "legacy-diverges",
        "--workload meta-set --nemesis partition-halves --node-setting feature_flags.forced_on_init=-khepri_db \
         --node-option=--unsafe-minority-writes --expect invalid:set-full --rate 10 --time-limit 15 --calm 0 --recovery-limit 5",
        OFTEN,
    ),
    // The round in which the cut begins times out, and so does one with a quorum queue. The cut outlasts both.
    (
        "legacy-creates-twice",
        "--workload unique-create --nemesis partition-halves --node-setting feature_flags.forced_on_init=-khepri_db \
         --node-option=--unsafe-minority-writes --expect invalid:unique-create --rate 10 --time-limit 20 --calm 0 --recovery-limit 5",
        LONG_CUTS,
    ),
    // The same two without the switch.
    (
        "legacy-keeps-changes",
        "--workload meta-set --nemesis partition-halves --node-setting feature_flags.forced_on_init=-khepri_db --rate 10 \
         --time-limit 30",
        OFTEN,
    ),
    (
        "legacy-creates-once",
        "--workload unique-create --nemesis partition-halves --node-setting feature_flags.forced_on_init=-khepri_db \
         --rate 10 --time-limit 40",
        LONG_CUTS,
    ),
    (
        "legacy-quorum-queue",
        "--workload queue --nemesis partition-halves --node-setting feature_flags.forced_on_init=-khepri_db --rate 10 \
         --time-limit 40",
        LONG_CUTS,
    ),
    // A replicated queue syncs whatever this setting says.
    (
        "classic-no-fsync",
        "--workload classic-local --nemesis power-loss-all --node-setting classic_queue.fsync=false \
         --expect invalid:total-queue --rate 20 --time-limit 20 --calm 0",
        OFTEN,
    ),
    (
        "half-commits",
        "--workload plain-commit --nemesis kill --expect invalid:commits --rate 100 --concurrency 14 --time-limit 60 --calm 0",
        OFTEN,
    ),
];

/// What nights are for: workloads, their natural faults, and further options.
const NIGHTLY: &[(&str, &str, &str)] = &[
    ("queue", "partition-random-halves", ""),
    ("queue", "partition-majorities-ring", ""),
    ("queue", "partition-bridge", ""),
    ("queue", "partition-blip", ""),
    ("queue", "power-loss-all", ""),
    ("queue", "kill-all-outdated", ""),
    ("queue", "clock", ""),
    ("disk", "disk-full-leader", ""),
    ("disk", "disk-stall", ""),
    ("disk", "power-loss-leader-last", ""),
    ("queue", "packet", "--net tap"),
    ("queue", "disk-slow", ""),
    ("queue", "disk-eio", ""),
    ("rolling", "rolling-restart", ""),
    ("queue", "leader-transfer", ""),
    ("queue", "wipe", ""),
    ("queue", "relocation,kill", ""),
    ("queue-order", "pause-leader", ""),
    ("queue-multi", "kill,pause", ""),
    ("amqp10", "kill,partition-leader", ""),
    ("shovel", "kill,partition-leader", ""),
    ("mqtt", "kill,partition-leader", ""),
    ("dead-letter", "partition-leader", ""),
    ("dead-letter", "clock", ""),
    ("dead-letter-once", "kill", ""),
    ("dead-letter-default", "kill", ""),
    ("classic,classic-local", "kill,power-loss", ""),
    ("classic", "pause,partition-leader", ""),
    ("log", "kill,power-loss", ""),
    ("sac", "clock", ""),
    ("sac", "kill,partition-random-node", ""),
    ("sac", "packet", "--net tap"),
    ("register", "partition-meta-leader", ""),
    ("register", "packet", "--net tap"),
    ("register", "leader-transfer", ""),
    ("register", "clock", ""),
    ("register-local", "partition-random-node", ""),
    ("meta-append", "kill,partition-random-halves", ""),
    ("meta-set", "partition-majorities-ring", ""),
    ("unique-create", "partition-random-node", ""),
    ("meta-refs", "kill,partition-random-halves", ""),
    ("exclusive", "partition-random-node", ""),
    // Longer than any time limit that a node has for others.
    ("exclusive", "partition-random-node", "--partition-duration 90"),
    ("flag-enable", "partition-random-node,kill", ""),
    ("migrate,meta-set,queue", "kill", ""),
    ("migrate,meta-set,queue", "partition-random-node", ""),
    ("queue,meta-set,members", "partition-random-node", ""),
    ("queue,amqp10,mqtt,log,shovel", "kill,partition-random-node", "--concurrency 4"),
    ("crash-all", "kill-all,power-loss-all", "--concurrency 5"),
    ("mqtt-shared", "kill,partition-leader", ""),
    ("queue-multi,propagation", "partition-majorities-ring", "--partition-duration 24"),
    ("queue-multi,propagation", "partition-bridge", "--partition-duration 24"),
    ("atomic-commit", "kill,partition-leader", ""),
];
/// Of each pause and of each cut some seconds are late enough to be judged.
const NIGHTLY_TIMES: &str = "--time-limit 180 --time-before-partition 14";
const NIGHTLY_CUTS: &str = "--partition-duration 16";

#[derive(Args)]
struct Run {
    #[command(flatten)]
    options: Options,
}

/// Options from words as a person would type them. Ends the process if they are wrong.
pub fn parse(words: &str) -> Options {
    let command = Run::augment_args(Command::new("run").no_binary_name(true));
    let matches = command.get_matches_from(words.split_whitespace());
    match Run::from_arg_matches(&matches) {
        Ok(run) => run.options,
        Err(error) => error.exit(),
    }
}

/// The runs of a set, with seeds that follow the first.
pub fn runs(set: Set, bin: &Path, store: &Path, seed: u64) -> Vec<Options> {
    let mut runs: Vec<Options> = Vec::new();
    match set {
        Set::Ci => {
            runs.extend(CI.iter().map(|(words, times)| parse(&format!("{words} {times}"))));
            let controls = CONTROLS.iter().filter(|(name, ..)| CI_CONTROLS.contains(name));
            runs.extend(controls.map(|(_, words, times)| parse(&format!("{words} {times}"))));
        }
        Set::Nightly => {
            for (workload, nemesis, options) in NIGHTLY {
                // The mix wipes nodes, which a classic queue with one copy does not survive. It also adds and removes
                // replicas, which Warren undoes for a replicated one. A migration needs all nodes.
                let mix = (!workload.starts_with("classic") && !workload.starts_with("migrate")).then_some("all");
                for nemesis in std::iter::once(*nemesis).chain(mix) {
                    let cuts = if options.contains("--partition-duration") { "" } else { NIGHTLY_CUTS };
                    let words = format!("--workload {workload} --nemesis {nemesis} --nodes 5 --rate 8 {options}");
                    runs.push(parse(&format!("{words} {NIGHTLY_TIMES} {cuts}")));
                }
            }
        }
        Set::Negative => {
            runs.extend(CONTROLS.iter().map(|(_, words, times)| parse(&format!("{words} {times}"))));
        }
    }
    for (number, run) in runs.iter_mut().enumerate() {
        run.bin = bin.to_owned();
        run.store = store.to_owned();
        run.seed = Some(seed.wrapping_add(number as u64));
    }
    runs
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::analysis::{TestInfo, analyse};
    use crate::check::outcome::Validity;
    use crate::{nemesis, workload};

    #[test]
    fn every_run_of_every_set_names_what_there_is() {
        for set in [Set::Ci, Set::Nightly, Set::Negative] {
            for options in runs(set, Path::new("warren"), Path::new("store"), 1) {
                for name in &workload::expanded(&options.workload).unwrap() {
                    assert!(workload::by_name(name, &options).is_some(), "{name}");
                }
                assert!(nemesis::plan(&options, &crate::random::Streams::new(1)).is_ok(), "{:?}", options.nemesis);
            }
        }
    }

    #[test]
    fn what_every_change_goes_through_takes_twelve_minutes_at_most() {
        // Start, quiet time, recovery and last reads of a run take less than this.
        let others_s = 25;
        // `make jepsen` makes this many runs at a time.
        let jobs = 3;
        let runs = runs(Set::Ci, Path::new("w"), Path::new("s"), 1);
        assert!(runs.iter().map(|run| run.time_limit + others_s).sum::<u64>() / jobs <= 12 * 60);
    }

    #[test]
    fn the_parts_of_a_set_have_each_run_once() {
        let part = |text: &str| text.parse::<Part>().map(|part| part.of(vec![1, 2, 3]));
        assert_eq!((part("1/2"), part("2/2")), (Ok(vec![1, 3]), Ok(vec![2])));
        assert!(["0/2", "3/2", "1/0", "2"].into_iter().all(|text| part(text).is_err()));
    }

    #[test]
    fn a_shortened_run_still_has_faults() {
        for mut run in runs(Set::Nightly, Path::new("w"), Path::new("s"), 1) {
            shorten(&mut run, 30);
            let plan = nemesis::plan(&run, &crate::random::Streams::new(run.seed.unwrap())).unwrap();
            assert!(run.time_limit == 30 && !plan.is_empty(), "{}", run.title());
        }
    }

    #[test]
    fn the_quick_controls_are_controls() {
        for name in CI_CONTROLS {
            assert!(CONTROLS.iter().any(|(known, ..)| known == name), "{name}");
        }
        let expected = runs(Set::Negative, Path::new("w"), Path::new("s"), 1);
        let controls: Vec<_> = expected.iter().filter(|run| run.expect.verdict != Validity::Valid).collect();
        assert_eq!(controls.len(), 11);
        for options in controls {
            let results = analyse(&TestInfo::new(options, Value::Null, Value::Null), &[], &[]);
            assert!(!options.expect.by.is_empty(), "{}", options.title());
            for name in &options.expect.by {
                assert!(results.verdict_of(name).is_some(), "nothing called {name} judges {}", options.title());
            }
        }
    }
}
