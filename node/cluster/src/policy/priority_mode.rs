//! The argument `x-priority-mode` of quorum queues. No policy can set it.

use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::quorum::PriorityMode;

/// The priority mode that a queue's arguments ask for.
pub fn priority_mode(arguments: &FieldTable) -> PriorityMode {
    match arguments.get("x-priority-mode").and_then(FieldValue::as_str) {
        Some("fair") => PriorityMode::Fair,
        _ => PriorityMode::Strict,
    }
}
