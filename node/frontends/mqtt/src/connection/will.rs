//! A connection's will (section 3.1.2.5), and its copy in the metadata.
//!
//! The copy is written before CONNACK, and deleted once the will is published or discarded. If the node fails in
//! between, the copy is [orphaned](crate::orphaned_wills).

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;
use warren_broker::clock::now_ms;
use warren_broker::feature_flags::Release;
use warren_broker::{PublishOptions, Publisher};
use warren_metastore::machine::Write;
use warren_metastore::records::MqttWill;
use warren_metastore::tree::MAX_PAYLOAD;
use warren_proto::message::{Message, MqttAttributes};
use warren_proto::mqtt::{Connect, Qos, Reason};

use super::close::{awaited_in_vain, take_turn};
use super::open::will_delay;
use super::{Connection, queued};
use crate::fault::Fault;
use crate::flows::Identity;
use crate::retained::STORE_TIMEOUT;
use crate::{held_wills, sweeper};

/// Bytes of a will that can be stored. The rest of a record is for its other fields.
const MAX_STORED: usize = MAX_PAYLOAD - 4096;

pub struct Will {
    message: Message,
    /// In seconds.
    pub delay: u32,
    storage: Storage,
    /// When the timer last looked who owns the stored copy.
    checked_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Storage {
    /// Only this connection has the will.
    Never,
    Pending,
    Stored,
}

impl Connection {
    /// Takes the will of a CONNECT. It counts only once CONNACK is sent.
    pub(super) async fn accept_will(&mut self, connect: &Connect<'_>) {
        let Some(will) = connect.will else { return };
        let origin = if will.qos == Qos::Two { Identity::random().origin } else { 0 };
        let attributes = MqttAttributes { qos: will.qos, retain: will.retain, origin, ..MqttAttributes::default() };
        let envelope = self.envelope(will.topic, attributes, will.properties);
        let message = Message::from_mqtt(&envelope, Bytes::copy_from_slice(will.payload), now_ms);

        let mut storage = Storage::Never;
        if self.mqtt.broker.feature_flags().has(Release::V0_10) {
            match self.check_storable(&message).await {
                Ok(()) => storage = Storage::Pending,
                Err(fault) => tracing::info!(client_id = &*self.client_id, reason = fault.text, "will not stored"),
            }
        }
        self.will = Some(Box::new(Will { message, delay: will_delay(connect), storage, checked_at: Instant::now() }));
    }

    /// Another node cannot ask a token or a backend about this client, so only a will that is allowed now is stored.
    async fn check_storable(&mut self, will: &Message) -> Result<(), Fault> {
        if will.encoded_len() > MAX_STORED {
            return Err(Fault::new(Reason::QUOTA_EXCEEDED, "it is over 1 MiB"));
        }
        self.route_waiting(will).await.map(drop)
    }

    /// The write that stores this connection's will, or else cancels the will that an earlier connection has left on a
    /// failed node. Once it is applied, call [`will_stored`](Self::will_stored).
    pub(super) fn store_will(&self) -> Option<Write> {
        let vhost = &self.caller.vhost;
        let Some(will) = self.will.as_ref().filter(|will| will.storage != Storage::Never) else {
            let earlier = MqttWill::owner_of(&self.mqtt.broker.metadata().tree(), vhost, &self.client_id);
            return earlier.map(|_| MqttWill::cancel(vhost, &self.client_id));
        };
        let user = &self.caller.user;
        let record = MqttWill {
            message: [&will.message.head()[..], will.message.body()].concat(),
            delay: will.delay,
            internal_user: user.is_internal().then(|| user.name.to_string()),
            ..MqttWill::default()
        };
        Some(record.owned_by(self.session.id()).put(vhost, &self.client_id))
    }

    pub(super) fn will_stored(&mut self) {
        if let Some(will) = self.will.as_mut().filter(|will| will.storage == Storage::Pending) {
            will.storage = Storage::Stored;
        }
    }

    /// The deletion of this connection's stored will, if it has one.
    pub(super) fn delete_will(&self) -> Option<Write> {
        let vhost = &self.caller.vhost;
        let (owner, revision) = MqttWill::owner_of(&self.mqtt.broker.metadata().tree(), vhost, &self.client_id)?;
        (owner == self.session.id()).then(|| MqttWill::delete(vhost, &self.client_id, revision))
    }

    /// Runs [`check_will`](Self::check_will) no more often than the sweeps that take wills over.
    pub(super) fn watch_will(&mut self) -> Result<(), Fault> {
        let Some(will) = self.will.as_mut().filter(|will| will.checked_at.elapsed() >= sweeper::INTERVAL) else {
            return Ok(());
        };
        will.checked_at = Instant::now();
        self.will.iter().try_for_each(|will| self.check_will(will))
    }

    /// Fails if this connection no longer owns its stored will. Subscribers may then believe that the client is offline,
    /// until it connects again.
    fn check_will(&self, will: &Will) -> Result<(), Fault> {
        let owner = || MqttWill::owner_of(&self.mqtt.broker.metadata().tree(), &self.caller.vhost, &self.client_id);
        if will.storage != Storage::Stored || owner().is_some_and(|(owner, _)| owner == self.session.id()) {
            return Ok(());
        }
        if self.is_replaced() {
            return Err(Fault::replaced());
        }
        let text = "another node took over the will while this node was unreachable";
        Err(Fault::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, text))
    }

    /// Publishes the will, or leaves it in the session's record until its delay is over.
    pub(super) async fn publish_will(&mut self, will: Will, stopping: bool) -> Result<(), Fault> {
        self.check_will(&will)?;
        // The expiry of a token is one of the reasons for a will, and must not also forbid it.
        if self.caller.user.has_token() {
            let broker = Arc::clone(&self.mqtt.broker);
            self.publisher = Publisher::new(broker, self.caller.user.without_expiry(), Arc::clone(&self.caller.vhost));
        }
        self.route_waiting(&will.message).await?;
        if let (delay @ 1.., Some(stored)) = (will.delay.min(self.expiry), &mut self.record) {
            stored.record.will = [&will.message.head()[..], will.message.body()].concat();
            stored.record.will_due_ms = Some(now_ms() + u64::from(delay) * 1000);
            return Ok(());
        }
        // The will waits for current routes like any publish, but the other members of a group need not.
        self.gate.arm();
        if self.gate.is_behind() {
            self.release_shares(false);
        }

        let mqtt = Arc::clone(&self.mqtt);
        let lines = Arc::clone(&self.writes);
        let retained = will.message.mqtt_attributes().retain;
        if retained && lines.closing.is_busy() {
            self.cancel_consumers();
        }
        let turn = if retained { take_turn(&mqtt, &lines, &mut self.claim).await } else { None };
        let will = Will { message: will.message.with_received_at(now_ms()), ..will };
        Box::pin(self.confirm_will(&will, stopping)).await?;
        drop(turn);
        if !stopping {
            mqtt.broker.metadata().await_routes(&self.caller.vhost).await;
        }
        let mut route = self.route_waiting(&will.message).await?;
        held_wills::hold(&mqtt.broker, &self.caller.vhost, &mut route, &will.message);
        self.is_will_in_flight = will.storage == Storage::Stored && !route.queues.is_empty();
        Ok(self.session.submit(&route, queued(&will.message), PublishOptions { token: None, mandatory: false })?)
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

        let will = &will.message;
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
