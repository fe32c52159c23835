//! A run against a cluster that someone else operates, as an ordinary AMQP 0-9-1 client.
//!
//! The workloads, the history and the report are those of any [run](mod@crate::run). The harness does not see the nodes
//! or what happens to them, so it applies only the checks that hold under every fault.

mod arguments;
mod checks;
mod fault_file;
mod faults;
mod interrupts;
mod live;
mod remote;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::analysis::TestInfo;
use crate::context::Context;
use crate::history::Recorder;
use crate::report;
use crate::run::{self, Failure, Made, directory, phase, progress, stalls};
use crate::workload::Workload;
use fault_file::Fault;
use interrupts::Interrupts;

pub use arguments::Arguments;
pub use checks::Attachment;
pub(crate) use checks::analyse;
pub(crate) use remote::Remote;

/// How long new queues may take until they can be used through every URI.
const PROBE_LIMIT: Duration = Duration::from_secs(15);
/// Pause after an attempt that failed.
const RETRY: Duration = Duration::from_millis(500);

/// Loads the cluster, removes the run's queues, and judges what the clients saw. It takes over the process's signals.
pub async fn run(arguments: &Arguments, seed: u64) -> Result<Made, Failure> {
    let remote = Remote::new(&arguments.uri, seed).map_err(|error| Failure::Arguments(format!("--uri: {error}")))?;
    let remote = Arc::new(remote);
    let faults = arguments.read_faults()?;
    let options = arguments.options(&faults, seed)?;
    let workloads = run::workloads(&options)?;
    remote.check_logins().await?;

    let attachment = arguments.attachment(&remote);
    progress::print(&format!("Testing {} with the queues {}*", attachment.uris.join(", "), remote.prefix));
    progress::print(&format!("The load lasts {} s. Ctrl-C ends it early, with a verdict.", options.time_limit));
    let directory = directory::create(&options.store, "attach", seed)
        .map_err(|error| Failure::Harness(format!("--store {}: {error}", options.store.display())))?;
    TestInfo { attached: Some(attachment), ..TestInfo::new(&options, Value::Null, Value::Null) }.write(&directory)?;
    let recorder = Recorder::create(&directory.join("history.jsonl"))?;
    let context = Context::attached(options, remote.clone(), recorder, directory.clone());

    // From here on the cluster holds queues of the run, so neither a signal nor an error may end it at once.
    let interrupts = Interrupts::listen()?;
    let ended = match interrupts.first.run_until_cancelled(set_up(&context, &remote, &workloads)).await {
        Some(Ok(())) => load(&context, &workloads, arguments, &faults, &interrupts).await,
        Some(Err(failure)) => Err(failure),
        None => Err(Failure::Harness("interrupted before the load began".to_owned())),
    };
    let left = remote.delete_queues().await;
    if !left.is_empty() {
        progress::say(&context, &format!("WARNING: failed to delete these queues: {}", left.join(" ")));
    }
    context.recorder.flush()?;
    ended?;

    // The report reads the history from its file, and a long one should not be in memory twice.
    drop(context);
    let results = report::write(&directory)?;
    Ok(Made { directory, results })
}

/// Declares the queues through the first URI, and requires that every URI leads to them.
async fn set_up(context: &Arc<Context>, remote: &Remote, workloads: &[Arc<dyn Workload>]) -> Result<(), Failure> {
    phase(context, "setup");
    for workload in workloads {
        workload.set_up(context).await?;

        let deadline = Instant::now() + PROBE_LIMIT;
        for (endpoint, uri) in remote.uris.iter().enumerate() {
            while workload.probe(context, endpoint).await.is_err() {
                if Instant::now() > deadline {
                    return Err(Failure::Harness(format!(
                        "no publish through {uri} is confirmed: all URIs must lead to one cluster that has no alarm, \
                         and the user must be allowed to write to amq.default"
                    )));
                }
                sleep(RETRY).await;
            }
        }
    }
    Ok(())
}

/// Runs the clients beside the faults, and drains the queues.
async fn load(
    context: &Arc<Context>,
    workloads: &[Arc<dyn Workload>],
    arguments: &Arguments,
    faults: &[Fault],
    interrupts: &Interrupts,
) -> Result<(), Failure> {
    // The checkers know the clients' start under this name, though the operator may act at any time.
    context.note("phase", json!({"phase": "quiet"}));
    progress::say(context, "the clients are running");
    let clients = run::start_clients(context, workloads)?;
    let shown = live::show(context.clone());
    let watched = stalls::watch(context.clone());

    faults::Driver { context, arguments, interrupts }.run(faults).await;
    shown.abort();
    run::stop_clients(context, clients).await;
    watched.abort();

    context.note("phase", json!({"phase": "heal"}));
    progress::say(context, "draining the queues");
    let drains = try_join_all(workloads.iter().map(|workload| workload.finish(context)));
    interrupts.second.run_until_cancelled(drains).await.transpose()?;
    Ok(())
}
