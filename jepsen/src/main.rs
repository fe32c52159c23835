//! `warren-jepsen`: breaks clusters of real nodes on purpose, and judges what their clients saw.

mod compare;
mod defaults;
mod test_all;

use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use warren_jepsen::analysis::{Results, TestInfo};
use warren_jepsen::check::outcome::Validity;
use warren_jepsen::host::{doctor, runs, userns};
use warren_jepsen::options::{NetKind, Options};
use warren_jepsen::run::{self, Failure};
use warren_jepsen::sets::{self, Part, Set};
use warren_jepsen::{attach, nemesis, report, self_test, workload};

/// As expected.
const EXPECTED: u8 = 0;
/// Not as expected.
const UNEXPECTED: u8 = 1;
/// Too little was seen.
const UNKNOWN: u8 = 2;
/// The host lacks what the run needs.
const LACKING: u8 = 77;
/// What was asked for makes no sense.
const ARGUMENTS: u8 = 254;
/// The harness failed.
const HARNESS: u8 = 255;

/// Breaks clusters of real nodes on purpose, and judges what their clients saw
#[derive(Parser)]
#[command(name = "warren-jepsen", version)]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Makes a run and judges it
    ///
    /// Without --workload and --nemesis this is the standard test: the workloads queue, dead-letter and meta-set under
    /// crashes, pauses and partitions, with --time-limit 120 --calm 20 --rate 10 --fault-duration 10 --fault-spacing 8
    /// as defaults. With more than three nodes it adds queue-three.
    Run {
        #[command(flatten)]
        options: Box<Options>,
        /// So many runs, with seeds that follow the first
        #[arg(long, default_value_t = 1)]
        test_count: u64,
    },
    /// Loads a running cluster as an ordinary client, and judges what it saw
    ///
    /// It uses only its own queues, and breaks nothing without --faults. Upgrade the cluster or pull a cable meanwhile.
    /// Ctrl-C ends the load early, with a verdict.
    Attach(Box<attach::Arguments>),
    /// Puts Warren and RabbitMQ through the same faults, and prints a table
    Compare(compare::Comparison),
    /// Makes a set of runs
    TestAll {
        /// Which
        #[arg(long, value_enum)]
        set: Set,
        /// The node's program, built with the feature `tested`
        #[arg(long, default_value = "target/release/warren-tested")]
        bin: PathBuf,
        /// Where results go
        #[arg(long, default_value = "store")]
        store: PathBuf,
        /// Everything random follows from it
        #[arg(long)]
        seed: Option<u64>,
        /// Only the Kth of N shares of the set
        #[arg(long, value_name = "K/N", default_value = "1/1")]
        part: Part,
        /// Shortens longer runs to so many seconds, 30 at least
        #[arg(long, value_parser = clap::value_parser!(u64).range(30..))]
        time_limit: Option<u64>,
        /// Prints the runs and makes none
        #[arg(long)]
        list: bool,
        /// Runs to make at the same time; with more than one, each prints its output when it ends
        #[arg(long, default_value = "1")]
        jobs: NonZeroUsize,
    },
    /// One run of `test-all`
    #[command(hide = true)]
    Job {
        #[command(flatten)]
        options: Box<Options>,
        /// Seed of the second attempt, if the first is inconclusive
        #[arg(long)]
        retry_seed: u64,
    },
    /// Judges a stored run again
    Check {
        /// Its folder
        #[arg(id = "folder", value_name = "FOLDER")]
        directory: PathBuf,
        /// Only this checker's part of the answer
        #[arg(long)]
        checker: Option<String>,
    },
    /// Makes a stored run again: same seed, schedule and options
    Replay {
        /// Its folder
        #[arg(id = "folder", value_name = "FOLDER")]
        directory: PathBuf,
        /// Another program
        #[arg(long)]
        bin: Option<PathBuf>,
    },
    /// Lists workloads and faults
    List,
    /// Says what this host can do
    Doctor,
    /// Removes what killed runs left behind
    Clean,
    /// Judges changed histories, each of which must be found out
    SelfTest,
}

