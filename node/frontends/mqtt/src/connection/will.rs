//! A connection's will (section 3.1.2.5), and its copy in the metadata.
//!
//! The copy is written before CONNACK, and deleted once the will is published or discarded. If the node fails in
//! between, the copy is [orphaned](crate::orphaned_wills).

use std::sync::Arc;

use bytes::Bytes;
use warren_broker::clock::now_ms;
use warren_broker::{PublishOptions, Publisher};
use warren_metastore::machine::Write;
use warren_metastore::records::MqttWill;
use warren_metastore::tree::MAX_PAYLOAD;
use warren_proto::message::{Message, MqttAttributes};
use warren_proto::mqtt::{Connect, Qos, Reason};

use super::close::{awaited_in_vain, take_turn};
use super::open::will_delay;
use super::state::{Storage, Will};
use super::{Connection, queued};
use crate::fault::Fault;
use crate::flows::Identity;
use crate::held_wills;
use crate::retained::STORE_TIMEOUT;

/// Bytes of a will that can be stored. The rest of a record is for its other fields.
const MAX_STORED: usize = MAX_PAYLOAD - 4096;

impl Connection {
    /// Takes the will of a CONNECT. It counts only once CONNACK is sent.
    pub(super) async fn accept_will(&mut self, connect: &Connect<'_>) {
        let Some(will) = connect.will else { return };
        let origin = if will.qos == Qos::Two { Identity::random().origin } else { 0 };
        let attributes = MqttAttributes { qos: will.qos, retain: will.retain, origin, ..MqttAttributes::default() };
        let envelope = self.envelope(will.topic, attributes, will.properties);
        let message = Message::from_mqtt(&envelope, Bytes::copy_from_slice(will.payload), now_ms);

        let storage = match self.check_storable(&message).await {
            Ok(()) => Storage::Pending,
            Err(fault) => {
                tracing::info!(client_id = &*self.client_id, reason = fault.text, "will not stored");
                Storage::Never
            }
        };
        self.will.accept(message, will_delay(connect), storage);
    }

    /// Another node cannot ask a token or a backend about this client, so only a will that is allowed now is stored.
    async fn check_storable(&mut self, will: &Message) -> Result<(), Fault> {
        if will.encoded_len() > MAX_STORED {
            return Err(Fault::new(Reason::QUOTA_EXCEEDED, "it is over 1 MiB"));
        }
        self.route_waiting(will).await.map(drop)
    }

    /// The write that stores this connection's will, or else cancels the will that an earlier connection has left on a
    /// failed node. Once it is applied, call [`note_stored`](super::state::WillSlot::note_stored).
    pub(super) fn store_will(&self) -> Option<Write> {
        let vhost = &self.caller.vhost;
        let Some(will) = self.will.get().filter(|will| will.storage() != Storage::Never) else {
            let earlier = MqttWill::owner_of(&self.mqtt.broker.metadata().tree(), vhost, &self.client_id);
            return earlier.map(|_| MqttWill::cancel(vhost, &self.client_id));
        };
        let user = &self.caller.user;
        let record = MqttWill {
            message: will.encode(),
            delay: will.delay(),
            internal_user: user.is_internal().then(|| user.name.to_string()),
            ..MqttWill::default()
        };
        Some(record.owned_by(self.session.id()).put(vhost, &self.client_id))
    }

    /// The deletion of this connection's stored will, if it has one.
    pub(super) fn delete_will(&self) -> Option<Write> {
        let vhost = &self.caller.vhost;
        let (owner, revision) = MqttWill::owner_of(&self.mqtt.broker.metadata().tree(), vhost, &self.client_id)?;
        (owner == self.session.id()).then(|| MqttWill::delete(vhost, &self.client_id, revision))
    }

    /// Runs [`check_will`](Self::check_will) no more often than the sweeps that take wills over.
    pub(super) fn watch_will(&mut self) -> Result<(), Fault> {
        if !self.will.start_check() {
            return Ok(());
        }
        self.will.get().map_or(Ok(()), |will| self.check_will(will))
    }

