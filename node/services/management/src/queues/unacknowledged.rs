//! Who holds a queue's unacknowledged messages, and since when.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;
use warren_broker::Broker;
use warren_broker::operations::Context;
use warren_broker::queue::protocol::{Body, QueueStats};
use warren_broker::symptoms::describe;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_proto::message::Message;

use crate::queues::ConsumerInfo;
use crate::stats::{self, Kind, Query, Row, ages};
use crate::{Code, Error, Process, Result};

/// Consumers that are listed. The deliveries of the others are only counted.
const MAX_CONSUMERS: usize = 100;
/// The field of a queue's statistics row that lists its [`Holder`]s.
const HOLDERS: &str = "holders";

/// What one consumer holds.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Holder {
    /// `None` in the last item, which counts what `basic.get`, cancelled and unlisted consumers hold.
    pub consumer_tag: Option<String>,
    /// The consumer's session.
    pub channel_pid: Option<String>,
    /// How many messages it holds.
    pub messages_unacknowledged: u64,
    /// The seconds for which it has held the oldest.
    pub oldest_unacknowledged_age: Option<u64>,
    /// A one-line summary of the oldest message. `None` if the message was settled meanwhile, or the read limit was
    /// reached.
    pub oldest_message: Option<String>,
}

/// The holders of a queue's deliveries, the one with the oldest first. The caller must be allowed to read the queue.
#[warren_env::boxed]
pub async fn list(process: &dyn Process, caller: &Context, queue: &str) -> Result<Vec<Holder>> {
    let queue = process.broker()?.topology().queue_to_read(caller, queue).await?;
    if queue.kind == QueueKind::Stream {
        let reason = "a stream does not know what its readers hold; `list_channels` counts it for each channel";
        return Err(Error::new(Code::Invalid, reason));
    }

    let key = queue.group.0.to_string();
    let mut report = stats::gather(process, Query::all(Kind::Unacknowledged).only([key.clone()])).await?;

    let holders = report.rows.remove(&key).and_then(|mut row| row.fields.remove(HOLDERS));
    let silent = || Error::new(Code::Timeout, "the queue's leader is unreachable");
    serde_json::from_value(holders.ok_or_else(silent)?).map_err(Error::internal)
}

/// A row for each queue that this node leads.
#[warren_env::boxed]
pub(crate) async fn rows(broker: &Broker, query: &Query, led: &[(GroupId, QueueStats)]) -> Vec<Row> {
    let mut rows = Vec::new();
    for (group, stats) in led {
        let holders = holders(broker, *group, stats).await;
        rows.push(query.row(group.0.to_string(), json!({HOLDERS: holders})));
    }
    rows
}

async fn holders(broker: &Broker, group: GroupId, stats: &QueueStats) -> Vec<Holder> {
    let mut oldest = BTreeMap::new();
    for (consumer, delivery) in broker.peek_held(group, MAX_CONSUMERS).await {
        if let Body::Here(container) = delivery.body
            && let Ok(message) = Message::parse(container)
        {
            oldest.insert((consumer, delivery.msg_id), describe(message));
        }
    }

    let mut holding: Vec<_> = stats.consumers.iter().filter(|consumer| consumer.unacknowledged > Some(0)).collect();
    holding.sort_by_cached_key(|consumer| Reverse(ages::oldest_delivery(consumer)));
    let mut holders = Vec::new();
    for consumer in holding.into_iter().take(MAX_CONSUMERS) {
        let info = ConsumerInfo::new(broker, "", consumer);
        holders.push(Holder {
            consumer_tag: Some(info.consumer_tag),
            channel_pid: Some(info.channel_pid.to_string()),
            messages_unacknowledged: consumer.unacknowledged.unwrap_or_default(),
            oldest_unacknowledged_age: ages::oldest_delivery(consumer),
            oldest_message: consumer.oldest_delivery.and_then(|held| oldest.remove(&(held.consumer, held.msg_id))),
        });
    }

    let listed: u64 = holders.iter().map(|holder| holder.messages_unacknowledged).sum();
    if let rest @ 1.. = stats.unacknowledged.saturating_sub(listed) {
        holders.push(Holder { messages_unacknowledged: rest, ..Holder::default() });
    }
    holders
}
