//! Ends a connection: its will, its session and its socket.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use warren_broker::PublishOptions;
use warren_broker::clock::now_ms;
use warren_broker::queue_rpc::client_ids::ClientIdGuard;
use warren_connection::{Transport, log_client};
use warren_metastore::machine::Write;
use warren_proto::egress::FrameSink;
use warren_proto::message::Message;
use warren_proto::mqtt::{Properties, Reason, Version, write};

use super::waiting::unless_taken_over;
use super::{Connection, Will, queued};
use crate::fault::{End, Fault};
use crate::held_wills;
use crate::retained::STORE_TIMEOUT;
use crate::service::Mqtt;
use crate::sessions;
use crate::stats::MqttStats;
use crate::transport::{close, write_or_mute};
use crate::writes::{Turn, Writes};

/// How long a connection waits for queues to apply its end. They still do afterwards.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// The reasons for a disconnect that are not the client's fault.
const FORCED: [Reason; 3] = [Reason::SERVER_SHUTTING_DOWN, Reason::ADMINISTRATIVE_ACTION, Reason::SESSION_TAKEN_OVER];

impl Connection {
    pub(super) async fn finish(mut self: Box<Self>, end: End) {
        self.write_acks();
        let committed = Box::pin(self.commit()).await;
        self.session.flush();
        let stopping = matches!(&end, End::Error(fault) if fault.reason == Reason::SERVER_SHUTTING_DOWN);
        let has_left = matches!(end, End::Lost(_));
        let reason = self.announce(committed.map_or_else(End::Error, |()| end));
        // The will may wait in line for long, and the crowd needs the descriptors to come back.
        if self.writes.closing.is_busy() && (has_left || reason == Reason::KEEP_ALIVE_TIMEOUT) {
            self.transport.release_socket();
        }

        if let Some(will) = self.will.take()
            && let Err(fault) = self.publish_will(*will, stopping).await
        {
            tracing::warn!(client_id = &*self.client_id, reason = fault.text, "will not published");
        }
        // Normally the session is saved before the socket closes, so that a client that reconnects finds it. If many
        // sessions wait to be saved, close at once: the claim on the client identifier still makes a new connection
        // wait for the save.
        if self.writes.closing.is_busy() {
            self.release_while(move |transport| close(transport, reason)).await;
        } else {
            close(self.release().await, reason).await;
        }
    }

    fn announce(&mut self, end: End) -> Reason {
        let client = &self.registration.shared.connection().info;
        let client_id = &*self.client_id;
        match &end {
            End::Disconnected => log_client!(info, client, client_id, "MQTT connection closed"),
            End::Lost(error) => log_client!(info, client, client_id, %error, "MQTT connection lost"),
            End::Error(fault) => {
                let code = fault.reason.0;
                if FORCED.contains(&fault.reason) {
                    log_client!(warn, client, client_id, code, reason = fault.text, "MQTT client disconnected");
                } else {
                    log_client!(error, client, client_id, code, reason = fault.text, "MQTT client disconnected");
                }
            }
        }
        let End::Error(fault) = end else { return Reason::SUCCESS };
        self.mqtt.broker.stats().totals::<MqttStats>().disconnected(fault.reason);
        if self.version == Version::V5 {
            let properties = fault.properties(self.encoder.max_packet_size);
            write::disconnect(self.transport.output.buffer(), fault.reason, Properties(&properties));
        }
        write_or_mute(&mut self.transport);
        fault.reason
    }

