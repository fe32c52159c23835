//! Which samples are known.
//!
//! Nodes keep samples in memory, and most values are sums over all nodes. Such a sum is unknown for the time before a
//! node restarted or went down. A queue's depth needs only the node that led the queue at the time.

use serde::{Deserialize, Serialize};
use warren_broker::Broker;
use warren_broker::stats::{INTERVAL_S, Metric, Subject};
use warren_proto::ids::NodeId;

use super::{DEPTHS, Kind, Query, Report, Row};

/// The key of the row in which a node states its own coverage. No object has this key.
const NODE_KEY: &str = "";

/// The times for which a row's samples are known, in seconds since the Unix epoch. The default is all times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coverage {
    /// From this time on, no node's share is missing.
    pub(super) since: u64,
    /// For a queue, the time from which its present leader has sampled its depth.
    pub(super) led_since: Option<u64>,
    /// From this time on, at least one node has samples. The node that adds up the rows derives it from each row's
    /// `since`.
    #[serde(skip)]
    earliest: Option<u64>,
}

impl Coverage {
    pub(super) fn is_complete(&self) -> bool {
        *self == Coverage::default()
    }

    pub(super) fn intersect(&mut self, other: Coverage) {
        self.earliest = [self.earliest, other.earliest].into_iter().flatten().min();
        self.since = self.since.max(other.since);
        self.led_since = self.led_since.max(other.led_since);
    }
}

impl Row {
    /// Whether a metric's sample is known. `index` is the position of `time` in the range that was asked for.
    pub fn knows_sample(&self, metric: Metric, index: usize, time: u64) -> bool {
        let Coverage { since, led_since, .. } = self.coverage;
        if since == 0 || !DEPTHS.contains(&metric) {
            return time >= since;
        }

        match led_since {
            // Only a leader samples a depth above zero, so such a sample comes from an earlier leader that still runs.
            Some(led_since) => {
                let depth = self.readings.get(Metric::Messages.name()).and_then(|depths| depths.samples.get(index));
                time >= led_since || depth.is_some_and(|depth| *depth > 0)
            }
            // Skip one more sample, which may have been taken while queues were electing their leaders.
            None => time >= since.saturating_add(INTERVAL_S),
        }
    }

    /// Whether some nodes have their share of a sample, although the whole may not be [known](Self::knows_sample).
    pub fn has_part_of_sample(&self, time: u64) -> bool {
        self.coverage.earliest.is_some_and(|earliest| earliest < self.coverage.since && time >= earliest)
    }
}

/// Sets `earliest` in a row from a single node, if rows of its kind report their coverage.
pub(super) fn note_earliest(row: &mut Row, query: &Query) {
    if query.kind == Kind::Nodes || (query.with_coverage && row.key == NODE_KEY) {
        row.coverage.earliest = Some(row.coverage.since);
    }
}

/// Whether a query asks for samples that are sums over nodes.
pub(super) fn is_needed(query: &Query) -> bool {
    let ranges = query.ranges;
    matches!(query.kind, Kind::Vhosts | Kind::Queues | Kind::QueueDetails | Kind::Exchanges)
        && ranges.lengths.or(ranges.msg_rates).or(ranges.data_rates).is_some()
}

/// The row in which this node states its coverage.
pub(super) fn node_row(broker: &Broker) -> Row {
    let coverage = Coverage { since: broker.stats().complete_since(), ..Coverage::default() };
    Row { key: NODE_KEY.to_owned(), coverage, ..Row::default() }
}

/// Limits every row to the time that all nodes cover. `missing` are the nodes that did not reply.
pub(super) fn apply(report: &mut Report, broker: &Broker, query: &Query, missing: &[NodeId]) {
    let mut coverage = report.rows.remove(NODE_KEY).unwrap_or_default().coverage;
    coverage.since = missing.iter().map(|node| silent_since(broker, *node)).fold(coverage.since, u64::max);

    // A virtual host without queues or traffic has no row, and would be shown with zeros for all times.
    if query.kind == Kind::Vhosts {
        for key in query.keys.iter().flatten() {
            report.rows.entry(key.clone()).or_default();
        }
    }
    report.rows.values_mut().for_each(|row| row.coverage.intersect(coverage));
}

/// The first sample after this node last heard from a peer. A peer that is down has had no share since then.
fn silent_since(broker: &Broker, node: NodeId) -> u64 {
    let stats = broker.stats();
    let Some(link) = stats.find(&Subject::Peer(node)) else { return stats.first_sampled_at() };
    let never_heard = (link.get(Metric::ReceivedBytes) == 0).then(|| stats.first_sampled_at());
    link.steady_since(Metric::ReceivedBytes).or(never_heard).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::Reading;

    /// The known times among 40, 30, 20 and 10. Some node has sampled messages at 10.
    fn known(metric: Metric, since: u64, led_since: Option<u64>) -> Vec<u64> {
        let depths = Reading { samples: vec![0, 0, 0, 7], ..Reading::default() };
        let readings = [(Metric::Messages.name().to_owned(), depths)].into();
        let row = Row { readings, coverage: Coverage { since, led_since, earliest: None }, ..Row::default() };
        let times = [40, 30, 20, 10].into_iter().enumerate();
        times.filter(|(index, time)| row.knows_sample(metric, *index, *time)).map(|(_, time)| time).collect()
    }

    #[test]
    fn a_sum_is_unknown_before_a_restart() {
        assert_eq!(known(Metric::Publish, 0, None), [40, 30, 20, 10]);
        assert_eq!(known(Metric::Publish, 30, Some(10)), [40, 30]);
        assert_eq!(known(Metric::Ready, 30, None), [40]);
    }

    #[test]
    fn a_sum_has_a_part_since_its_oldest_node_started() {
        let partial = |starts: &[u64]| {
            let mut sum = Row::default();
            for since in starts {
                let mut row = Row { coverage: Coverage { since: *since, ..Coverage::default() }, ..Row::default() };
                note_earliest(&mut row, &Query::all(Kind::Nodes));
                sum.merge(row);
            }
            [10, 20].map(|time| sum.has_part_of_sample(time))
        };
        assert_eq!(partial(&[30, 0]), [true, true]);
        assert_eq!(partial(&[30, 20]), [false, true]);
        assert_eq!(partial(&[30]), [false, false]);
    }

    #[test]
    fn a_queues_depth_is_known_while_its_leader_of_the_time_still_runs() {
        assert_eq!(known(Metric::Ready, 40, Some(10)), [40, 30, 20, 10]);
        assert_eq!(known(Metric::Ready, 40, Some(30)), [40, 30, 10]);
    }
}
