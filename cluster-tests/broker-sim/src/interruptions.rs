//! When shovels have reconnected and moves were interrupted. Clients cannot see that, so it is read
//! from the nodes' log events, whatever `--log` selects for the trace.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use crate::node::HOSTS;
use crate::system::now;
use crate::trace::SOURCE;

thread_local! {
    /// By shovel, when and on which host it connected or disconnected.
    static SHOVELS: RefCell<BTreeMap<String, Vec<(u64, &'static str)>>> = RefCell::default();
    /// By id, the queue and the start of each job that has not ended with all its copies confirmed.
    static JOBS: RefCell<BTreeMap<String, (String, u64)>> = RefCell::default();
}

/// Whether this shovel lost or renewed its connections in the time `from..=to`.
pub fn shovel_reconnected(name: &str, from: u64, to: u64) -> bool {
    SHOVELS
        .with_borrow(|shovels| shovels.get(name).into_iter().flatten().skip(1).any(|(at, _)| (from..=to).contains(at)))
}

/// The nodes that have run this shovel by the time `by`.
pub fn shovel_nodes(name: &str, by: u64) -> Vec<usize> {
    SHOVELS.with_borrow(|shovels| {
        let events = shovels.get(name).into_iter().flatten().filter(|(at, _)| *at <= by);
        events.filter_map(|(_, host)| HOSTS.iter().position(|known| known == host)).collect()
    })
}

/// Whether a job that began on this queue in the time `from..=to` was interrupted. An earlier one takes no later
/// message.
pub fn job_was_interrupted(queue: &str, from: u64, to: u64) -> bool {
    JOBS.with_borrow(|jobs| jobs.values().any(|(source, began)| source == queue && (from..=to).contains(began)))
}

/// Records the events of shovels and jobs.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    let targets = Targets::new().with_targets([("warren_shovel", Level::DEBUG), ("warren_queue_jobs", Level::INFO)]);
    Layer::<S>::with_filter(Recorder, targets)
}

struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = BTreeMap::<&str, String>::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            fields.insert(field.name(), format!("{value:?}"));
        });
        let text = |field: &str| fields.get(field).cloned().unwrap_or_default();
        let quoted = |field: &str| text(field).split('"').nth(1).unwrap_or_default().to_owned();

        match text("message").as_str() {
            "forwarding started" | "forwarding failed" | "forwarding stopped" => SHOVELS.with_borrow_mut(|shovels| {
                shovels.entry(quoted("worker")).or_default().push((now(), SOURCE.get()));
            }),
            "queue job started" => JOBS.with_borrow_mut(|jobs| _ = jobs.insert(text("id"), (quoted("queue"), now()))),
            // A job also skips a batch whose confirms it has given up on.
            "queue job ended" if text("skipped") == "0" => JOBS.with_borrow_mut(|jobs| _ = jobs.remove(&text("id"))),
            _ => {}
        }
    }
}
