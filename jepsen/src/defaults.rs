//! The defaults of `run` that depend on its other arguments.

use std::path::PathBuf;

use clap::ArgMatches;
use clap::parser::ValueSource;
use warren_jepsen::cluster::is_program;
use warren_jepsen::options::Options;
use warren_jepsen::workload::QUEUE_THREE;

/// How long each fault of the standard test lasts, and how long the cluster is then left alone.
const FAULT_SECONDS: u32 = 10;
const SPACING_SECONDS: u32 = 8;

/// The `warren` beside this program.
pub(crate) fn installed_warren() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name("warren")
}

/// Makes a run that names neither a workload nor a nemesis the standard test.
pub(crate) fn apply(options: &mut Options, arguments: &ArgMatches) {
    let is_unset = |name: &str| arguments.value_source(name) != Some(ValueSource::CommandLine);
    let is_standard = is_unset("workload") && is_unset("nemesis");
    if is_unset("bin") && (is_standard || !is_program(&options.bin)) {
        options.bin = installed_warren();
    }
    if !is_standard {
        return;
    }

    options.workload = ["queue", "dead-letter", "meta-set"].map(str::to_owned).to_vec();
    if options.replicas.is_none() && options.nodes > options.few_replicas() {
        options.workload.push(QUEUE_THREE.to_owned());
    }
    options.nemesis = ["kill", "pause"].map(str::to_owned).to_vec();
    if options.nodes > 1 {
        options.nemesis.push("partition-random-node".to_owned());
    }
    if is_unset("time_limit") {
        options.time_limit = 120;
    }
    if is_unset("calm") {
        options.calm = 20;
    }
    if is_unset("rate") {
        options.rate = 10.0;
    }

    // One fault at a time, each long enough to judge the failover and followed by time to judge the return. A run that
    // has no time for each nemesis's turn, or whose times are given, lets them overlap.
    let has_own_times = !["nemesis_interval", "time_before_partition", "partition_duration"].into_iter().all(is_unset);
    let duration = options.fault_duration.unwrap_or(FAULT_SECONDS);
    let round = (u64::from(duration) + u64::from(SPACING_SECONDS)) * options.nemesis.len() as u64;
    if !has_own_times && options.faults_limit().as_secs() >= round {
        options.fault_duration = Some(duration);
        options.fault_spacing.get_or_insert(SPACING_SECONDS);
    }

    // At the usual interval, three nemeses would leave three nodes without a majority most of the time.
    if is_unset("nemesis_interval") && options.fault_spacing.is_none() {
        options.nemesis_interval = 25.0;
    }
}
