//! Holds back the deliveries of an MQTT session's queue while it has an unsynced QoS 2 message.
//!
//! A session records a QoS 2 message as sent before its client has read it, and drops later copies. If a power cut
//! then took the message from the queue, the publisher's resend would be the only copy, and be dropped.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use warren_metastore::records::MqttSession;
use warren_proto::ids::SessionRef;
use warren_proto::message::Message;
use warren_proto::mqtt::Qos;

use super::queue::ClassicQueue;
use crate::queue_rpc::protocol::QueueEvent;

impl ClassicQueue {
    /// Whether a durable message with this head may be delivered only once it is synced.
    pub(super) fn is_delivered_synced(&self, head: &[u8]) -> bool {
        MqttSession::is_session_queue(&self.record.name)
            && Message::parse(Bytes::copy_from_slice(head)).is_ok_and(|head| head.mqtt_attributes().qos == Qos::Two)
    }

    /// Makes later deliveries wait until what was appended so far is synced.
    pub(super) fn hold_deliveries(self: &Arc<Self>) {
        self.delivery_holds.fetch_add(1, SeqCst);
        let queue = Arc::clone(self);
        self.cx.store.after_writes(move || _ = queue.delivery_holds.fetch_sub(1, SeqCst));
    }

    /// Sends a delivery behind the holds. The store runs its callbacks in order, and a waiting delivery is a hold
    /// itself, so none overtakes another.
    pub(super) fn send_delivery(self: &Arc<Self>, session: SessionRef, delivery: QueueEvent) {
        if self.delivery_holds.load(SeqCst) == 0 {
            return self.send(session, delivery);
        }
        self.delivery_holds.fetch_add(1, SeqCst);
        let queue = Arc::clone(self);
        self.cx.store.after_buffered_writes(move || {
            queue.send(session, delivery);
            queue.delivery_holds.fetch_sub(1, SeqCst);
        });
    }
}
