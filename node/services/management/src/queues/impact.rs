//! Tells an operator what new settings would do to a queue, wherever the settings come from.

use std::collections::HashMap;

use serde::Serialize;
use serde_json::Value;
use warren_broker::policy::{Backlog, EffectiveSettings, Loss, SettingChange};
use warren_broker::symptoms::quoted;
use warren_proto::ids::GroupId;

use crate::stats::{self, Kind, Query, Row};
use crate::{Process, Result};

/// The fields of a queue's row from which its backlog follows.
const COUNTS: [&str; 7] = [
    "messages_ready",
    "messages_delayed",
    "messages_unacknowledged",
    "messages_dlx",
    "message_bytes",
    "message_bytes_unacknowledged",
    "message_bytes_dlx",
];

/// What new settings would do to one queue.
#[derive(Debug, Serialize)]
pub struct Impact {
    /// The settings that would get another value.
    pub changes: Vec<SettingChange>,
    /// The waiting messages that would be dropped or dead-lettered at once; `None` if their number is not known.
    pub dropped: Option<u64>,
    /// Says which messages are at risk, if any are.
    pub warning: Option<String>,
}

impl Impact {
    /// Compares a queue's old and new settings. `backlog` is `None` if the queue did not answer.
    pub fn new(old: &EffectiveSettings, new: &EffectiveSettings, backlog: Option<Backlog>) -> Self {
        let removal = |count: String| match new.dead_letter_exchange() {
            Some(exchange) => {
                format!("Would dead-letter {count} of its messages to exchange {}.", quoted(exchange.as_bytes()))
            }
            None => format!("Would drop {count} of its messages."),
        };
        let (dropped, warning) = match old.loss_under(new, backlog) {
            Loss::Nothing => (Some(0), None),
            Loss::Exactly(count) => (Some(count), Some(removal(count.to_string()))),
            Loss::About(count) => (Some(count), Some(removal(format!("about {count}")))),
            Loss::IfRequeued => (Some(0), Some("Would exceed the new limit if its consumers left.".to_owned())),
            Loss::Unknown => (None, Some("Did not answer, and may be above the new limit.".to_owned())),
            Loss::Segments => (None, Some("Would delete any segments beyond the new retention.".to_owned())),
            Loss::QueueIfUnused => (Some(0), Some("Would be deleted with its messages if left unused.".to_owned())),
        };

        if old.endangers_dead_letters(new, backlog) {
            let letters = "Would drop the waiting dead letters that no target accepts.";
            let warning = warning.map_or_else(|| letters.to_owned(), |other| format!("{other} {letters}"));
            return Impact { changes: old.changes_to(new), dropped: None, warning: Some(warning) };
        }
        Impact { changes: old.changes_to(new), dropped, warning }
    }
}

/// The backlog of each of these queues whose leader answers. It wakes no idle queue.
#[warren_env::boxed]
pub async fn backlogs(process: &dyn Process, queues: Vec<GroupId>) -> Result<HashMap<GroupId, Backlog>> {
    if queues.is_empty() {
        return Ok(HashMap::new());
    }

    let query = Query::all(Kind::Queues).only(queues.iter().map(|group| group.0.to_string())).fields(&COUNTS);
    let rows = stats::gather(process, query).await?.rows;
    Ok(queues.into_iter().filter_map(|group| Some((group, backlog(rows.get(&group.0.to_string())?)?))).collect())
}

fn backlog(row: &Row) -> Option<Backlog> {
    let [ready, delayed, held, dead, bytes, held_bytes, dead_bytes] =
        COUNTS.map(|name| row.fields.get(name).and_then(Value::as_u64));
    Some(Backlog {
        messages: ready? + delayed.unwrap_or(0),
        bytes: bytes?.saturating_sub(held_bytes? + dead_bytes.unwrap_or(0)),
        unacked: held.unwrap_or(0),
        unacked_bytes: held_bytes?,
        dead_letters: dead.unwrap_or(0),
    })
}
