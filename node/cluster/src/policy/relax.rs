//! Changes a queue's settings only where that keeps more messages, for a leader whose metadata may be outdated.

use warren_proto::peer::StreamConfig;
use warren_queues::quorum::{Config, Overflow};

/// `current`, with each rule of `wanted` that drops fewer messages.
pub fn relaxed_quorum_config(current: &Config, wanted: &Config) -> Config {
    Config {
        delivery_limit: higher(current.delivery_limit, wanted.delivery_limit),
        max_length: higher(current.max_length, wanted.max_length),
        max_length_bytes: higher(current.max_length_bytes, wanted.max_length_bytes),
        message_ttl_ms: higher(current.message_ttl_ms, wanted.message_ttl_ms),
        overflow: if wanted.overflow == Overflow::RejectPublish { wanted.overflow } else { current.overflow },
        dead_letter: current.dead_letter.as_ref().or(wanted.dead_letter.as_ref()).cloned(),
        ..current.clone()
    }
}

/// `current`, with each retention limit of `wanted` that is higher.
pub fn relaxed_stream_config(current: StreamConfig, wanted: StreamConfig) -> StreamConfig {
    StreamConfig {
        max_bytes: higher(current.max_bytes, wanted.max_bytes),
        max_age_ms: higher(current.max_age_ms, wanted.max_age_ms),
        ..current
    }
}

/// `None` is no limit.
fn higher<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
    Some(a?.max(b?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queues_limits_only_rise() {
        let config =
            |max_length, message_ttl_ms, overflow| Config { max_length, message_ttl_ms, overflow, ..Config::default() };
        let one = config(Some(5), None, Overflow::RejectPublish);
        let other = config(Some(9), Some(1), Overflow::DropHead);

        let relaxed = config(Some(9), None, Overflow::RejectPublish);
        assert_eq!(relaxed_quorum_config(&one, &other), relaxed);
        assert_eq!(relaxed_quorum_config(&other, &one), relaxed);
    }

    #[test]
    fn a_streams_retention_only_grows() {
        let config = |max_bytes, max_age_ms| StreamConfig { max_bytes, max_age_ms, ..StreamConfig::default() };
        assert_eq!(relaxed_stream_config(config(Some(9), Some(1)), config(Some(5), None)), config(Some(9), None));
    }
}
