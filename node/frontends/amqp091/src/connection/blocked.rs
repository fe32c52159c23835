//! The notifications for a client that publishes during an alarm, or while its virtual host is at its quota. Its socket
//! is not read until that condition ends. Clients that only consume are not blocked, so queues can drain.

use warren_broker::alarms::Resource;
use warren_broker::quota::{self, Blockers};
use warren_proto::amqp091::{ConnectionBlocked, ShortStr};

/// The `connection.blocked` for a client of `vhost`. For alarms it has RabbitMQ's text.
pub fn notice(blockers: Blockers, vhost: &str) -> ConnectionBlocked {
    let names: Vec<&str> = blockers.alarms.iter().map(Resource::name).collect();
    let reason = if names.is_empty() { quota::reason(vhost) } else { format!("low on {}", names.join(" & ")) };
    ConnectionBlocked { reason: ShortStr::truncated(&reason) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_names_what_is_short() {
        let reason = |resources: &[Resource]| {
            notice(Blockers { alarms: resources.iter().copied().collect(), quota: true }, "shop").reason.to_string()
        };
        assert_eq!(reason(&[Resource::Memory]), "low on memory");
        assert_eq!(reason(&[Resource::Disk]), "low on disk");
        assert_eq!(reason(&Resource::ALL), "low on memory & disk");
        assert_eq!(reason(&[]), "the quota max-bytes is reached in vhost 'shop'");
    }
}
