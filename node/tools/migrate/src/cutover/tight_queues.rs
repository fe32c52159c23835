//! Names the queues whose limits may remove messages on their way back to the source.
//!
//! A consumer with room gets a message before any limit applies. A two-way link needs a few round trips to the source
//! first, and the message is subject to the limits of the target's queue meanwhile.

use serde_json::Value;

use super::Cutover;
use super::checks::by_name;
use crate::error::Result;
use crate::report::some_of;
use crate::transfer::{least, show};

/// How long a queue should be able to keep its messages. In this time a link notices a new consumer and connects.
const HOP_MS: u64 = 1_000;
/// The messages that a queue should have room for at any rate of publishes, since an average hides bursts.
const MIN_BURST: u64 = 100;
/// The size in bytes that is assumed for the messages of an empty queue.
const ASSUMED_SIZE: u64 = 1_024;

impl Cutover<'_, '_> {
    /// One warning for tight length limits and one for short times to live, if the cutover is two-way and has any.
    pub(super) fn tight_queues(&self) -> Result<Vec<String>> {
        if !self.choices.is_two_way {
            return Ok(Vec::new());
        }

        let targets = by_name(&self.target.api)?;
        let mut by_length = Vec::new();
        let mut by_ttl = Vec::new();
        for (name, source) in by_name(&self.source.api)? {
            let Some(target) = targets.get(&self.counterpart(&name)) else { continue };
            by_length.extend(has_tight_length(&source, target).then(|| show(&name)));
            by_ttl.extend(has_tight_ttl(target).then(|| show(&name)));
        }

        let warning = |(risk, names): (&str, Vec<String>)| {
            Some(format!(
                "messages that go back to the source wait briefly in Warren, where {risk}, so raise it in both \
                 clusters, or move the consumers before the publishers: {}",
                some_of(&names)?
            ))
        };
        let risks = [
            ("a burst can exceed these queues' length limit", by_length),
            ("they can exceed these queues' time to live", by_ttl),
        ];
        Ok(risks.into_iter().filter_map(warning).collect())
    }
}

/// Compares the limits of the target's queue with the traffic of the source's queue.
fn has_tight_length(source: &Value, target: &Value) -> bool {
    let per_second = source["message_stats"]["publish_details"]["rate"].as_f64().unwrap_or(0.0) as u64;
    let messages = MIN_BURST.max(per_second.saturating_mul(HOP_MS) / 1_000);
    let size = source["message_bytes"].as_u64().and_then(|bytes| bytes.checked_div(source["messages"].as_u64()?));
    let bytes = messages.saturating_mul(size.unwrap_or(ASSUMED_SIZE));
    is_below(target, "max-length", messages) || is_below(target, "max-length-bytes", bytes)
}

fn has_tight_ttl(target: &Value) -> bool {
    is_below(target, "message-ttl", HOP_MS)
}

fn is_below(queue: &Value, key: &str, needed: u64) -> bool {
    least(queue, key).is_some_and(|limit| limit < needed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn limited(key: &str, limit: u64) -> Value {
        json!({"effective_policy_definition": {key: limit}})
    }

    #[test]
    fn a_length_limit_is_tight_if_a_burst_or_the_traffic_of_one_hop_exceeds_it() {
        let idle = json!({"messages": 0, "message_bytes": 0});
        let busy = json!({"message_stats": {"publish_details": {"rate": 2500.5}}});
        let large = json!({"messages": 2, "message_bytes": 200_000});
        let verdicts = |target: Value| [&idle, &busy, &large].map(|source| has_tight_length(source, &target));

        assert_eq!(verdicts(json!({})), [false; 3]);
        assert_eq!(verdicts(limited("max-length", 10)), [true; 3]);
        assert_eq!(verdicts(limited("max-length", 100)), [false, true, false]);
        assert_eq!(verdicts(limited("max-length-bytes", 5_000_000)), [false, false, true]);
    }

    #[test]
    fn a_time_to_live_is_tight_below_one_second() {
        assert_eq!([0, 999, 1_000].map(|ms| has_tight_ttl(&limited("message-ttl", ms))), [true, true, false]);
    }
}
