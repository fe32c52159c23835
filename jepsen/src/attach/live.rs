//! The line of confirms and waits that the operator watches.

use std::collections::HashMap;
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::check::spans::number;
use crate::context::Context;
use crate::history::{Kind, Record};
use crate::run::progress;

/// Interval between updates on a terminal, and between lines in a file.
const ON_TERMINAL: Duration = Duration::from_secs(1);
const IN_FILE: Duration = Duration::from_secs(5);

/// Shows the line until it is aborted.
pub(super) fn show(context: Arc<Context>) -> AbortHandle {
    let is_terminal = io::stdout().is_terminal();
    let mut seen = context.recorder.len();
    let showing = async move {
        let mut tally = Tally::default();
        loop {
            sleep(if is_terminal { ON_TERMINAL } else { IN_FILE }).await;
            seen = context.recorder.look(|history| {
                history[seen..].iter().for_each(|record| tally.observe(record));
                history.len()
            });

            let line = tally.line(context.recorder.now());
            if is_terminal {
                progress::update(&context, &line);
            } else {
                progress::say(&context, &line);
            }
        }
    };
    tokio::spawn(showing).abort_handle()
}

#[derive(Default)]
struct Tally {
    confirmed: u64,
    unconfirmed: u64,
    /// By workload and queue, the time of the first publish since the last confirm, in ns.
    waiting_since: HashMap<(String, Option<u64>), u64>,
    /// The longest of those waits that has ended.
    longest_ns: u64,
}

impl Tally {
    fn observe(&mut self, record: &Record) {
        if record.f != "enqueue" {
            return;
        }
        let queue = (record.workload.clone(), number(&record.value, "queue"));
        match record.kind {
            Kind::Invoke => {
                self.waiting_since.entry(queue).or_insert(record.time);
            }
            Kind::Ok => {
                let since = self.waiting_since.remove(&queue).unwrap_or(record.time);
                self.longest_ns = self.longest_ns.max(record.time - since);
                self.confirmed += 1;
            }
            Kind::Fail | Kind::Info => self.unconfirmed += 1,
        }
    }

    fn line(&self, now_ns: u64) -> String {
        let waiting_ns = self.waiting_since.values().min().map_or(0, |since| now_ns - since);
        format!(
            "{} confirmed, {} unconfirmed; waiting {:.1} s, longest {:.1} s",
            self.confirmed,
            self.unconfirmed,
            waiting_ns as f64 / 1e9,
            self.longest_ns.max(waiting_ns) as f64 / 1e9,
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::history::Actor;

    #[test]
    fn a_queue_that_confirms_nothing_shows_while_another_one_works() {
        let mut tally = Tally::default();
        for (second, kind, queue) in [(1, Kind::Invoke, 0), (2, Kind::Info, 0), (3, Kind::Invoke, 1), (4, Kind::Ok, 1)]
        {
            let record = Record::new(Actor::Process(1), kind, "enqueue", json!({"queue": queue}));
            tally.observe(&Record { time: second * 1_000_000_000, ..record });
        }
        assert_eq!(tally.line(8_000_000_000), "1 confirmed, 1 unconfirmed; waiting 7.0 s, longest 7.0 s");
    }
}