fn main() -> ExitCode {
    let program = match parse_arguments() {
        Ok(program) => program,
        Err(error) => {
            let asked_for = !error.use_stderr();
            let _ = error.print();
            return ExitCode::from(if asked_for { EXPECTED } else { ARGUMENTS });
        }
    };
    if network(&program.command).is_some_and(userns::is_needed) {
        let error = userns::start_again();
        return fail(LACKING, &format!("no networks without root: {error}"));
    }
    if userns::is_within()
        && let Err(error) = userns::settle()
    {
        return fail(LACKING, &format!("no networks without root: {error}"));
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(HARNESS, &error.to_string()),
    };
    // An attached run handles interrupts itself, and leaves nothing on this host to clean.
    if matches!(program.command, Command::Attach(_)) {
        return ExitCode::from(runtime.block_on(carry_out(program.command)));
    }
    let code = runtime.block_on(async {
        tokio::select! {
            code = carry_out(program.command) => code,
            _ = tokio::signal::ctrl_c() => {
                eprintln!("interrupted");
                HARNESS
            }
        }
    });
    drop(runtime);
    // What an interrupted run made is removed with its lock free.
    if code == HARNESS
        && let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build()
    {
        let _ = runtime.block_on(runs::clean());
    }
    ExitCode::from(code)
}

fn parse_arguments() -> Result<Program, clap::Error> {
    let matches = Program::command().try_get_matches()?;
    let mut program = Program::from_arg_matches(&matches)?;
    if let (Command::Run { options, .. }, Some(arguments)) = (&mut program.command, matches.subcommand_matches("run")) {
        defaults::apply(options, arguments);
    }
    Ok(program)
}

/// The network that a command makes runs with, if it makes any.
fn network(command: &Command) -> Option<NetKind> {
    match command {
        Command::Run { options, .. } | Command::Job { options, .. } => Some(options.net),
        Command::Replay { directory, .. } => run::options_of(directory).ok().map(|options| options.net),
        Command::Compare(_) => Some(NetKind::Auto),
        _ => None,
    }
}

fn fail(code: u8, what: &str) -> ExitCode {
    eprintln!("warren-jepsen: {what}");
    ExitCode::from(code)
}

async fn carry_out(command: Command) -> u8 {
    match command {
        Command::Run { options, test_count } => repeat(*options, test_count).await,
        Command::Attach(arguments) => run_attached(&arguments).await,
        Command::Compare(comparison) => comparison.run().await,
        Command::TestAll { set, bin, store, seed, part, time_limit, list, jobs } => {
            let mut runs = part.of(sets::runs(set, &bin, &store, seed.unwrap_or_else(rand_seed)));
            if let Some(seconds) = time_limit {
                runs.iter_mut().for_each(|run| sets::shorten(run, seconds));
            }
            if list {
                runs.iter().for_each(|run| println!("{}", run.command_line()));
                return EXPECTED;
            }
            test_all::run(&runs, jobs).await
        }
        Command::Job { options, retry_seed } => test_all::job(*options, retry_seed).await,
        Command::Check { directory, checker } => check_again(&directory, checker.as_deref()),
        Command::Replay { directory, bin } => replay(directory, bin).await,
        Command::List => {
            list();
            EXPECTED
        }
        Command::Doctor => doctor().await,
        Command::Clean => clean().await,
        Command::SelfTest => try_checkers(),
    }
}

async fn run_attached(arguments: &attach::Arguments) -> u8 {
    let run::Made { directory, results } = match attach::run(arguments, rand_seed()).await {
        Ok(made) => made,
        Err(failure) => {
            eprintln!("warren-jepsen: {failure}");
            return status_of(&failure);
        }
    };

    // Ctrl-C also ends a `tee` that reads this, which must not change the status.
    let report = directory.join("index.html");
    let verdict = results.in_plain_words();
    let _ = writeln!(io::stdout(), "{results}\n\n{}\n\n{verdict} The report:\n{}", results.overview, report.display());
    match results.valid {
        Validity::Valid => EXPECTED,
        Validity::Unknown => UNKNOWN,
        Validity::Invalid => UNEXPECTED,
    }
}

async fn repeat(options: Options, count: u64) -> u8 {
    let first = options.seed.unwrap_or_else(rand_seed);
    let mut worst = EXPECTED;
    for number in 0..count.max(1) {
        let seed = first.wrapping_add(number);
        worst = worse(worst, once(Options { seed: Some(seed), ..options.clone() }).await.code);
    }
    worst
}

/// How a run ended.
struct Ended {
    code: u8,
    /// What was not as expected, in a few words.
    why: String,
    /// Whether it shows nothing: too little was seen, or a defect that was to be found did no harm.
    is_open: bool,
}

