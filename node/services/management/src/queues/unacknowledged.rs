//! Who holds unacknowledged messages, and since when.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::json;
use warren_broker::operations::Context;
use warren_broker::queue_rpc::protocol::{Body, ConsumerStats, QueueStats};
use warren_broker::symptoms::describe;
use warren_broker::{Broker, clock};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::GroupId;
use warren_proto::message::Message;

use crate::queues::ConsumerInfo;
use crate::stats::{self, Kind, Query, Row, UNACKNOWLEDGED_AGE, ages};
use crate::{Code, Error, Listing, Process, Result};

/// Consumers that are listed. The deliveries of the others are only counted.
const MAX_CONSUMERS: usize = 100;
/// The field of a queue's statistics row that lists its [`Holder`]s.
const HOLDERS: &str = "holders";
/// The field of that row that counts the messages of all holders.
const HELD: &str = "messages_unacknowledged";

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
    /// When the oldest was delivered, in milliseconds since the Unix epoch.
    pub oldest_delivered_at: Option<u64>,
    /// A one-line summary of the oldest message. `None` if the message was settled meanwhile, or the read limit was
    /// reached.
    pub oldest_message: Option<String>,
}

/// A [`Holder`] in a list that covers several queues.
#[derive(Debug, Clone, Default, Serialize)]
pub struct QueueHolder {
    /// `None` in the last item, which counts what the list has no room for.
    pub vhost: Option<String>,
    /// `None` in that item too.
    pub queue_name: Option<String>,
    /// Who holds what.
    #[serde(flatten)]
    pub holder: Holder,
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

/// The holders of the oldest deliveries in one virtual host or in all, the one with the oldest first. Exclusive queues
/// are included, so this is only for operators.
#[warren_env::boxed]
pub async fn longest(process: &dyn Process, vhost: Option<&str>) -> Result<Listing<QueueHolder>> {
    let broker = process.broker()?;
    let mut queues: Vec<Arc<QueueTarget>> = match vhost {
        Some(vhost) => super::targets(broker, vhost)?,
        None => broker.metadata().projections().load().queues().cloned().collect(),
    };
    queues.retain(|queue| matches!(queue.kind, QueueKind::Classic | QueueKind::Quorum));
    let key = |queue: &Arc<QueueTarget>| queue.group.0.to_string();

    // Rank the queues by their counts first, because listing a queue's holders reads messages from disk. The longest
    // holders are all in the first `MAX_CONSUMERS` queues.
    let query = Query::all(Kind::Queues).only(queues.iter().map(key)).fields(&[HELD, UNACKNOWLEDGED_AGE]);
    let counts = stats::gather(process, query).await?.rows;
    let count = |queue: &Arc<QueueTarget>, field: &str| counts.get(&key(queue))?.fields.get(field)?.as_u64();
    let (mut holding, mut silent): (Vec<_>, Vec<_>) = queues.iter().partition(|queue| count(queue, HELD).is_some());
    holding.retain(|queue| count(queue, HELD) > Some(0));
    holding.sort_by_cached_key(|queue| Reverse(count(queue, UNACKNOWLEDGED_AGE)));
    let unlisted = holding.split_off(holding.len().min(MAX_CONSUMERS));
    let mut rest: u64 = unlisted.iter().filter_map(|queue| count(queue, HELD)).sum();

    let query = Query::all(Kind::Unacknowledged).only(holding.iter().copied().map(key));
    let mut rows = stats::gather(process, query).await?.rows;
    let mut items = Vec::new();
    for queue in holding {
        let Some(holders) = rows.remove(&key(queue)).and_then(|mut row| row.fields.remove(HOLDERS)) else {
            silent.push(queue);
            continue;
        };
        let holders: Vec<Holder> = serde_json::from_value(holders).map_err(Error::internal)?;
        items.extend(holders.into_iter().map(|holder| QueueHolder::new(&queue.vhost, &queue.name, holder)));
    }

    // Order by the time of delivery, since ages are rounded and come from different moments. The items without one go last.
    items.sort_by_key(|QueueHolder { holder, .. }| holder.oldest_delivered_at.unwrap_or(u64::MAX));
    let unlisted = items.split_off(items.len().min(MAX_CONSUMERS));
    rest += unlisted.iter().map(|item| item.holder.messages_unacknowledged).sum::<u64>();
    if rest > 0 {
        let holder = Holder { messages_unacknowledged: rest, ..Holder::default() };
        items.push(QueueHolder { holder, ..QueueHolder::default() });
    }

    // A queue that was deleted meanwhile has no row either.
    let view = broker.metadata().projections().load();
    silent.retain(|queue| view.queue_of_group(queue.group).is_some());
    let unresponsive = silent.iter().map(|queue| format!("'{}' in vhost '{}'", queue.name, queue.vhost)).collect();
    Ok(Listing { items, unresponsive })
}

impl QueueHolder {
    /// Names the queue of a holder.
    pub fn new(vhost: &str, queue: &str, holder: Holder) -> Self {
        QueueHolder { vhost: Some(vhost.to_owned()), queue_name: Some(queue.to_owned()), holder }
    }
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
    let delivered_at = |consumer: &ConsumerStats| consumer.oldest_delivery?.at_ms;
    holding.sort_by_key(|consumer| delivered_at(consumer).unwrap_or(u64::MAX));
    let mut holders = Vec::new();
    for consumer in holding.into_iter().take(MAX_CONSUMERS) {
        let info = ConsumerInfo::new(broker, "", consumer);
        holders.push(Holder {
            consumer_tag: Some(info.consumer_tag),
            channel_pid: Some(info.channel_pid.to_string()),
            messages_unacknowledged: consumer.unacknowledged.unwrap_or_default(),
            oldest_unacknowledged_age: ages::oldest_delivery(consumer),
            oldest_delivered_at: delivered_at(consumer).map(clock::to_wall),
            oldest_message: consumer.oldest_delivery.and_then(|held| oldest.remove(&(held.consumer, held.msg_id))),
        });
    }

    let listed: u64 = holders.iter().map(|holder| holder.messages_unacknowledged).sum();
    if let rest @ 1.. = stats.unacknowledged.saturating_sub(listed) {
        holders.push(Holder { messages_unacknowledged: rest, ..Holder::default() });
    }
    holders
}
