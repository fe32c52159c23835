//! The largest message groups of a queue.

use serde::{Deserialize, Serialize};
use serde_json::json;
use warren_broker::Broker;
use warren_broker::operations::Context;
use warren_broker::queue_rpc::protocol::{Body, QueueStats};
use warren_proto::ids::GroupId;
use warren_proto::message::Message;
use warren_proto::message::directives::Directives;

use crate::stats::{self, Kind, Query, Row};
use crate::{Code, Error, Process, Result};

/// The most groups that are listed. Finding a group's name costs one message read.
const MAX_GROUPS: usize = 10;
/// The field of a queue's statistics row that lists its largest groups.
const LARGEST: &str = "largest_groups";

/// A group in which messages wait behind others.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MessageGroup {
    /// The start of the group's name, read from one of its messages. `None` if that message has left the queue, or the
    /// read limit was reached.
    pub group: Option<String>,
    /// Its messages, waiting or unacknowledged.
    pub messages: u64,
}

/// Lists a queue's message groups, the largest first. Group names are part of messages, so the caller must be allowed
/// to read the queue.
#[warren_env::boxed]
pub async fn list(process: &dyn Process, caller: &Context, queue: &str) -> Result<Vec<MessageGroup>> {
    let queue = process.broker()?.topology().queue_to_read(caller, queue).await?;
    let key = queue.group.0.to_string();
    let mut report = stats::gather(process, Query::all(Kind::MessageGroups).only([key.clone()])).await?;

    let groups = report.rows.remove(&key).and_then(|mut row| row.fields.remove(LARGEST));
    let silent = || Error::new(Code::Timeout, "the queue's leader is unreachable");
    serde_json::from_value(groups.ok_or_else(silent)?).map_err(Error::internal)
}

/// A row for each queue that this node leads.
#[warren_env::boxed]
pub(crate) async fn rows(broker: &Broker, query: &Query, led: &[(GroupId, QueueStats)]) -> Vec<Row> {
    let mut rows = Vec::new();
    for (queue, _) in led {
        let largest = broker.largest_groups(*queue, MAX_GROUPS).await.into_iter();
        let groups = Vec::from_iter(largest.map(|(messages, sample)| MessageGroup { group: name(sample), messages }));
        rows.push(query.row(queue.0.to_string(), json!({LARGEST: groups})));
    }
    rows
}

fn name(sample: Body) -> Option<String> {
    let Body::Here(container) = sample else { return None };
    Directives::of(Message::parse(container).ok()?.head())?.group_name()
}