/// A run, its verdict printed with the command that makes it again.
async fn once(options: Options) -> Ended {
    println!("seed {}", options.seed.unwrap_or_default());
    let again = options.command_line();
    let (code, why) = match run::run(options.clone()).await {
        Ok(made) => {
            println!("{}", made.results);
            // For a negative control, "FAILED" would say the opposite of its exit status.
            if options.expect.verdict == Validity::Valid {
                println!("\n{}\n\n{} The report:", made.results.overview, made.results.in_plain_words());
            }
            println!("{}", made.directory.join("index.html").display());

            let code = code_of(&options, &made.results);
            let mut why = made.results.summary();
            if code != EXPECTED {
                why.push_str(&format!(", expected was {}", options.expect));
                println!("{why}\nagain: {again}");
            }
            let harmless = options.expect.verdict == Validity::Invalid && made.results.valid == Validity::Valid;
            return Ended { code, why, is_open: code == UNKNOWN || harmless };
        }
        Err(Failure::Harness(what)) => (HARNESS, format!("{what}\nagain: {again}")),
        Err(failure) => (status_of(&failure), failure.to_string()),
    };
    eprintln!("warren-jepsen: {why}");
    Ended { code, why, is_open: false }
}

fn status_of(failure: &Failure) -> u8 {
    match failure {
        Failure::Arguments(_) => ARGUMENTS,
        Failure::Lacking(_) => LACKING,
        Failure::Harness(_) => HARNESS,
    }
}

fn code_of(options: &Options, results: &Results) -> u8 {
    if results.is_as_expected(&options.expect) {
        EXPECTED
    } else if results.valid == Validity::Unknown {
        UNKNOWN
    } else {
        UNEXPECTED
    }
}

/// The worse of two exit codes.
fn worse(a: u8, b: u8) -> u8 {
    const ORDER: [u8; 6] = [EXPECTED, LACKING, UNKNOWN, UNEXPECTED, ARGUMENTS, HARNESS];
    let rank = |code: u8| ORDER.iter().position(|known| *known == code).unwrap_or(ORDER.len());
    if rank(b) > rank(a) { b } else { a }
}

fn check_again(directory: &std::path::Path, checker: Option<&str>) -> u8 {
    let (results, options) = match (report::write(directory), run::options_of(directory)) {
        (Ok(results), Ok(options)) => (results, options),
        (Err(error), _) | (_, Err(error)) => {
            eprintln!("warren-jepsen: {}: {error}", directory.display());
            return HARNESS;
        }
    };
    match checker {
        // The validity stays the last line, which scripts read.
        None if options.expect.verdict == Validity::Valid => {
            println!("{}\n\n{}\n\n{results}", results.overview, results.in_plain_words());
        }
        None => println!("{}\n\n{results}", results.overview),
        Some(name) if results.verdict_of(name).is_some() => println!("{}", results.only(name)),
        Some(name) => {
            let known: Vec<_> = results.checkers.keys().cloned().collect();
            eprintln!("warren-jepsen: no checker {name}; there are {}", known.join(", "));
            return ARGUMENTS;
        }
    }
    code_of(&options, &results)
}

async fn replay(directory: PathBuf, bin: Option<PathBuf>) -> u8 {
    match TestInfo::read(&directory) {
        Ok(TestInfo { attached: Some(_), .. }) => {
            eprintln!("warren-jepsen: an attached run stores neither credentials nor commands: run `attach` again");
            ARGUMENTS
        }
        Ok(TestInfo { mut options, .. }) => {
            options.bin = bin.unwrap_or(options.bin);
            once(options).await.code
        }
        Err(error) => {
            eprintln!("warren-jepsen: {}: {error}", directory.display());
            ARGUMENTS
        }
    }
}

fn list() {
    println!("Workloads:");
    workload::names().for_each(|(name, what)| println!("  {name:<28} {what}"));
    println!("Faults:");
    nemesis::names().iter().for_each(|(name, what)| println!("  {name:<28} {what}"));
}

async fn doctor() -> u8 {
    match doctor::examine().await {
        Ok(rows) => {
            doctor::print(&rows);
            EXPECTED
        }
        Err(error) => {
            eprintln!("warren-jepsen: {error}");
            HARNESS
        }
    }
}

async fn clean() -> u8 {
    match runs::clean().await {
        Ok(cleaned) if cleaned.is_empty() => println!("Nothing is left of killed runs."),
        Ok(cleaned) => println!("Removed what was left of runs {cleaned:?}."),
        Err(error) => {
            eprintln!("warren-jepsen: {error}");
            return HARNESS;
        }
    }
    EXPECTED
}

fn try_checkers() -> u8 {
    let report = self_test::run();
    println!("{report}");
    if report.is_good() { EXPECTED } else { UNEXPECTED }
}

fn rand_seed() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    now.as_micros() as u64 % 1_000_000_000
}
