//! Runs many seeds, each in a process of its own, so that none inherits another's statics, leaks or deadlock.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant, SystemTime};

use clap::{Args, ValueEnum};
use parking_lot::Mutex;

use crate::defects::Defect;
use crate::pairs::Pairs;
use crate::plan::Plan;
use crate::proc_stat::ProcStat;
use crate::standby::Story;

#[derive(Args)]
pub struct Sweep {
    /// The first seed; a new one by default
    #[arg(long)]
    from: Option<u64>,
    /// How many seeds to run at most
    #[arg(long, required_unless_present = "minutes")]
    count: Option<u64>,
    /// How long to begin new seeds
    #[arg(long)]
    minutes: Option<f64>,
    /// How many seeds run at a time; one for each core by default
    #[arg(long)]
    jobs: Option<usize>,
    /// Stops after so many seeds have failed
    #[arg(long, default_value_t = 20)]
    max_failures: u64,
    /// Skips the seeds whose plan does not name all of these, such as Pause,Quorum,nodes=3
    #[arg(long, value_delimiter = ',')]
    with: Vec<String>,
    /// Prints the seeds and their plans, and runs none
    #[arg(long)]
    list: bool,
    /// Runs each seed twice, and fails it if the traces differ
    #[arg(long)]
    twice: bool,
    /// Goes on past violations that contain this text, to see what lies behind a known one
    #[arg(long)]
    ignore: Vec<String>,
    /// Breaks the broker on purpose
    #[arg(long)]
    defect: Option<Defect>,
    /// Runs two clusters, of which one is the other's standby
    #[arg(long, conflicts_with_all = ["with", "list"])]
    standby: Option<Story>,
    /// Gives about half of the seeds a standby, with a story that is drawn from the seed
    #[arg(long, conflicts_with_all = ["with", "standby"])]
    mixed: bool,
    /// Chooses seeds for each pair of a workload and a fault in turn, and names the pairs that it did not reach
    #[arg(long, conflicts_with_all = ["with", "standby", "mixed"])]
    pairs: bool,
    /// Runs planned maintenance in place of faults, and accepts no excuse of a crash
    #[arg(long, conflicts_with_all = ["standby", "mixed", "pairs"])]
    planned: bool,
}

#[derive(Default)]
struct Totals {
    begun: u64,
    skipped: u64,
    with_standby: u64,
    failed: u64,
    simulated_s: u64,
    faults: u64,
    confirmed: u64,
    probes: u64,
    /// By cause.
    excused: BTreeMap<String, u64>,
    /// The buffers that any seed has filled.
    filled: BTreeSet<String>,
    pairs: Option<Pairs>,
}