    /// Publishes the will, or leaves it in the session's record until its delay is over.
    async fn publish_will(&mut self, Will { message, delay }: Will, stopping: bool) -> Result<(), Fault> {
        self.route_waiting(&message).await?;
        if let (delay @ 1.., Some(stored)) = (delay.min(self.expiry), &mut self.record) {
            stored.record.will = [&message.head()[..], message.body()].concat();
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
        let retained = message.mqtt_attributes().retain;
        if retained && lines.closing.is_busy() {
            self.cancel_consumers();
        }
        let turn = if retained { take_turn(&mqtt, &lines, &mut self.claim).await } else { None };
        let message = message.with_received_at(now_ms());
        Box::pin(self.confirm_will(&message, stopping)).await?;
        drop(turn);
        if !stopping {
            mqtt.broker.metadata().await_routes(&self.caller.vhost).await;
        }
        let mut route = self.route_waiting(&message).await?;
        held_wills::hold(&mqtt.broker, &self.caller.vhost, &mut route, &message);
        Ok(self.session.submit(&route, queued(&message), PublishOptions { token: None, mandatory: false })?)
    }

    /// Retains the will if it asks for that, and fails if the client has connected elsewhere without this node knowing.
    /// Without a majority that cannot be checked, and the will is published all the same.
    async fn confirm_will(&mut self, will: &Message, stopping: bool) -> Result<(), Fault> {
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
        let guard = self.epoch_guard();
        let retaining = mqtt.retain_will(&self.caller.vhost, will, &guard);
        let result = if current { Some(retaining.await) } else { mqtt.with_majority(retaining).await };
        if result.is_none() && will.mqtt_attributes().retain && mqtt.warnings.retain_failed.is_due() {
            tracing::warn!(client_id = &*self.client_id, "failed to retain will: no majority");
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

    /// Saves or deletes the session, and only then lets go of the client identifier.
    pub(super) async fn release(self: Box<Self>) -> Transport {
        self.release_while(std::future::ready).await
    }

    async fn release_while<F: Future>(mut self: Box<Self>, meanwhile: impl FnOnce(Transport) -> F) -> F::Output {
        let writes = self.last_writes();
        let lines = Arc::clone(&self.writes);
        let vhost = Arc::clone(&self.caller.vhost);
        let Connection { mqtt, session, transport, record, client_id, mut claim, registration, assignments, .. } =
            *self;
        let closed = session.close();

        let releasing = async move {
            // For a session without a record, skip the writes while there is no majority. The periodic sweeps delete
            // what it leaves behind.
            let saves = record.is_some() || (!writes.is_empty() && mqtt.broker.metadata().has_majority());
            let turn = if saves { take_turn(&mqtt, &lines, &mut claim).await } else { None };
            let writing = claim.writing();
            let mut saving = std::pin::pin!(async {
                if saves {
                    match Box::pin(mqtt.write(&vhost, writes)).await {
                        Ok(()) => record.iter().for_each(|record| mqtt.schedule(record)),
                        Err(fault) => {
                            tracing::warn!(
                                client_id = &*client_id,
                                reason = fault.text,
                                "failed to release MQTT session"
                            )
                        }
                    }
                }
                drop((turn, writing));
                if let (Ok(_), Some(assignments)) = (timeout(TEARDOWN_TIMEOUT, closed).await, assignments) {
                    mqtt.mark_settled(&vhost, assignments.into_settled());
                }
            });
            tokio::select! {
                () = &mut saving => drop((registration, claim)),
                // Release the client identifier before the save has finished. The writes are conditional, so they
                // cannot overwrite what the client's next connection stores.
                () = awaited_in_vain(&mqtt, &mut claim, false) => {
                    drop((registration, claim));
                    saving.await;
                }
            }
        };

        tokio::join!(releasing, meanwhile(transport)).1
    }

    fn last_writes(&mut self) -> Vec<Write> {
        if let Some(deferred) = self.deferred.take() {
            return [self.fence()].into_iter().chain(deferred).collect();
        }
        let queues = self.queues.iter().flatten();
        let Some(stored) = &mut self.record else {
            return queues.filter(|queue| !queue.durable).map(sessions::delete_queue).collect();
        };
        if self.expiry == 0 {
            let record = stored.require_created(stored.create_revision).and(sessions::delete_record(stored));
            return queues.map(sessions::delete_queue).chain([record]).collect();
        }
        stored.record.expiry = self.expiry;
        stored.record.disconnected_ms = Some(now_ms());
        self.save_record().into_iter().chain(sessions::change_expiry(&self.queues, self.expiry)).collect()
    }
}

/// Resolves once the majority is lost, if a successor or the node's stop waits for this connection.
async fn awaited_in_vain(mqtt: &Mqtt, claim: &mut ClientIdGuard, stopping: bool) {
    if !stopping && !claim.takeover.is_terminated() {
        let _ = (&mut claim.takeover).await;
    }
    mqtt.majority_lost().await;
}

async fn take_turn<'a>(mqtt: &Mqtt, lines: &'a Writes, claim: &mut ClientIdGuard) -> Turn<'a> {
    unless_taken_over(claim, lines.closing.turn_with_majority(mqtt)).await
}
