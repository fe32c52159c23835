//! The plots of a run.

use std::collections::{BTreeMap, BTreeSet};

use super::Run;
use super::svg::{Mark, Plot, Scale, Series};
use crate::analysis::is_loss;
use crate::check::neighbours::ROUND_TRIP;
use crate::check::spans::text;
use crate::history::{Actor, Kind, Record};

const OK: &str = "#2b8a4b";
const INFO: &str = "#d99100";
const FAIL: &str = "#d1382c";
/// Colours of words, quantiles and what else has no meaning of its own.
const COLOURS: [&str; 8] = ["#2f6db5", "#2b8a4b", "#9a4fb0", "#d99100", "#1797a6", "#d1382c", "#6d6a75", "#8a6d3b"];

/// The name of the plot that the report opens with.
pub(super) const CONFIRMS: &str = "confirms";

/// A plot that is drawn.
pub(super) struct Drawn {
    pub name: &'static str,
    pub svg: String,
}

/// An operation with its duration.
struct Timed {
    kind: Kind,
    asked_s: f64,
    ended_s: f64,
}

impl Timed {
    fn ms(&self) -> f64 {
        ((self.ended_s - self.asked_s) * 1000.0).max(0.001)
    }
}

/// All plots.
pub(super) fn all(run: &Run<'_>) -> Vec<Drawn> {
    let timed = timed(run.history);
    let draw = |name, plot: Plot| Drawn { name, svg: plot.svg(run.faults) };
    vec![
        draw(CONFIRMS, confirms(run)),
        draw("rate", rate(run.history)),
        draw("latency-quantiles", quantiles(&timed)),
        draw("latency-raw", raw(&timed)),
        draw("unavailability", unavailability(run)),
        draw("lost", lost(run)),
    ]
}

fn seconds(record: &Record) -> f64 {
    record.time as f64 / 1e9
}

/// What tells one operation of a process from the others that are open: its message, where it has one.
fn key(record: &Record) -> (Actor, &str, &str) {
    let value = if record.f == "enqueue" { text(&record.value, "value") } else { "" };
    (record.process, &record.f, value)
}

fn timed(history: &[Record]) -> Vec<Timed> {
    let mut open = BTreeMap::new();
    let mut all = Vec::new();
    for record in history.iter().filter(|record| record.is_client()) {
        match record.kind {
            Kind::Invoke => drop(open.insert(key(record), seconds(record))),
            kind => {
                if let Some(asked_s) = open.remove(&key(record)) {
                    all.push(Timed { kind, asked_s, ended_s: seconds(record) });
                }
            }
        }
    }
    all
}

fn dots(name: &str, colour: &'static str, points: Vec<(f64, f64)>) -> Series {
    Series { name: name.to_owned(), colour, mark: Mark::Dots, points }
}

fn raw(timed: &[Timed]) -> Plot {
    let of = |kind| timed.iter().filter(|timed| timed.kind == kind).map(|timed| (timed.asked_s, timed.ms())).collect();
    Plot {
        title: "Latency of each operation",
        axis: "latency (ms)",
        scale: Scale::Log,
        rows: Vec::new(),
        series: vec![
            dots("ok", OK, of(Kind::Ok)),
            dots("unknown", INFO, of(Kind::Info)),
            dots("failed", FAIL, of(Kind::Fail)),
        ],
    }
}

fn quantiles(timed: &[Timed]) -> Plot {
    let mut buckets: BTreeMap<u64, Vec<f64>> = BTreeMap::new();
    for timed in timed.iter().filter(|timed| timed.kind == Kind::Ok) {
        buckets.entry(timed.asked_s as u64).or_default().push(timed.ms());
    }
    buckets.values_mut().for_each(|bucket| bucket.sort_by(f64::total_cmp));
    let series = [("0.5", 0.5), ("0.95", 0.95), ("0.99", 0.99), ("1 (longest)", 1.0)].into_iter().zip(COLOURS).map(
        |((name, quantile), colour)| {
            let at = |bucket: &Vec<f64>| bucket[((bucket.len() - 1) as f64 * quantile).round() as usize];
            let points = buckets.iter().map(|(second, bucket)| (*second as f64 + 0.5, at(bucket))).collect();
            Series { name: name.to_owned(), colour, mark: Mark::Line, points }
        },
    );
    Plot {
        title: "Latency quantiles of operations that succeeded, each second",
        axis: "latency (ms)",
        scale: Scale::Log,
        rows: Vec::new(),
        series: series.collect(),
    }
}

/// What publishers and bystanders got in each second while they worked.
fn confirms(run: &Run<'_>) -> Plot {
    let mut counts: BTreeMap<&str, BTreeMap<u64, f64>> = BTreeMap::new();
    for record in run.history.iter().filter(|record| record.kind == Kind::Ok) {
        if ["enqueue", "acknowledged", ROUND_TRIP].contains(&record.f.as_str()) {
            *counts.entry(&record.workload).or_default().entry(record.time / 1_000_000_000).or_default() += 1.0;
        }
    }

    // Whole seconds only: a part of one at either end would look like a drop.
    let seconds =
        run.faults.phase("quiet").unwrap_or(0) / 1_000_000_000 + 1..run.faults.clients_stop_ns() / 1_000_000_000;
    let series = counts.into_iter().zip(COLOURS.into_iter().cycle()).map(|((workload, counts), colour)| Series {
        name: workload.to_owned(),
        colour,
        mark: Mark::Line,
        points: seconds
            .clone()
            .map(|second| (second as f64 + 0.5, counts.get(&second).copied().unwrap_or(0.0)))
            .collect(),
    });
    Plot {
        title: "Confirms and faults",
        axis: "confirms a second",
        scale: Scale::Linear,
        rows: Vec::new(),
        series: series.collect(),
    }
}

