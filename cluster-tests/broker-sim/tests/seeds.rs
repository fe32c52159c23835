//! Seeds that must pass, seeds that must replay, and defects that the general workloads must find.

use std::process::Command;

/// Runs the simulation, and returns what it printed: as an error if a seed failed.
fn simulate(arguments: &str) -> Result<String, String> {
    let output = Command::new(env!("CARGO_BIN_EXE_warren-broker-sim")).args(arguments.split(' ')).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn passes(arguments: &str) {
    let summary =
        simulate(arguments).unwrap_or_else(|failures| panic!("replay with `make simulate SEED=n`:\n{failures}"));
    println!("{summary}");
}

#[test]
fn seeds_from_1() {
    passes("sweep --from 1 --count 40 --jobs 1");
}

#[test]
fn seeds_from_41() {
    passes("sweep --from 41 --count 40 --jobs 1");
}

#[test]
fn a_seed_gives_the_same_trace_in_two_processes() {
    passes("sweep --from 81 --count 10 --jobs 1 --twice");
}

#[test]
fn seeds_that_found_a_fault_pass() {
    for line in include_str!("../regressions.txt").lines().filter(|line| !line.starts_with('#')) {
        passes(&format!("run {}", line.split(' ').next().unwrap()));
    }
}

#[test]
fn a_consumer_that_is_cut_off_for_a_while_keeps_its_messages_and_settles_them() {
    passes("run 1 --script consumer-away-briefly");
}

#[test]
fn a_consumer_that_is_cut_off_for_a_minute_loses_its_messages() {
    passes("run 1 --script consumer-away-for-long");
}

#[test]
fn a_first_publish_that_a_leader_lost_is_soon_sent_again() {
    passes("run 1 --script first-publish-lost");
}

#[test]
fn a_stream_consumer_starts_at_its_offset_on_a_node_that_is_behind() {
    passes("run 1 --script offset-at-former-leader");
}

#[test]
fn shovels_go_on_after_the_home_of_their_source_has_restarted() {
    passes("run 1 --script shovel-source-restarts");
}

/// Checks that some seed shows a defect by one of `signs`, and passes without it.
///
/// A change to the broker changes the runs, so that `known` seeds may stop to show it. Then the test searches, and prints
/// the seed to put in their place.
fn is_found(defect: &str, known: &[u64], signs: &[&str]) {
    let shows = |seed: &u64| {
        let failure = simulate(&format!("run {seed} --defect {defect}")).err();
        failure
            .inspect(|failure| println!("{failure}"))
            .is_some_and(|failure| signs.iter().any(|sign| failure.contains(sign)))
    };
    let seed = known.iter().copied().chain(1..=1_000).find(shows).expect("no seed finds the defect");
    passes(&format!("run {seed}"));
}
