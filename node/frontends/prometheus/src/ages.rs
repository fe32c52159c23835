//! How long messages have waited in the queues that this node leads.

use warren_broker::Broker;
use warren_broker::queue_rpc::protocol::QueueStats;
use warren_management::metrics::page::{Page, Row};
use warren_management::stats::ages;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;

use crate::queues::labelled;
use crate::selection::Selection;

const FAMILY: &str = "queue_metrics";

/// The ages of one queue, in seconds. An age is 0 if there is nothing to measure.
pub struct Ages {
    /// `None` if the message was not read in time.
    message: Option<u64>,
    unacknowledged: u64,
}

/// The ages of the selected queues. A stream has none, since it keeps the messages that were read.
pub async fn read(selection: &Selection, broker: &Broker, led: &[(GroupId, QueueStats)]) -> Vec<Row<Ages>> {
    if !selection.has_family(FAMILY) {
        return Vec::new();
    }

    let selected: Vec<&(GroupId, QueueStats)> = {
        let view = broker.metadata().projections().load();
        let is_selected = |group: GroupId| {
            view.queue_of_group(group)
                .is_some_and(|queue| queue.kind != QueueKind::Stream && selection.has_queue(&queue.vhost, &queue.name))
        };
        led.iter().filter(|(group, _)| is_selected(*group)).collect()
    };
    let oldest = ages::oldest_messages(broker, &selected).await;

    let of_queue = |(group, stats): &(GroupId, QueueStats)| {
        let message = if ages::has_oldest_message(stats) { oldest.get(group).map(|age| age.seconds) } else { Some(0) };
        (*group, Ages { message, unacknowledged: ages::oldest_unacknowledged(stats).unwrap_or(0) })
    };
    labelled(selection, broker, selected.into_iter().map(of_queue).collect())
}

pub fn write(page: &mut Page, selection: &Selection, rows: &[Row<Ages>]) {
    if !selection.has_family(FAMILY) {
        return;
    }

    let mut gauge = |name: &str, help: &str, age: fn(&Ages) -> Option<u64>| {
        if selection.is_aggregated() {
            page.single(name, help, maximum(&Vec::from_iter(rows.iter().map(|(_, ages)| age(ages)))));
        } else {
            page.metric(name, help, rows.iter().filter_map(|(labels, ages)| Some((labels, age(ages)?))));
        }
    };
    gauge("queue_oldest_message_age_seconds", "How long the oldest message has waited.", |ages| ages.message);
    gauge("queue_oldest_unacknowledged_age_seconds", "The longest that a consumer has held a message.", |ages| {
        Some(ages.unacknowledged)
    });
}

/// The highest known age. It is unknown, rather than 0, if the only messages that wait were not read.
fn maximum(ages: &[Option<u64>]) -> Option<u64> {
    let highest = ages.iter().flatten().copied().max().unwrap_or(0);
    (highest > 0 || !ages.contains(&None)).then_some(highest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_that_was_not_read_never_counts_as_zero() {
        assert_eq!(maximum(&[]), Some(0));
        assert_eq!(maximum(&[Some(3), Some(0), Some(7)]), Some(7));
        assert_eq!(maximum(&[Some(3), None]), Some(3));
        assert_eq!(maximum(&[Some(0), None]), None);
    }
}