fn rate(history: &[Record]) -> Plot {
    let mut rates: BTreeMap<(&str, &str), BTreeMap<u64, f64>> = BTreeMap::new();
    let ended = history.iter().filter(|record| record.is_client() && record.kind != Kind::Invoke);
    for record in ended {
        let kind = match record.kind {
            Kind::Ok | Kind::Invoke => "ok",
            Kind::Fail => "failed",
            Kind::Info => "unknown",
        };
        *rates.entry((&record.f, kind)).or_default().entry(record.time / 1_000_000_000).or_default() += 1.0;
    }
    let last = history.last().map_or(0, |record| record.time / 1_000_000_000);
    let series = rates.into_iter().zip(COLOURS.into_iter().cycle()).map(|(((f, kind), counts), colour)| Series {
        name: format!("{f} {kind}"),
        colour,
        mark: Mark::Line,
        points: (0..=last).map(|second| (second as f64 + 0.5, counts.get(&second).copied().unwrap_or(0.0))).collect(),
    });
    Plot {
        title: "Operations each second",
        axis: "operations a second",
        scale: Scale::Linear,
        rows: Vec::new(),
        series: series.collect(),
    }
}

/// Seconds in which operations of a word were asked for and none succeeded.
fn unavailability(run: &Run<'_>) -> Plot {
    let mut words: BTreeMap<&str, (BTreeSet<u64>, BTreeSet<u64>)> = BTreeMap::new();
    for record in run.history.iter().filter(|record| record.is_client()) {
        let (asked, ok) = words.entry(&record.f).or_default();
        match record.kind {
            Kind::Invoke => drop(asked.insert(record.time / 1_000_000_000)),
            Kind::Ok => drop(ok.insert(record.time / 1_000_000_000)),
            Kind::Fail | Kind::Info => {}
        }
    }
    let end = run.faults.phase("heal").unwrap_or(run.faults.last_ns) / 1_000_000_000;
    let mut longest = Vec::new();
    let asked = words.into_iter().filter(|(_, (asked, _))| !asked.is_empty());
    for ((f, (asked, ok)), colour) in asked.zip(COLOURS.into_iter().cycle()) {
        let first = asked.first().copied().unwrap_or(0);
        let mut waited = 0.0;
        let points = (first..end).map(|second| {
            waited = if ok.contains(&second) { 0.0 } else { waited + 1.0 };
            (second as f64, waited)
        });
        let points = points.filter(|(_, waited)| *waited > 0.0).collect();
        longest.push(Series { name: format!("no {f} succeeds"), colour, mark: Mark::Bars, points });
    }
    Plot {
        title: "Time without success",
        axis: "seconds since the last success",
        scale: Scale::Linear,
        rows: Vec::new(),
        series: longest,
    }
}

/// When messages were published, and what became of them.
fn lost(run: &Run<'_>) -> Plot {
    let wrong: BTreeSet<u64> = run
        .results
        .checkers
        .values()
        .flat_map(|outcome| &outcome.examples)
        .filter(|example| is_loss(example))
        .filter_map(|example| example.at)
        .collect();
    let delivered: BTreeSet<(&str, &str)> = run
        .history
        .iter()
        .filter(|record| record.f == "dequeue")
        .map(|record| (record.workload.as_str(), text(&record.value, "value")))
        .collect();
    let mut ends: BTreeMap<(&str, &str), Kind> = BTreeMap::new();
    let enqueues = || run.history.iter().filter(|record| record.f == "enqueue");
    for record in enqueues().filter(|record| record.kind != Kind::Invoke) {
        ends.insert((&record.workload, text(&record.value, "value")), record.kind);
    }
    let mut rows: [Vec<(f64, f64)>; 5] = Default::default();
    for record in enqueues().filter(|record| record.kind == Kind::Invoke) {
        let of = (record.workload.as_str(), text(&record.value, "value"));
        let row = match (ends.get(&of), delivered.contains(&of)) {
            _ if wrong.contains(&record.index) => 0,
            (Some(Kind::Fail), _) => 1,
            (Some(Kind::Ok), true) => 4,
            (Some(Kind::Ok), false) => 2,
            (_, true) => 3,
            (_, false) => 2,
        };
        rows[row].push((seconds(record), row as f64));
    }
    let names = ["lost", "refused", "not seen again", "unknown, delivered", "confirmed, delivered"];
    let colours = [FAIL, "#6d6a75", INFO, "#2f6db5", OK];
    let series = names
        .iter()
        .zip(colours)
        .zip(rows)
        .map(|((name, colour), points)| dots(&format!("{name}: {}", points.len()), colour, points));
    Plot {
        title: "What became of messages, by when they were published",
        axis: "",
        scale: Scale::Rows,
        rows: vec!["lost", "refused", "not seen", "recovered", "delivered"],
        series: series.collect(),
    }
}
