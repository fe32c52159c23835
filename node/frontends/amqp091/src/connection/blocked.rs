//! Blocks a client that publishes during a memory or disk alarm: its socket is not read until all alarms have ended.
//! Clients that only consume are not blocked, so queues can drain.

use tokio::sync::watch;
use warren_broker::alarms::{Alarms, Resource, Resources};
use warren_proto::amqp091::{ConnectionBlocked, ShortStr};

/// The state of a connection whose socket is not read because of an alarm.
pub struct Blocked {
    changes: watch::Receiver<Resources>,
}

impl Blocked {
    /// Starts to watch the alarms.
    pub fn new(alarms: &Alarms) -> Self {
        Blocked { changes: alarms.changes() }
    }

    /// Waits until no node has an alarm. Cancel safe.
    pub async fn over(&mut self) {
        if self.changes.wait_for(|short| short.is_empty()).await.is_err() {
            // The broker is shutting down, and that will close the connection.
            std::future::pending::<()>().await;
        }
    }
}

/// Waits for the end of a block, if there is one.
pub async fn over(blocked: &mut Option<Blocked>) {
    match blocked {
        Some(blocked) => blocked.over().await,
        None => std::future::pending().await,
    }
}

/// The `connection.blocked` for these alarms, with RabbitMQ's text.
pub fn notice(short: Resources) -> ConnectionBlocked {
    let names: Vec<&str> = short.iter().map(Resource::name).collect();
    ConnectionBlocked { reason: ShortStr::truncated(&format!("low on {}", names.join(" & "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_names_what_is_short() {
        let reason = |resources: &[Resource]| notice(resources.iter().copied().collect()).reason.to_string();
        assert_eq!(reason(&[Resource::Memory]), "low on memory");
        assert_eq!(reason(&[Resource::Disk]), "low on disk");
        assert_eq!(reason(&Resource::ALL), "low on memory & disk");
    }
}
