//! Writes version 0.0.4 of the text format. Client libraries for OpenMetrics would rename some of RabbitMQ's metrics.

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};
use std::ops::RangeInclusive;

use warren_broker::stats::{Meter, Metric};
use warren_raft::histogram::Histogram;

/// A metric of an object: name, help and value.
pub type Column<T> = (&'static str, &'static str, fn(&T) -> u64);
/// A counter that is read from a meter: name, help and metric.
pub type Counter = (&'static str, &'static str, Metric);
/// An object with its labels.
pub type Row<T> = (String, T);

/// Formats labels, with their braces.
pub fn labels(pairs: &[(&str, &str)]) -> String {
    let escape = |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    format!("{{{}}}", pairs.join(","))
}

/// The text of one scrape. If a metric name is written twice, only the first is kept.
pub struct Page {
    /// Goes before the names of the metrics that follow.
    pub prefix: &'static str,
    /// All lines so far.
    pub text: String,
    names: BTreeSet<String>,
}

impl Page {
    /// An empty page.
    pub fn new(prefix: &'static str) -> Self {
        Page { prefix, text: String::new(), names: BTreeSet::new() }
    }

    /// Starts a metric. Returns false if the page has it already.
    pub fn header(&mut self, name: &str, kind: &str, help: &str) -> bool {
        let name = format!("{}{name}", self.prefix);
        if !self.names.contains(&name) {
            let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        }
        self.names.insert(name)
    }

    /// One line of the metric whose [`header`](Self::header) came last.
    pub fn sample(&mut self, name: &str, labels: impl Display, value: impl Display) {
        let _ = writeln!(self.text, "{}{name}{labels} {value}", self.prefix);
    }

    /// A counter if the name ends in `_total`, and otherwise a gauge.
    pub fn metric<L: Display>(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (L, u64)>) {
        if self.header(name, if name.ends_with("_total") { "counter" } else { "gauge" }, help) {
            samples.into_iter().for_each(|(labels, value)| self.sample(name, labels, value));
        }
    }

    /// A series that only carries labels.
    pub fn info(&mut self, name: &str, help: &str, labels: &str) {
        if self.header(name, "untyped", help) {
            self.sample(name, labels, 1);
        }
    }

    /// A gauge with fractions.
    pub fn gauge<L: Display>(&mut self, name: &str, help: &str, samples: impl IntoIterator<Item = (L, f64)>) {
        if self.header(name, "gauge", help) {
            samples.into_iter().for_each(|(labels, value)| self.sample(name, labels, value));
        }
    }

    /// Writes one histogram, with a bucket bound of 2^e for each e in `exponents`. The bounds and the sum are divided
    /// by `scale`.
    pub fn histogram(
        &mut self,
        name: &str,
        pairs: &[(&str, &str)],
        histogram: &Histogram,
        exponents: RangeInclusive<usize>,
        scale: f64,
    ) {
        let bucket = |exponent: usize| (((1u64 << exponent) as f64 / scale).to_string(), histogram.up_to(exponent));
        for (bound, count) in exponents.map(bucket).chain([("+Inf".to_owned(), histogram.count())]) {
            self.sample(&format!("{name}_bucket"), labels(&[pairs, &[("le", bound.as_str())]].concat()), count);
        }
        self.sample(&format!("{name}_count"), labels(pairs), histogram.count());
        self.sample(&format!("{name}_sum"), labels(pairs), histogram.sum() as f64 / scale);
    }

    /// A metric without labels. An unknown value has no sample.
    pub fn single(&mut self, name: &str, help: &str, value: impl Into<Option<u64>>) {
        self.metric(name, help, value.into().map(|value| ("", value)));
    }

    /// A metric for each column, with a sample for each row.
    pub fn table<T>(&mut self, columns: &[Column<T>], rows: &[Row<T>]) {
        for (name, help, value) in columns {
            self.metric(name, help, rows.iter().map(|(labels, object)| (labels, value(object))));
        }
    }

    /// A metric for each column, with the sum over all rows.
    pub fn sums<T>(&mut self, columns: &[Column<T>], rows: &[Row<T>]) {
        for (name, help, value) in columns {
            self.single(name, help, rows.iter().map(|(_, object)| value(object)).sum::<u64>());
        }
    }

    /// Counters whose names start with `stem`.
    pub fn meters<M: std::ops::Deref<Target = Meter>>(&mut self, stem: &str, counters: &[Counter], rows: &[Row<M>]) {
        for (name, help, metric) in counters {
            self.metric(
                &format!("{stem}{name}"),
                help,
                rows.iter().map(|(labels, meter)| (labels, meter.get(*metric))),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_written_once_under_whichever_prefix() {
        let mut page = Page::new("rabbitmq_");
        page.single("queues", "First.", 1);
        page.prefix = "";
        page.single("rabbitmq_queues", "Second.", 2);
        assert_eq!(page.text, "# HELP rabbitmq_queues First.\n# TYPE rabbitmq_queues gauge\nrabbitmq_queues 1\n");
    }
}