    /// Fails if this connection no longer owns its stored will. Subscribers may then believe that the client is offline,
    /// until it connects again.
    fn check_will(&self, will: &Will) -> Result<(), Fault> {
        let owner = || MqttWill::owner_of(&self.mqtt.broker.metadata().tree(), &self.caller.vhost, &self.client_id);
        if will.storage() != Storage::Stored || owner().is_some_and(|(owner, _)| owner == self.session.id()) {
            return Ok(());
        }
        if self.is_replaced() {
            return Err(Fault::replaced());
        }
        let text = "another node took over the will while this node was unreachable";
        Err(Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, text))
    }

    /// Publishes the will, or leaves it in the session's record until its delay is over.
    pub(super) async fn publish_will(&mut self, mut will: Will, stopping: bool) -> Result<(), Fault> {
        self.check_will(&will)?;
        // The expiry of a token is one of the reasons for a will, and must not also forbid it.
        if self.caller.user.has_token() {
            let broker = Arc::clone(&self.mqtt.broker);
            self.publisher = Publisher::new(broker, self.caller.user.without_expiry(), Arc::clone(&self.caller.vhost));
        }
        self.route_waiting(will.message()).await?;
        let delay = will.delay().min(self.record.expiry());
        if delay > 0 && self.record.is_stored() {
            self.record.delay_will(will.encode(), delay);
            return Ok(());
        }
        // The will waits for current routes like any publish, but the other members of a group need not.
        self.gate.arm();
        if self.gate.is_behind() {
            self.release_shares(false);
        }

        let mqtt = Arc::clone(&self.mqtt);
        let lines = Arc::clone(&self.writes);
        let retained = will.message().mqtt_attributes().retain;
        if retained && lines.closing.is_busy() {
            self.cancel_consumers();
        }
        let turn = if retained { take_turn(&mqtt, &lines, &mut self.claim).await } else { None };
        will.set_received_at(now_ms());
        Box::pin(self.confirm_will(&will, stopping)).await?;
        drop(turn);
        if !stopping {
            mqtt.broker.metadata().await_routes(&self.caller.vhost).await;
        }
        let mut route = self.route_waiting(will.message()).await?;
        held_wills::hold(&mqtt.broker, &self.caller.vhost, &mut route, will.message());
        if !route.queues.is_empty() {
            self.will.note_sent(&will);
        }
        Ok(self.session.submit(&route, queued(will.message()), PublishOptions { token: None, mandatory: false })?)
    }

    /// Retains the will if it asks for that, and fails if the client has connected elsewhere without this node knowing.
    /// Without a majority that cannot be checked, and the will is published all the same.
    async fn confirm_will(&mut self, will: &Will, stopping: bool) -> Result<(), Fault> {
        let mqtt = Arc::clone(&self.mqtt);
        let _writing = self.claim.writing();

        // Catch up with the metadata to learn of a takeover, and wait briefly even without a majority. A node that
        // resumes after a stall needs a moment to find its peers, and its clients are the likeliest to have connected
        // elsewhere.
        let fence = mqtt.broker.metadata().fence(STORE_TIMEOUT);
        let current = tokio::select! {
            biased;
            () = mqtt.outage_lasts(|| STORE_TIMEOUT) => false,
            () = awaited_in_vain(&mqtt, &mut self.claim, stopping) => false,
            fenced = fence => fenced.is_ok(),
        };
        if self.is_replaced() {
            return Err(Fault::replaced());
        }
        self.check_will(will)?;

        let will = will.message();
        let guard = self.epoch_guard();
        let retaining = mqtt.retain_will(&self.caller.vhost, will, &guard);
        let result = if current { Some(retaining.await) } else { mqtt.with_majority(retaining).await };
        if result.is_none() && will.mqtt_attributes().retain && mqtt.settings.retain {
            mqtt.count_not_retained(1);
            if mqtt.warnings.retain_failed.is_due() {
                tracing::warn!(client_id = &*self.client_id, "failed to retain will: no majority");
            }
        }
        result.unwrap_or(Ok(()))
    }

    /// Stops deliveries, so that shared subscriptions go to their other members. The session stays open for the will.
    fn cancel_consumers(&mut self) {
        let tags: Vec<Vec<u8>> = self.session.consumed().map(|(tag, _)| tag.to_vec()).collect();
        for tag in tags {
            self.session.cancel(&tag);
        }
        self.session.flush();
    }
}
