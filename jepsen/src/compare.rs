//! `compare`: the same faults under the same seed on Warren and on RabbitMQ, as a Markdown table.

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use warren_jepsen::analysis::TestInfo;
use warren_jepsen::check::outcome::Validity;
use warren_jepsen::cluster::Program;
use warren_jepsen::options::Options;
use warren_jepsen::report::Impact;
use warren_jepsen::run::{self, Made};
use warren_jepsen::{history, sets};

use crate::{ARGUMENTS, EXPECTED, HARNESS, UNKNOWN, code_of, defaults, status_of, worse};

/// One early fault, observed in the same way for both brokers.
const COMMON: &str =
    "--black-box --max-faults 1 --nemesis-interval 1 --time-before-partition 1 --consumer async --rate 20";
const HEADER: &str =
    "| fault | broker | confirmed | lost | repeated | seconds unavailable |\n|---|---|--:|--:|--:|--:|";

#[derive(Clone, Copy, ValueEnum)]
enum Scenario {
    Crash,
    Pause,
    Partition,
    Restart,
}

impl Scenario {
    fn title(self) -> &'static str {
        match self {
            Scenario::Crash => "leader crashes",
            Scenario::Pause => "leader pauses for 3 s",
            Scenario::Partition => "leader is cut off for 15 s",
            Scenario::Restart => "all restart with a backlog",
        }
    }

    fn arguments(self) -> &'static str {
        match self {
            Scenario::Crash => "--nemesis kill:leader --fault-duration 10 --time-limit 30",
            Scenario::Pause => "--nemesis pause:leader --fault-duration 3 --time-limit 30",
            Scenario::Partition => "--nemesis partition-leader --fault-duration 15 --time-limit 32",
            Scenario::Restart => "--workload backlog --nemesis kill-all --fault-duration 0 --time-limit 45",
        }
    }
}

#[derive(Args)]
pub(crate) struct Comparison {
    /// RabbitMQ's rabbitmq-server; Erlang must be in PATH
    #[arg(long, default_value = "/usr/lib/rabbitmq/bin/rabbitmq-server")]
    rabbitmq: PathBuf,
    /// Warren's program [default: the warren beside this program]
    #[arg(long)]
    bin: Option<PathBuf>,
    /// The faults to compare
    #[arg(long, value_enum, value_delimiter = ',', default_value = "crash,pause,partition,restart")]
    fault: Vec<Scenario>,
    /// Everything random follows from it
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Where results go
    #[arg(long, default_value = "store")]
    store: PathBuf,
}

impl Comparison {
    /// Makes the runs one at a time, prints the table and returns the exit status.
    pub(crate) async fn run(&self) -> u8 {
        let detected = Program::detect(&self.rabbitmq);
        if !matches!(detected, Ok(Program::RabbitMq)) {
            let why = detected.map_or_else(|error| error.to_string(), |_| "it is Warren".to_owned());
            eprintln!("warren-jepsen: --rabbitmq {}: {why}", self.rabbitmq.display());
            return ARGUMENTS;
        }

        let warren = self.bin.clone().unwrap_or_else(defaults::installed_warren);
        let mut table = HEADER.to_owned();
        let mut worst = EXPECTED;
        for scenario in &self.fault {
            for bin in [&warren, &self.rabbitmq] {
                println!("\n== {}: {}", scenario.title(), bin.display());
                let (status, cells) = self.measure(*scenario, bin).await;
                if status == ARGUMENTS {
                    return status;
                }
                table += &format!("\n| {} | {cells} |", scenario.title());
                worst = worse(worst, status);
            }
        }
        println!("\n{table}");
        worst
    }

    /// The exit status of one run, and the cells of its row.
    async fn measure(&self, scenario: Scenario, bin: &Path) -> (u8, String) {
        let options = Options {
            bin: bin.to_owned(),
            store: self.store.clone(),
            seed: Some(self.seed),
            ..sets::parse(&format!("{COMMON} {}", scenario.arguments()))
        };
        let no_figures = |status: u8, why: String| {
            eprintln!("warren-jepsen: {why}");
            (status, format!("{} | not measured | | |", bin.display()))
        };
        let made = match run::run(options.clone()).await {
            Ok(made) => made,
            Err(failure) => return no_figures(status_of(&failure), failure.to_string()),
        };
        println!("{}\n{}", made.results, made.directory.join("index.html").display());

        // The checkers hold Warren to its guarantees. RabbitMQ is only measured.
        let status = if bin == self.rabbitmq { EXPECTED } else { code_of(&options, &made.results) };
        match cells(&made) {
            Ok(Some(cells)) => (status, cells),
            Ok(None) => {
                no_figures(worse(status, UNKNOWN), "the fault had no effect, or the queue was not drained".into())
            }
            Err(error) => no_figures(HARNESS, error.to_string()),
        }
    }
}

/// `None` if the figures would mislead: messages that are still in the queue would count as lost.
fn cells(made: &Made) -> io::Result<Option<String>> {
    let history = history::read(&made.directory.join("history.jsonl"))?;
    let mut depths = history.iter().filter(|record| record.f == "drain").map(|record| &record.value);
    let is_drained = depths.any(|depth| depth["messages_ready"] == 0 && depth["messages_unacknowledged"] == 0);
    if !is_drained || made.results.verdict_of("nemesis-effect") != Some(Validity::Valid) {
        return Ok(None);
    }

    let programs = TestInfo::read(&made.directory)?.programs;
    let broker = programs[0]["version"].as_str().unwrap_or_default().replace("warren", "Warren");
    let Impact { confirmed, lost, repeated, unavailable, still_unavailable } = Impact::of(&history, &made.results);
    let bound = if still_unavailable { "over " } else { "" };
    Ok(Some(format!("{broker} | {confirmed} | {lost} | {repeated} | {bound}{:.1}", unavailable.as_secs_f64())))
}
