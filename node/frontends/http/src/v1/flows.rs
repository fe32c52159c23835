//! The traffic between one object and others, in the detailed rates mode.

use serde_json::{Value, json};
use warren_broker::stats::RatesMode;
use warren_management::stats::{Kind, Query, Row};

use super::consumers;
use crate::rates::Rates;
use crate::{Call, Result};

const CHANNEL: &str = "channel_pid";

/// The lists in an object's view: the name of each, and the field that names the other end.
type Lists = [(&'static str, &'static str); 2];

pub const OF_QUEUE: Lists = [("incoming", "exchange"), ("deliveries", CHANNEL)];
pub const OF_EXCHANGE: Lists = [("incoming", CHANNEL), ("outgoing", "queue")];
pub const OF_CHANNEL: Lists = [("publishes", "exchange"), ("deliveries", "queue")];

/// Adds the lists of the object with this key. In other modes they are empty.
pub async fn add(call: &Call, view: &mut Value, key: String, lists: Lists) -> Result<()> {
    let mut rows = Vec::new();
    if call.broker.stats().rates_mode() == RatesMode::Detailed {
        rows.extend(call.gather(Query::all(Kind::Flows).only([key])).await?.into_values());
    }
    for (list, end) in lists {
        let mut items: Vec<Value> = rows.iter().filter_map(|row| item(row, end)).collect();
        if end == CHANNEL {
            items = consumers::with_channels(call, items).await?;
        }
        view[list] = items.into();
    }
    Ok(())
}

fn item(row: &Row, end: &str) -> Option<Value> {
    row.fields.get(end).map(|other| json!({end: other, "stats": Rates::default().message_stats(row)}))
}
