//! When a disconnected session ends. Time in which the cluster was stopped does not count, since no client could
//! connect.
//!
//! A standby does not know when its primary was stopped. The sessions that it has copied therefore count from its
//! promotion, as `x-expires` does.

use warren_broker::Broker;
use warren_broker::clock::now_ms;
use warren_metastore::records::{MqttSession, Standby, StandbyOrigin, StandbyRole};
use warren_metastore::tree::Tree;

/// Computes the deadlines of sessions. It reads the metadata once, so use one for a whole sweep.
pub struct Expiry<'a> {
    broker: &'a Broker,
    promotion: Option<Promotion>,
}

impl<'a> Expiry<'a> {
    pub fn new(broker: &'a Broker) -> Self {
        Expiry { broker, promotion: Promotion::latest(&broker.metadata().tree()) }
    }

    /// The cluster time at which a session expires; `None` if it is connected or never expires.
    pub fn expires_ms(&self, record: &MqttSession) -> Option<u64> {
        Some(record.expires_ms()?.saturating_add(self.uncounted_ms(record)?))
    }

    /// For how long a session's client has been away, as far as that time counts; `None` if it is connected.
    pub fn away_ms(&self, record: &MqttSession) -> Option<u64> {
        Some(now_ms().saturating_sub(record.disconnected_ms?).saturating_sub(self.uncounted_ms(record)?))
    }

    /// The time since a session's disconnect in which its client could not have returned.
    fn uncounted_ms(&self, record: &MqttSession) -> Option<u64> {
        let disconnected_ms = record.disconnected_ms?;
        let promotion =
            self.promotion.as_ref().filter(|promotion| promotion.vhosts.binary_search(&record.vhost).is_ok());
        let since_ms = promotion.map_or(disconnected_ms, |promotion| promotion.at_ms.max(disconnected_ms));

        Some((since_ms - disconnected_ms).saturating_add(self.broker.clock().stopped_ms_since(since_ms)))
    }

    /// A session's next deadline. It does not end before its will is published.
    pub fn due_ms(&self, record: &MqttSession) -> Option<u64> {
        record.will_due_ms.or_else(|| self.expires_ms(record))
    }
}

struct Promotion {
    at_ms: u64,
    /// The virtual hosts that the promotion has opened, sorted.
    vhosts: Vec<String>,
}

impl Promotion {
    fn latest(tree: &Tree) -> Option<Self> {
        let standby = Standby::get(tree).ok()??;
        // A cluster that follows again has overwritten the time of its promotion. Its epoch began no earlier.
        let at_ms = if standby.role() == StandbyRole::Promoted { standby.measured_ms } else { standby.epoch };
        Some(Promotion { at_ms, vhosts: StandbyOrigin::get(tree).ok()?.followed_vhosts })
    }
}
