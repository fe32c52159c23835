//! A run without faults, which lasts as long as its command, or as its standard input.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};

use rustix::fs::{FileType, fstat};
use tokio::signal::unix::{SignalKind, signal};

use super::Error;
use super::cluster::Cluster;
use super::job::Job;
use super::signals::{Signals, exit_status};
use crate::local_cluster::{self, Node};
use crate::process::status;

/// Runs the command with this process's input, output and terminal. Returns its exit status.
pub async fn run(cluster: &mut Cluster, words: &[OsString], signals: &mut Signals) -> Result<u8, Error> {
    // Only the foreground's group may read the terminal. Anywhere else, a group of its own keeps a signal to this
    // process's group from reaching the command both directly and through this process.
    let job = Job::start(cluster, words, |command| {
        if !status::is_in_foreground() {
            command.process_group(0);
        }
    })?;

    let mut reported = BTreeSet::new();
    let ended = job.wait(cluster, signals, |cluster| report_failures(cluster, &mut reported)).await?;
    let code = ended.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.unwrap_or_else(|| exit_status(ended.signal().unwrap_or_default())))
}

/// Prints the addresses for a test fixture, which ends the run by closing the pipe or by ending itself.
pub async fn serve_until_input_closes(cluster: &mut Cluster, signals: &mut Signals) -> Result<u8, Error> {
    let mut exits = signal(SignalKind::child())?;
    say!("{}", serde_json::json!(cluster.variables));

    // A read cannot be cancelled, so it gets a thread that nobody waits for.
    let (close, mut closed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = close.send(());
    });

    let mut reported = BTreeSet::new();
    loop {
        report_failures(cluster, &mut reported);
        if !cluster.nodes.iter_mut().any(Node::is_running) {
            return Err(Error::Nodes(local_cluster::Error::AllExited));
        }
        tokio::select! {
            _ = exits.recv() => {}
            _ = &mut closed => return Ok(0),
            received = signals.arrival() => {
                signals.take();
                // Ctrl-C is meant for the script at the other end of the pipe, whose teardown may need the broker.
                if !(received.is_from_terminal && has_piped_input()) {
                    return Ok(exit_status(received.signal.as_raw()));
                }
            }
        }
    }
}

/// Node.js gives its children sockets where others give them pipes.
fn has_piped_input() -> bool {
    let kind = fstat(io::stdin()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::Socket))
}

/// Shows the log of each node that has newly failed. The run goes on, since a test may kill a node on purpose.
fn report_failures(cluster: &mut Cluster, reported: &mut BTreeSet<usize>) {
    for index in 0..cluster.nodes.len() {
        if !reported.contains(&index)
            && let Some(failure) = cluster.failure(index)
        {
            complain!("warren try: {failure}");
            reported.insert(index);
        }
    }
}
