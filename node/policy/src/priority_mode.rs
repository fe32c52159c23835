//! The argument `x-priority-mode` of quorum queues. No policy can set it.

use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::quorum::PriorityMode;

/// The priority mode that a queue's arguments ask for, if any.
pub fn priority_mode(arguments: &FieldTable) -> Option<PriorityMode> {
    match arguments.get("x-priority-mode").and_then(FieldValue::as_str) {
        Some("fair") => Some(PriorityMode::Fair),
        Some("strict") => Some(PriorityMode::Strict),
        _ => None,
    }
}
