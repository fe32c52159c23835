//! Readings in RabbitMQ's form: `NAME` and `NAME_details`.

use axum::http::StatusCode;
use serde_json::{Value, json};
use warren_broker::stats::{INTERVAL_S, Metric};
use warren_management::stats::{Kind, MESSAGES, Query, Range, Ranges, Reading, Row, SERVED, link_key};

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
];
const MAX_STEPS: u32 = 500;
/// Objects times steps in one list.
const MAX_LIST_STEPS: usize = 200_000;

/// The history that a request asks for. The default is none.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rates(Ranges);

impl Rates {
    pub fn parse(call: &Call) -> Result<Self> {
        Ok(Rates(Ranges {
            lengths: range(call, "lengths")?,
            msg_rates: range(call, "msg_rates")?,
            data_rates: range(call, "data_rates")?,
            node_stats: range(call, "node_stats")?,
        }))
    }

    /// A query for these objects with that history. Fails if the response would be huge.
    pub fn query(&self, kind: Kind, keys: Vec<String>) -> Result<Query> {
        let ranges = [self.0.lengths, self.0.msg_rates, self.0.data_rates, self.0.node_stats];
        if ranges.iter().flatten().any(|range| usize::from(range.steps) * keys.len() > MAX_LIST_STEPS) {
            return Err(invalid("too many samples: ask for a smaller page or a shorter range".to_owned()));
        }
        Ok(self.all(kind).only(keys))
    }

    pub fn all(&self, kind: Kind) -> Query {
        Query { ranges: self.0, ..Query::all(kind) }
    }

    /// Adds metrics to a view. A value that the view has already is more recent, and stays.
    pub fn add(&self, view: &mut Value, row: &Row, metrics: &[Metric]) {
        metrics.iter().for_each(|metric| self.add_sum(view, row, metric.name(), &[*metric]));
    }

    pub fn add_sum(&self, view: &mut Value, row: &Row, name: &str, metrics: &[Metric]) {
        let mut sum = Reading::default();
        metrics.iter().filter_map(|metric| row.readings.get(metric.name())).for_each(|reading| sum.add(reading));
        if view.get(name).is_none() {
            view[name] = sum.value.into();
        }
        view[format!("{name}_details")] = details(sum, metrics.first().and_then(|metric| self.0.of(*metric)));
    }

    /// Adds the mean milliseconds of an operation since the node started. The details have those of each interval.
    pub fn add_mean_time(&self, view: &mut Value, row: &Row, name: &str, micros: Metric, count: Metric) {
        let range = self.0.of(count);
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
            details["samples"] = range.times().enumerate().take(range.steps.into()).map(point).collect();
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
            link["stats"][format!("{name}_details")] = details(reading, self.0.node_stats);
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

fn details(Reading { rate, mut samples, .. }: Reading, range: Option<Range>) -> Value {
    let Some(range) = range else { return json!({"rate": rate}) };
    let steps = usize::from(range.steps);
    samples.resize(steps + 1, 0);
    let points = range.times().zip(&samples).map(|(time, sample)| json!({"timestamp": time * 1000, "sample": sample}));
    json!({
        "rate": rate,
        "avg": samples.iter().sum::<u64>() as f64 / samples.len() as f64,
        "avg_rate": (samples[0] as f64 - samples[steps] as f64) / (steps.max(1) as f64 * f64::from(range.step)),
        "samples": points.collect::<Value>(),
    })
}
