//! A connection's entry in the node's listings, and its part in the MQTT metrics.

use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;
use warren_broker::ConnectionInfo;
use warren_broker::access::Revoked;
use warren_broker::operations::Context;

use crate::stats::{MqttState, MqttStats};

/// Whatever it adds to the node's totals, it takes back when it is dropped.
pub struct Registration {
    shared: warren_connection::Registration,
    /// The unfinished QoS 2 flows that the totals count for this connection.
    qos2_flows: u64,
}

impl Registration {
    pub fn new(shared: warren_connection::Registration) -> Self {
        shared.broker().stats().totals::<MqttStats>().connections.fetch_add(1, Relaxed);
        Registration { shared, qos2_flows: 0 }
    }

    /// The client, as listings and logs show it.
    pub fn client(&self) -> &ConnectionInfo {
        &self.shared.connection().info
    }

    /// Returns whether the user's permissions may have changed since the last call. Fails if its access has ended.
    #[inline]
    pub fn check_access(&mut self, caller: &Context) -> Result<bool, Revoked> {
        self.shared.check_access(caller)
    }

    /// When to call [`check_access`](Self::check_access) even if nothing else happens.
    pub fn access_expiry(&self) -> Option<Instant> {
        self.shared.access_expiry()
    }

    pub fn report_unfinished(&self, publishes: usize, deliveries: usize) {
        if let Some(state) = self.shared.connection().protocol_state::<MqttState>() {
            state.unconfirmed.store(publishes as u32, Relaxed);
            state.unacknowledged.store(deliveries as u32, Relaxed);
        }
    }

    pub fn report_qos2_flows(&mut self, count: u64) {
        let change = count.wrapping_sub(std::mem::replace(&mut self.qos2_flows, count));
        if change != 0 {
            self.shared.broker().stats().totals::<MqttStats>().qos2_flows.fetch_add(change, Relaxed);
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.report_qos2_flows(0);
        self.shared.broker().stats().totals::<MqttStats>().connections.fetch_sub(1, Relaxed);
    }
}
