//! `warren backup` and `warren messages`. Standard output is for messages, and everything else goes to standard error.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, IsTerminal, Seek, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};

use crate::error::at;
use crate::{
    Address, Archive, CreateOptions, Error, ImportOptions, Link, Progress, QueueName, RestoreOptions, Result,
    SalvageOptions, SelectionOptions, Status, list,
};

const BUFFER_BYTES: usize = 256 << 10;
/// Interval between checks for a signal and for notices.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);

/// The node to work through.
#[derive(Debug, Args)]
#[command(next_help_heading = "Node")]
pub struct NodeOptions {
    /// Any node of the cluster
    #[arg(long, short, global = true)]
    pub node: Option<String>,
    /// The data directory that has the node's admin socket
    #[arg(long, global = true, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The node's peer port, to reach it from another machine
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub address: Option<String>,
    /// A file with the cluster's secret, for --address
    #[arg(long, global = true, value_name = "FILE")]
    pub cookie_file: Option<PathBuf>,
}

/// A command with the options that all have.
#[derive(Debug, Args)]
pub struct Invocation<C: Subcommand> {
    #[command(subcommand)]
    command: C,
    /// Prints only warnings and errors
    #[arg(long, short, global = true)]
    quiet: bool,
    /// The node.
    #[command(flatten)]
    pub node: NodeOptions,
}

/// The subcommands of `warren backup`.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "flattened options have their own")]
pub enum Backup {
    /// Copies a running cluster's definitions and messages, and consumes nothing
    Create {
        /// A new or empty directory, or s3://BUCKET/PREFIX
        dir: PathBuf,
        #[command(flatten)]
        options: CreateOptions,
    },
    /// Lists the backups in a directory or a bucket, without a node
    List {
        /// The directory or s3://BUCKET/PREFIX that has the backups
        dir: PathBuf,
        /// Prints JSON instead of a table
        #[arg(long)]
        json: bool,
    },
    /// Fills a cluster from a backup; repeat it to go on after an interruption
    Restore {
        /// The backup: a directory, or s3://BUCKET/PREFIX
        dir: PathBuf,
        #[command(flatten)]
        options: RestoreOptions,
    },
    /// Checks every checksum of a backup, without a node
    Verify {
        /// The backup: a directory, or s3://BUCKET/PREFIX
        dir: PathBuf,
    },
}

/// The subcommands of `warren messages`.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "flattened options have their own")]
pub enum Messages {
    /// Writes a queue's messages as JSON Lines, and consumes nothing
    Export {
        #[command(flatten)]
        queue: QueueOptions,
        /// A new file, or - for standard output
        #[arg(default_value = "-")]
        file: PathBuf,
        #[command(flatten)]
        options: SelectionOptions,
    },
    /// Puts the messages of a JSON Lines file at the end of a queue
    Import {
        #[command(flatten)]
        queue: QueueOptions,
        /// The file, or - for standard input
        #[arg(default_value = "-")]
        file: PathBuf,
        #[command(flatten)]
        options: ImportOptions,
    },
    /// Writes the messages in a node's files as JSON Lines, without a node
    Salvage {
        /// A stopped node's data directory, a quarantine file or directory, or a backup
        path: PathBuf,
        /// A new file, or - for standard output
        #[arg(default_value = "-")]
        file: PathBuf,
        #[command(flatten)]
        options: SalvageOptions,
    },
}

/// Names a queue.
#[derive(Debug, Args)]
pub struct QueueOptions {
    /// The queue or stream
    queue: String,
    /// Its virtual host
    #[arg(long, short = 'p', default_value = "/")]
    vhost: String,
}

impl QueueOptions {
    fn name(&self) -> QueueName {
        QueueName { vhost: self.vhost.clone(), name: self.queue.clone() }
    }
}

/// A set of subcommands.
pub trait Command: Subcommand {
    /// Runs the subcommand, and returns the verb for its summary line, such as "Imported", if it has one.
    fn run(&self, link: &dyn Link, progress: &Progress) -> Result<Option<&'static str>>;
}

impl Command for Backup {
    fn run(&self, link: &dyn Link, progress: &Progress) -> Result<Option<&'static str>> {
        let open = |dir: &Path| Address::parse(dir)?.open(|| Ok(link.s3_settings()?));
        match self {
            Backup::Create { dir, options } => {
                crate::create(link, &*open(dir)?, options, progress).map(|()| Some("Copied"))
            }
            Backup::Restore { dir, options } => {
                crate::restore(link, &open(dir)?, options, progress).map(|()| Some("Restored"))
            }
            Backup::Verify { dir } => Archive::open(open(dir)?)?.verify(progress).map(|()| Some("Verified")),
            Backup::List { dir, json } => {
                let rows = list::list(&*open(dir)?, progress)?;
                let out = &mut io::stdout().lock();
                let written =
                    if *json { writeln!(out, "{}", serde_json::json!(rows)) } else { list::write_table(&rows, out) };
                written.map(|()| None).map_err(Error::Output)
            }
        }
    }
}

