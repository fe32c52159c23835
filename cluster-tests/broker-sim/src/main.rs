//! Simulates a whole cluster: up to seven brokers as they are shipped, and their clients, in one thread and in
//! virtual time. Only sockets, files, RocksDB, clocks and randomness are replaced, and everything follows from one
//! seed.
//!
//! Start at [`run`]. A seed draws a [`plan`]. [`workloads`] use the cluster through [`clients`] while [`faults`] break
//! it, and a [`ledger`] accounts for each message. [`health`] and [`placements`] say what may be demanded at each
//! moment. [`bystanders`] must be served throughout, unless the [`impact`] of a fault reaches their own nodes.

mod absence;
mod aim;
mod arguments;
mod bounds;
mod bystanders;
mod careless;
mod clients;
mod clocks;
mod controls;
mod conversions;
mod costs;
mod crowd;
mod damage;
mod default_replicas;
mod defects;
mod departure;
mod disks;
mod drawn;
mod faults;
mod forwarding;
mod grey;
mod health;
mod idle;
mod impact;
mod interruptions;
mod isolation;
mod jobs;
mod leavers;
mod ledger;
mod legacy;
mod node;
mod notices;
mod one_message;
mod pairs;
mod pauses;
mod placements;
mod plan;
mod planned;
mod proc_stat;
mod process;
mod racing_changes;
mod replicas;
mod routes;
mod run;
mod script_plans;
mod scripts;
mod shared_bodies;
mod standby;
mod sweep;
mod system;
mod trace;
mod two_way;
mod upgrade;
mod watchdog;
mod wills;
mod workloads;
mod world;
mod zones;

use std::process::ExitCode;
use std::sync::mpsc;

use clap::{Args, Parser};

use controls::Control;
use defects::Defect;
use scripts::Script;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Unoptimised futures are large.
const STACK_BYTES: usize = 64 << 20;

/// Simulates whole brokers and their clients
#[derive(Parser)]
enum Command {
    /// Runs one seed
    Run(Run),
    /// Runs many seeds, and prints those that fail
    Sweep(sweep::Sweep),
}

#[derive(Args)]
struct Run {
    seed: u64,
    /// Prints the trace
    #[arg(long)]
    trace: bool,
    /// The nodes' log lines that go into the trace, and so into its hash
    #[arg(long, default_value = "info")]
    log: String,
    /// Goes on past violations that contain this text, to see what lies behind a known one
    #[arg(long)]
    ignore: Vec<String>,
    /// Breaks the broker on purpose
    #[arg(long)]
    defect: Option<Defect>,
    /// Runs a fixed story in place of random workloads and faults
    #[arg(long)]
    script: Option<Script>,
    /// Runs a fixed story that shows a defect
    #[arg(long, conflicts_with = "script")]
    control: Option<Control>,
    /// Runs two clusters, of which one is the other's standby
    #[arg(long, conflicts_with_all = ["script", "control"])]
    standby: Option<standby::Story>,
    /// Runs planned maintenance in place of faults, and accepts no excuse of a crash
    #[arg(long, conflicts_with_all = ["script", "control", "standby"])]
    planned: bool,
    /// Sets `classic_queue.default_replicas` for a script. With 1, its classic queues are in the local store
    #[arg(long, requires = "script")]
    replicas: Option<usize>,
}

impl Run {
    /// Prints one line about the run, after its trace. Returns whether it passed.
    fn simulate(self) -> bool {
        trace::start(self.trace, &self.log);
        trace::ignore(&self.ignore);
        if let Some(defect) = self.defect {
            defect.inject();
        }
        let run = || match self.standby {
            Some(story) => standby::run(self.seed, story),
            None => run::run(self.seed, self.script, self.control, self.planned, self.replicas),
        };
        let stats = std::panic::catch_unwind(run).unwrap_or_default();
        let (hash, violation) = trace::summary();
        let seed = self.seed;
        let seconds = system::now() / 1000;
        let run::Stats { faults, struck, confirmed, probes, excused, filled } = stats;
        let verdict =
            violation.as_ref().map_or_else(|| "passed".to_owned(), |violation| format!("FAILED: {violation}"));
        let struck: String = struck.iter().map(|(fault, count)| format!(" struck.{fault}={count}")).collect();
        let excused: String = excused.iter().map(|(loss, count)| format!(" excused.{loss:?}={count}")).collect();
        let filled: String = filled.iter().map(|buffer| format!(" filled.{buffer}")).collect();
        println!(
            "seed={seed} hash={hash:016x} seconds={seconds} faults={faults} confirmed={confirmed} probes={probes}\
             {struck}{excused}{filled} {verdict}"
        );
        violation.is_none()
    }

    /// The run has a new thread, since a thread draws the keys of its hash maps only once.
    fn supervise(self) -> ExitCode {
        let seed = self.seed;
        let (done, passed) = mpsc::channel();
        system::simulate(seed);
        let started = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
            watchdog::start(seed);
            done.send(self.simulate())
        });
        started.expect("a thread can be started");
        if passed.recv() == Ok(true) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

fn main() -> ExitCode {
    match Command::parse() {
        Command::Run(run) => run.supervise(),
        Command::Sweep(sweep) => sweep.run(),
    }
}
