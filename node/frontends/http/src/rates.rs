//! Readings in RabbitMQ's form: `NAME` and `NAME_details`.

use std::cmp::Reverse;

use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_broker::stats::{INTERVAL_S, Metric};
use warren_management::stats::{DEPTHS, Kind, MESSAGES, Query, Range, Ranges, Reading, Row, SERVED, link_key};

use crate::auth::now_s;
use crate::{ApiError, Call, Result};

pub const PARAMETERS: &[&str] = &[
    "lengths_age:integer?",
    "lengths_incr:integer?",
    "msg_rates_age:integer?",
    "msg_rates_incr:integer?",
    "data_rates_age:integer?",
    "data_rates_incr:integer?",
    "node_stats_age:integer?",
    "node_stats_incr:integer?",
    "incomplete_samples:boolean?",
];
const MAX_STEPS: u32 = 500;
/// Objects times steps in one list.
const MAX_LIST_STEPS: usize = 200_000;

/// The history that a request asks for. The default is none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rates {
    ranges: Ranges,
    /// Whether to include the samples that lack some node's share. They are marked.
    with_incomplete: bool,
}

impl Rates {
    pub fn parse(call: &Call) -> Result<Self> {
        let ranges = Ranges {
            lengths: range(call, "lengths")?,
            msg_rates: range(call, "msg_rates")?,
            data_rates: range(call, "data_rates")?,
            node_stats: range(call, "node_stats")?,
        };
        Ok(Rates { ranges, with_incomplete: call.flag("incomplete_samples")? })
    }

    /// A query for these objects with that history. Fails if the response would be huge.
    pub fn query(&self, kind: Kind, keys: Vec<String>) -> Result<Query> {
        let ranges = [self.ranges.lengths, self.ranges.msg_rates, self.ranges.data_rates, self.ranges.node_stats];
        if ranges.iter().flatten().any(|range| usize::from(range.steps) * keys.len() > MAX_LIST_STEPS) {
            return Err(invalid("too many samples: ask for a smaller page or a shorter range".to_owned()));
        }
        Ok(self.all(kind).only(keys))
    }

    pub fn all(&self, kind: Kind) -> Query {
        Query { ranges: self.ranges, ..Query::all(kind) }
    }

    /// Adds metrics to a view. A value that the view has already is more recent, and stays.
    pub fn add(&self, view: &mut Value, row: &Row, metrics: &[Metric]) {
        metrics.iter().for_each(|metric| self.add_sum(view, row, metric.name(), &[*metric]));
    }

    pub fn add_sum(&self, view: &mut Value, row: &Row, name: &str, metrics: &[Metric]) {
        let mut sum = Reading::default();
        metrics.iter().filter_map(|metric| row.readings.get(metric.name())).for_each(|reading| sum.add(reading));
        // A queue's leader reports the current depths as fields, and only their samples as readings.
        if metrics.iter().any(|metric| DEPTHS.contains(metric)) {
            sum.value = row.fields.get(name).and_then(Value::as_u64).unwrap_or(sum.value);
        }
        if view.get(name).is_none() {
            view[name] = sum.value.into();
        }
        view[format!("{name}_details")] = match metrics.first() {
            Some(&metric) => details(row, metric, &sum, self.ranges.of(metric), self.with_incomplete),
            None => json!({"rate": sum.rate}),
        };
    }

    /// Adds the mean milliseconds of an operation since the node started. The details have those of each interval.
    pub fn add_mean_time(&self, view: &mut Value, row: &Row, name: &str, micros: Metric, count: Metric) {
        let range = self.ranges.of(count);
        let is_known = move |&(at, time): &(usize, u64)| at == 0 || row.knows_sample(count, at, time);
        let [micros, count] =
            [micros, count].map(|metric| row.readings.get(metric.name()).cloned().unwrap_or_default());
        let mean = |micros: f64, count: f64| if count > 0.0 { micros / count / 1000.0 } else { 0.0 };
        let between = |newer: usize, older: usize| {
            let [micros, count] = [&micros, &count].map(|reading| {
                reading
                    .samples
                    .get(newer)
                    .zip(reading.samples.get(older))
                    .map_or(0, |(new, old)| new.saturating_sub(*old))
            });
            mean(micros as f64, count as f64)
        };
        let mut details = json!({"rate": mean(micros.rate, count.rate)});
        if let Some(range) = range {
            let point = |(at, time): (usize, u64)| json!({"timestamp": time * 1000, "sample": between(at, at + 1)});
            details["samples"] =
                range.times().enumerate().take(range.steps.into()).filter(is_known).map(point).collect();
            details["avg"] = between(0, range.steps.into()).into();
            details["avg_rate"] = details["avg"].clone();
        }
        view[name] = mean(micros.value as f64, count.value as f64).into();
        view[format!("{name}_details")] = details;
    }

