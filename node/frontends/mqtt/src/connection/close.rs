//! Ends a connection: its will, its session and its socket.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use warren_broker::mqtt::client_ids::ClientIdGuard;
use warren_connection::{Transport, log_client};
use warren_metastore::machine::Write;
use warren_proto::egress::FrameSink;
use warren_proto::mqtt::{Frame, Properties, Reason, Version, kind, write};

use super::Connection;
use super::waiting::unless_taken_over;
use crate::fault::End;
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

        let mqtt = Arc::clone(&self.mqtt);
        let close_socket = move |mut transport: Transport| {
            if [Reason::SERVER_SHUTTING_DOWN, Reason::ADMINISTRATIVE_ACTION].contains(&reason) {
                count_unread_publishes(&mqtt, &mut transport);
            }
            close(transport, reason)
        };
        // Normally the session is saved before the socket closes, so that a client that reconnects finds it. If many
        // sessions wait to be saved, close at once: the claim on the client identifier still makes a new connection
        // wait for the save.
        if self.writes.closing.is_busy() {
            self.release_while(close_socket).await;
        } else {
            close_socket(self.release().await).await;
        }
    }

    fn announce(&mut self, end: End) -> Reason {
        let client = self.registration.client();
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

    /// Saves or deletes the session, and only then lets go of the client identifier.
    pub(super) async fn release(self: Box<Self>) -> Transport {
        self.release_while(std::future::ready).await
    }

    async fn release_while<F: Future>(mut self: Box<Self>, meanwhile: impl FnOnce(Transport) -> F) -> F::Output {
        let mut writes = self.last_writes();
        writes.extend(self.delete_will());
        let is_will_in_flight = self.will.is_in_flight();
        let lines = Arc::clone(&self.writes);
        let vhost = Arc::clone(&self.caller.vhost);
        let Connection { mqtt, session, transport, record, client_id, mut claim, registration, assignments, .. } =
            *self;
        let mut closed = session.close();

        let releasing = async move {
            // The stored will is the only safe copy until its queues have it, so its deletion waits for them.
            let mut teardown = None;
            if is_will_in_flight {
                teardown = Some(timeout(TEARDOWN_TIMEOUT, &mut closed).await.is_ok());
            }

            // For a session without a record, skip the writes while there is no majority. The periodic sweeps delete
            // what it leaves behind.
            let saves = record.is_stored() || (!writes.is_empty() && mqtt.broker.metadata().has_majority());
            let turn = if saves { take_turn(&mqtt, &lines, &mut claim).await } else { None };
            let writing = claim.writing();
            let mut saving = std::pin::pin!(async {
                if saves {
                    match Box::pin(mqtt.write(&vhost, writes)).await {
                        Ok(()) => record.stored().into_iter().for_each(|record| mqtt.schedule(record)),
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
                let has_ended = match teardown {
                    Some(has_ended) => has_ended,
                    None => timeout(TEARDOWN_TIMEOUT, closed).await.is_ok(),
                };
                if has_ended {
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
        if let Some(deferred) = self.record.take_deferred() {
            return [self.fence()].into_iter().chain(deferred).collect();
        }
        let queues = self.queues.iter();
        let Some(stored) = self.record.stored() else {
            return queues.filter(|queue| !queue.durable).map(sessions::delete_queue).collect();
        };
        if !self.record.is_persistent() {
            let record = stored.require_created(stored.create_revision).and(sessions::delete_record(stored));
            return queues.map(sessions::delete_queue).chain([record]).collect();
        }
        self.record.disconnect();
        let saved = self.record.save(&mut self.flows);
        saved.into_iter().chain(sessions::change_expiry(self.queues.both(), self.record.expiry())).collect()
    }
}

/// Counts the QoS 0 publishes that have crossed the broker's close. With a higher QoS, the client notices the missing
/// acknowledgement.
fn count_unread_publishes(mqtt: &Mqtt, transport: &mut Transport) {
    // The flags DUP and RETAIN are masked out, which leaves the packet's type and its QoS.
    const TYPE_AND_QOS: u8 = 0b1111_0110;
    let unread = transport.count_unread(|input| {
        let frame = Frame::split(input, mqtt.settings.max_packet_size).ok()??;
        Some(frame.kind & TYPE_AND_QOS == kind::PUBLISH)
    });
    mqtt.broker.sessions().count_dropped_publishes(unread);
}

/// Resolves once the majority is lost, if a successor or the node's stop waits for this connection.
pub(super) async fn awaited_in_vain(mqtt: &Mqtt, claim: &mut ClientIdGuard, stopping: bool) {
    if !stopping && !claim.takeover.is_terminated() {
        let _ = (&mut claim.takeover).await;
    }
    mqtt.majority_lost().await;
}

pub(super) async fn take_turn<'a>(mqtt: &Mqtt, lines: &'a Writes, claim: &mut ClientIdGuard) -> Turn<'a> {
    unless_taken_over(claim, lines.closing.turn_with_majority(mqtt)).await
}