impl Sweep {
    pub fn run(&self) -> ExitCode {
        let first =
            self.from.unwrap_or_else(|| SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
        let jobs = self.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
        let began = Instant::now();
        let totals = Mutex::new(Totals { pairs: self.pairs.then(|| Pairs::new(first)), ..Totals::default() });
        let next_seed = || {
            let mut totals = totals.lock();
            let is_over = self.count.is_some_and(|count| totals.begun >= count)
                || self.minutes.is_some_and(|minutes| began.elapsed().as_secs_f64() >= minutes * 60.0)
                || totals.failed >= self.max_failures;
            (!is_over).then(|| {
                let consecutive = first + totals.begun;
                totals.begun += 1;
                totals.pairs.as_mut().map_or(consecutive, Pairs::next_seed)
            })
        };
        std::thread::scope(|scope| {
            for _ in 0..jobs {
                scope.spawn(|| std::iter::from_fn(next_seed).for_each(|seed| self.check_seed(seed, &totals)));
            }
        });

        let totals = totals.into_inner();
        if !self.list {
            self.summarise(first, &totals);
        }
        if let Some(pairs) = &totals.pairs {
            pairs.report();
        }
        if totals.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }

    fn summarise(&self, first: u64, totals: &Totals) {
        let Totals { begun, skipped, with_standby, failed, simulated_s, faults, confirmed, probes, excused, .. } =
            totals;
        let pace = *simulated_s as f64 / processor_time_of_runs().as_secs_f64() * if self.twice { 2.0 } else { 1.0 };
        println!(
            "{begun} seeds from {first}, {skipped} skipped, {with_standby} with a standby, {failed} failed: \
             {simulated_s} simulated seconds ({pace:.0} for each processor second), {faults} faults, \
             {confirmed} confirmed messages, {probes} messages of bystanders amid faults"
        );
        for (cause, count) in excused {
            println!("excused as {cause}: {count}");
        }

        // Only seeds with small bounds look at their buffers, and each of those fills some.
        if !totals.filled.is_empty() {
            let unfilled: Vec<&str> = crate::bounds::names().filter(|name| !totals.filled.contains(*name)).collect();
            println!("bounds that no seed filled: {}", unfilled.join(", "));
        }
    }

    fn check_seed(&self, seed: u64, totals: &Mutex<Totals>) {
        let plan = if self.planned {
            Plan::draw_planned(seed, &mut fastrand::Rng::with_seed(seed))
        } else {
            Plan::of_seed(seed)
        };
        let description = format!("{plan:?}").replace(": ", "=");
        if !self.with.iter().all(|wanted| description.contains(wanted)) {
            totals.lock().skipped += 1;
            return;
        }
        let story = if self.mixed { Story::draw(seed) } else { self.standby };
        if self.list {
            if let Some(pairs) = &mut totals.lock().pairs {
                pairs.record(&plan, |_| true);
            }
            return println!("seed={seed} {}", story.map_or(description, |story| format!("{story:?}")));
        }

        let arguments = self.arguments(seed, story);
        let outcome = || run_seed(&arguments).unwrap_or_else(|error| format!("seed={seed} FAILED: {error}"));
        let mut line = outcome();
        if let Some(second) = self.twice.then(outcome).filter(|second| *second != line) {
            line = format!("seed={seed} FAILED: two runs differ: {line} / {second}");
        }

        let field = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name)?.parse().ok()).unwrap_or(0);
        let mut totals = totals.lock();
        totals.with_standby += u64::from(story.is_some());
        totals.simulated_s += field("seconds=");
        totals.faults += field("faults=");
        totals.confirmed += field("confirmed=");
        totals.probes += field("probes=");
        for (cause, count) in line.split(' ').filter_map(|word| word.strip_prefix("excused.")?.split_once('=')) {
            *totals.excused.entry(cause.to_owned()).or_default() += count.parse::<u64>().unwrap_or(0);
        }
        totals.filled.extend(line.split(' ').filter_map(|word| word.strip_prefix("filled.")).map(str::to_owned));
        if let Some(pairs) = &mut totals.pairs {
            pairs.record(&plan, |fault| field(&format!("struck.{fault}=")) > 0);
        }
        if !line.ends_with(" passed") {
            totals.failed += 1;
            println!("{line}\n  replay: {}", command_line(&arguments));
        }
    }

    /// The arguments that run one seed.
    fn arguments(&self, seed: u64, story: Option<Story>) -> Vec<String> {
        let mut arguments = vec!["run".to_owned(), seed.to_string()];
        if let Some(story) = story.and_then(|story| story.to_possible_value()) {
            arguments.extend(["--standby", story.get_name()].map(str::to_owned));
        }
        if let Some(defect) = self.defect.and_then(|defect| defect.to_possible_value()) {
            arguments.extend(["--defect", defect.get_name()].map(str::to_owned));
        }
        arguments.extend(self.planned.then(|| "--planned".to_owned()));
        arguments.extend(self.ignore.iter().map(|text| format!("--ignore={text}")));
        arguments
    }
}

/// Returns the run's one line of output.
fn run_seed(arguments: &[String]) -> io::Result<String> {
    // The link stays valid if the file is rebuilt during a sweep.
    let output = Command::new("/proc/self/exe").args(arguments).output()?;
    match String::from_utf8_lossy(&output.stdout).lines().last() {
        Some(line) => Ok(line.to_owned()),
        None => Err(io::Error::other(format!("the run ended with {}", output.status))),
    }
}

/// What to type into a shell to run this program with `arguments`.
fn command_line(arguments: &[String]) -> String {
    let is_plain = |word: &str| word.chars().all(|c| c.is_ascii_alphanumeric() || "-_=./".contains(c));
    let quote = |word: String| if is_plain(&word) { word } else { format!("'{}'", word.replace('\'', r"'\''")) };

    let words = std::env::args().take(1).chain(arguments.iter().cloned());
    words.map(quote).collect::<Vec<_>>().join(" ")
}

fn processor_time_of_runs() -> Duration {
    ProcStat::read(Path::new("/proc/self")).unwrap_or_default().children_time
}
