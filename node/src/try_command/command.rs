//! A run without faults, which lasts as long as its command, or as its standard input.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt as _;

use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};

use super::Error;
use super::cluster::Cluster;
use super::signals::{Signals, exit_status};
use crate::local_cluster::{self, Node};
use crate::process::status;

/// Runs the command with this process's input, output and terminal. Returns its exit status.
pub async fn run(cluster: &mut Cluster, words: &[OsString], signals: &mut Signals) -> Result<u8, Error> {
    let mut exits = signal(SignalKind::child())?;
    let mut command = cluster.spawn_command(words, |_| {})?;
    let mut reported = BTreeSet::new();
    loop {
        let ended = command.try_wait()?;
        report_failures(cluster, &mut reported);
        if let Some(ended) = ended {
            cluster.janitor.set_command(None);
            let code = ended.code().and_then(|code| u8::try_from(code).ok());
            return Ok(code.unwrap_or_else(|| exit_status(ended.signal().unwrap_or_default())));
        }

        // The broker stays until the command has ended, since that may need the broker to tidy up.
        tokio::select! {
            _ = exits.recv() => {}
            signal = signals.next() => {
                // A terminal has sent its Ctrl-C to the command too, and many programs abort at a second one.
                if signal != Signal::INT || !status::is_in_foreground() {
                    let _ = kill_process(Pid::from_child(&command), signal);
                }
            }
        }
    }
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
            signal = signals.next() => return Ok(exit_status(signal.as_raw())),
        }
    }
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