impl Command for Messages {
    fn run(&self, link: &dyn Link, progress: &Progress) -> Result<Option<&'static str>> {
        let verb = match self {
            Messages::Export { queue, file, options } => {
                let selection = options.selection()?;
                write_to(link, file, progress, &|out| crate::export(link, &queue.name(), &selection, out, progress))
                    .map(|()| "Exported")
            }
            Messages::Salvage { path, file, options } => {
                write_to(link, file, progress, &|out| crate::salvage(path, options, out, progress)).map(|()| "Salvaged")
            }
            Messages::Import { queue, file, options } if file == Path::new("-") => {
                crate::import(link, &queue.name(), &mut io::stdin().lock(), options, progress).map(|()| "Imported")
            }
            Messages::Import { queue, file, options } => {
                let mut input = BufReader::with_capacity(BUFFER_BYTES, File::open(file).map_err(at(file))?);
                // Check the lines in advance only for a regular file, since a pipe can be read only once.
                if file.is_file() {
                    crate::check_lines(&mut input, progress)?;
                    input.rewind().map_err(at(file))?;
                }
                crate::import(link, &queue.name(), &mut input, options, progress).map(|()| "Imported")
            }
        };
        verb.map(Some)
    }
}

fn write_to(
    link: &dyn Link,
    path: &Path,
    progress: &Progress,
    write: &dyn Fn(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    if path == Path::new("-") {
        if link.is_stdout_closed() {
            return Err(Error::Output(io::Error::other("standard output is closed")));
        }
        // Write through a `File`, because `Stdout` reports success for a descriptor that is not open for writing.
        let stdout = File::from(io::stdout().as_fd().try_clone_to_owned().map_err(Error::Output)?);
        return write(&mut BufWriter::with_capacity(BUFFER_BYTES, stdout));
    }
    write_whole(path, write).inspect_err(|_| {
        progress.account(|balance| balance.discard_arrived());
    })
}

/// Writes to a temporary file and renames it to `path` at the end, because a truncated export would look complete.
fn write_whole(path: &Path, write: &dyn Fn(&mut dyn Write) -> Result<()>) -> Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(at(path)(io::Error::new(io::ErrorKind::AlreadyExists, "File exists")));
    }

    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let partial =
        tempfile::Builder::new().prefix("warren-").suffix(".partial").tempfile_in(directory).map_err(at(path))?;
    write(&mut BufWriter::with_capacity(BUFFER_BYTES, partial.as_file()))?;
    partial.as_file().sync_all().map_err(at(path))?;
    partial.persist_noclobber(path).map_err(|failed| at(path)(failed.error))?;
    warren_files::sync_dir(directory).map_err(at(directory))
}

impl<C: Command> Invocation<C> {
    /// Runs the command and prints its progress. Returns the number of its warnings.
    pub fn run(&self, link: &dyn Link) -> Result<usize> {
        let progress = &Progress::default();
        let quiet = self.quiet;
        let started = Instant::now();
        let outcome = std::thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || watch(link, progress, quiet, &ended));
            self.command.run(link, progress)
        });
        let status = progress.status();
        let warnings = warnings(&status);
        warnings.iter().for_each(|warning| tell(&format!("Warning: {warning}")));
        if !quiet && (status.balance.found() > 0 || matches!(outcome, Ok(Some(_))) && status.phase != "verifying") {
            tell(&format!("Balance: {}", status.balance));
        }
        let verb = match outcome {
            // Count a broken pipe as a warning, and print no error. The reader may be `head`, but it may also have
            // crashed, so this is not a success.
            Err(Error::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(warnings.len() + 1),
            outcome => outcome?,
        };
        if !quiet && let Some(verb) = verb {
            tell(&format!("{verb} {} in {:.1} s", counts(&status), started.elapsed().as_secs_f64()));
            if let count @ 1.. = status.queues_restored_before {
                tell(&format!("Queues that had this backup already: {count}"));
            }
        }
        Ok(warnings.len())
    }
}

/// Prints a tool's notices and progress until it ends, and cancels it at a signal.
fn watch(link: &dyn Link, progress: &Progress, quiet: bool, ended: &mpsc::Receiver<()>) {
    let interval = Duration::from_secs(if io::stderr().is_terminal() { 1 } else { 5 });
    let mut reported = Instant::now();
    let mut is_stopping = false;
    loop {
        let has_ended = ended.recv_timeout(WATCH_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let mut notices = Vec::new();
        progress.update(|status| notices.append(&mut status.notices));
        notices.iter().for_each(|notice| tell(&format!("Warning: {notice}")));
        if has_ended {
            return;
        }

        if link.is_interrupted() && !std::mem::replace(&mut is_stopping, true) {
            progress.cancel();
            // Print the counts now, because a tool that is blocked on its pipe may never reach its summary.
            tell(&format!("Stopping after the current page; {}", interim(&progress.status())));
        }
        if !quiet && reported.elapsed() >= interval {
            reported = Instant::now();
            tell(&interim(&progress.status()));
        }
    }
}

fn warnings(status: &Status) -> Vec<String> {
    let counted = [
        (status.more_warnings as u64, "more warnings are not shown"),
        (
            status.revived,
            "dead letters had not reached their targets, and are ready again in the queues that they died in",
        ),
        (
            status.expired,
            "messages were past their time to live and expire at once; --restart-ttl keeps such messages, unless their queue's message-ttl is 0",
        ),
    ];
    let counted = counted.into_iter().filter(|(count, _)| *count > 0).map(|(count, text)| format!("{count} {text}"));
    status.warnings.iter().cloned().chain(counted).collect()
}

fn interim(status: &Status) -> String {
    let phase = if status.phase.is_empty() { "starting" } else { status.phase };
    format!("{phase}: {}{}", counts(status), if status.blocked { "; waiting for a resource alarm to end" } else { "" })
}

fn counts(Status { queues, queues_done, messages, bytes, .. }: &Status) -> String {
    let queues = if *queues > 0 { format!("{queues_done} of {queues} queues, ") } else { String::new() };
    format!("{queues}{messages} messages ({:.1} MB)", *bytes as f64 / 1e6)
}

fn tell(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}