    /// Adds `stats` to one of a node's `cluster_links`.
    pub fn add_link_stats(&self, link: &mut Value, node: &Row) {
        for (name, metric) in [("send_bytes", Metric::SentBytes), ("recv_bytes", Metric::ReceivedBytes)] {
            let key = link_key(link["name"].as_str().unwrap_or_default(), metric);
            let reading = node.readings.get(&key).cloned().unwrap_or_default();
            link["stats"][name] = reading.value.into();
            link["stats"][format!("{name}_details")] = details(node, metric, &reading, self.ranges.node_stats, false);
        }
    }

    /// Adds `message_stats` if there has been any traffic.
    pub fn add_message_stats(&self, view: &mut Value, row: &Row) {
        if MESSAGES.iter().any(|metric| row.readings.contains_key(metric.name())) {
            view["message_stats"] = self.message_stats(row);
        }
    }

    pub fn message_stats(&self, row: &Row) -> Value {
        let mut stats = json!({});
        self.add(&mut stats, row, MESSAGES);
        let handed_out = [Metric::Deliver, Metric::DeliverNoAck, Metric::Get, Metric::GetNoAck];
        self.add_sum(&mut stats, row, "deliver_get", &handed_out);
        stats
    }
}

/// Whether the request or the configuration asks for lists without statistics.
pub fn are_disabled(call: &Call) -> Result<bool> {
    Ok(call.flag("disable_stats")? || call.api.settings.disable_stats)
}

/// Adds `idle_since` after a whole interval without traffic. A queue that never had any is idle since it is served.
pub fn add_idle_since(view: &mut Value, row: &Row) {
    let changes =
        MESSAGES.iter().filter_map(|metric| row.readings.get(metric.name())).map(|reading| reading.changed_at);
    let served = row.readings.get(SERVED).map(|reading| reading.changed_at);
    let last = changes.max().or(served).filter(|at| at.saturating_add(INTERVAL_S) <= now_s());
    if let Some(since) = last.and_then(|at| jiff::Timestamp::from_second(at as i64).ok()) {
        view["idle_since"] = since.strftime("%Y-%m-%dT%H:%M:%S.000+00:00").to_string().into();
    }
}

fn range(call: &Call, family: &str) -> Result<Option<Range>> {
    let Some((age, step)) = call.query(&format!("{family}_age")).zip(call.query(&format!("{family}_incr"))) else {
        return Ok(None);
    };
    match (age.parse::<u32>(), step.parse::<u32>()) {
        (Ok(age @ 1..), Ok(step @ 1..)) if age / step <= MAX_STEPS => {
            Ok(Some(Range { end: now_s() / INTERVAL_S * INTERVAL_S, step, steps: (age / step) as u16 }))
        }
        _ => Err(invalid(format!(
            "{family}_age and {family}_incr must be positive and give at most {MAX_STEPS} samples"
        ))),
    }
}

fn invalid(reason: String) -> ApiError {
    ApiError::new(StatusCode::BAD_REQUEST, "invalid_range_parameters", reason)
}

/// The rate of one of the row's readings, and its known samples in `range`. With `with_incomplete`, incomplete samples
/// are listed too, but the averages leave them out.
fn details(row: &Row, metric: Metric, reading: &Reading, range: Option<Range>, with_incomplete: bool) -> Value {
    let Some(range) = range else { return json!({"rate": reading.rate}) };
    let sample_at = |(at, time): (usize, u64)| (time, reading.samples.get(at).copied().unwrap_or(0));
    let (known, unknown): (Vec<_>, Vec<_>) =
        range.times().enumerate().partition(|(at, time)| row.knows_sample(metric, *at, *time));
    let mut samples: Vec<(u64, u64)> = known.into_iter().map(sample_at).collect();
    // Programs read the newest sample without checking that there is one, so the current value stands in for it.
    if !row.knows_sample(metric, 0, range.end) {
        samples.insert(0, (range.end, reading.value));
    }

    let mut points: Vec<Value> =
        samples.iter().map(|(time, sample)| json!({"timestamp": time * 1000, "sample": sample})).collect();
    if with_incomplete {
        let partial = unknown.into_iter().filter(|(at, time)| *at > 0 && row.has_part_of_sample(*time)).map(sample_at);
        points.extend(
            partial.map(|(time, sample)| json!({"timestamp": time * 1000, "sample": sample, "incomplete": true})),
        );
        points.sort_by_key(|point| Reverse(point["timestamp"].as_u64()));
    }

    let (end, newest) = samples[0];
    let (start, oldest) = samples[samples.len() - 1];
    json!({
        "rate": reading.rate,
        "avg": samples.iter().map(|(_, sample)| sample).sum::<u64>() as f64 / samples.len() as f64,
        "avg_rate": (newest as f64 - oldest as f64) / (end - start).max(1) as f64,
        "samples": points,
    })
}
