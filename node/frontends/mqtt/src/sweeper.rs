//! Does what falls due while no client is connected: delayed wills, and the expiry of sessions and retained messages.
//!
//! One node sweeps, the first by name that is up. Every write is conditional on the record that was read, so it does no
//! harm if two nodes sweep at once.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::time::Instant;
use warren_broker::access::Principal;
use warren_broker::clock::now_ms;
use warren_broker::metadata::WriteError;
use warren_broker::queue_rpc::registry::Sessions;
use warren_broker::{BrokerError, PublishOptions, Publisher, Session};
use warren_metastore::machine::Write;
use warren_metastore::records::{Invalid, MqttAssignment, MqttSession, Stored};
use warren_metastore::tree::Tree;
use warren_proto::message::Message;
use warren_proto::mqtt::Reason;

use crate::connection::queued;
use crate::expiry::Expiry;
use crate::fault::{Fault, is_fenced};
use crate::service::Mqtt;
use crate::writes::{Turn, Writes};
use crate::{retained, sessions};

const INTERVAL: Duration = Duration::from_secs(5);
/// Sweeps between two searches for expired retained messages. They are not delivered meanwhile.
const RETAINED_SWEEPS: u64 = 12;
/// Metadata writes in flight.
const CONCURRENCY: usize = 64;
/// How long a node has to publish a delayed will before another may.
const WILL_LEASE_MS: u64 = 15_000;
/// How long the sweeper waits for a will's queues to reply. The will is still sent to them after this timeout.
const WILL_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn run(mqtt: Weak<Mqtt>) {
    // Whether the last round spent the whole interval waiting for the majority to return. The next round then skips its
    // sleep, so that the outage is observed without a gap.
    let mut watched = false;
    for round in 0_u64.. {
        if !std::mem::take(&mut watched) {
            warren_env::tick::sleep(INTERVAL).await;
        }
        let Some(mqtt) = mqtt.upgrade() else { return };
        let broker = &mqtt.broker;
        let nodes = mqtt.broker.metadata().nodes();
        if mqtt.outage().is_some() {
            watched = tokio::time::timeout(INTERVAL, mqtt.majority_returns()).await.is_err();
            continue;
        }

        let leads =
            nodes.iter().map(|node| node.id).find(|node| broker.queue_transport().is_up(*node)) == Some(broker.me());
        mqtt.tidy(mqtt.sweep_takeovers(&broker.metadata().tree(), leads)).await;

        let expiry = Expiry::new(broker);
        let is_lost = |node| !broker.metadata().has_node(node) || broker.queue_transport().is_evicted(node);
        // Skip sessions while their line is busy. They may be waiting in it already, and would be handled
        // twice.
        let needs_work =
            |record: &Stored<MqttSession>, lines: &Writes| match (record.disconnected_ms, sessions::owner(record)) {
                (Some(_), _) if lines.expiring.is_busy() => false,
                (Some(_), _) => {
                    leads && expiry.due_ms(record).is_some_and(|due| due <= now_ms() + INTERVAL.as_millis() as u64)
                }
                (None, owner) if owner.node == broker.me() => {
                    !lines.closing.is_busy() && !broker.sessions().contains(owner)
                }
                (None, owner) => leads && is_lost(owner.node),
            };

        let vhosts: Vec<Arc<str>> =
            broker.metadata().projections().peek().vhosts().map(|vhost| vhost.name.clone()).collect();
        for vhost in vhosts.into_iter().filter(|vhost| !broker.metadata().is_standby_vhost(vhost)) {
            let tree = broker.metadata().tree();
            let lines = mqtt.writes_of(&vhost);
            let mut writes = Vec::new();
            for record in MqttSession::list(&tree, &vhost) {
                tokio::task::consume_budget().await;
                match record.disconnected_ms {
                    _ if !needs_work(&record, &lines) => {}
                    Some(_) => mqtt.schedule(&record),
                    None => writes.push(mark_disconnected(record)),
                }
            }
            if leads && round.is_multiple_of(RETAINED_SWEEPS) {
                expire_retained(&tree, &vhost, &mut writes).await;
            }
            // Ignore failed writes: a later sweep finds the same work again.
            futures_util::stream::iter(writes)
                .map(|write| broker.metadata().write(write))
                .buffer_unordered(CONCURRENCY)
                .count()
                .await;
            if leads {
                mqtt.tidy(MqttAssignment::evict(&tree, &vhost)).await;
            }
        }
    }
}

/// Starts the expiry of a session whose connection ended without saying so.
fn mark_disconnected(Stored { record, mod_revision, .. }: Stored<MqttSession>) -> Write {
    record.require_unchanged(mod_revision).and(MqttSession { disconnected_ms: Some(now_ms()), ..record }.put())
}

async fn expire_retained(tree: &Tree, vhost: &str, writes: &mut Vec<Write>) {
    let now = now_ms();
    retained::search(tree, vhost, "#", |stored, message| {
        if message.expires_at_ms().is_some_and(|at| at <= now) {
            writes.push(stored.expire(vhost, message.routing_key_str()));
        }
    })
    .await;
}

impl Mqtt {
    /// Sets a timer for a disconnected session's next deadline, unless a later sweep is in time for it.
    pub(crate) fn schedule(self: &Arc<Self>, record: &MqttSession) {
        let due_ms = Expiry::new(&self.broker).due_ms(record);
        let wait = due_ms.map(|due| Duration::from_millis((due + 1).saturating_sub(now_ms())));
        let Some(wait) = wait.filter(|wait| *wait <= INTERVAL * 2) else { return };
        let mqtt = Arc::clone(self);
        let vhost = record.vhost.clone();
        let client_id = record.client_id.clone();
        tokio::spawn(async move {
            tokio::time::sleep(wait).await;
            let lines = mqtt.writes_of(&vhost);
            let turn = lines.expiring.turn_with_majority(&mqtt).await;
            if let Err(fault) = Box::pin(mqtt.apply_deadlines(&vhost, &client_id, turn)).await {
                tracing::debug!(vhost, client_id, reason = fault.text, "MQTT session left to the next sweep");
            }
        });
    }

    /// Publishes a session's will if that is due, and ends the session if it has expired.
    pub(crate) async fn apply_deadlines(&self, vhost: &str, client_id: &str, mut turn: Turn<'_>) -> Result<(), Fault> {
        // Do nothing on a standby. The timer may have been set while this cluster was the primary.
        if self.broker.metadata().is_standby_vhost(vhost) {
            return Ok(());
        }

        let expiry = Expiry::new(&self.broker);
        let has_passed = |deadline: Option<u64>| deadline.is_some_and(|at| at <= now_ms());
        let stored = self.record_of(vhost, client_id)?.filter(|record| has_passed(expiry.due_ms(record)));
        let Some(Stored { mut record, mod_revision, create_revision, .. }) = stored else { return Ok(()) };
        let mut guard = record.require_unchanged(mod_revision);
        if record.will_due_ms.is_some() {
            // Take a lease on the will by postponing its due time. The will stays stored until it is published, because
            // this node may die, or not learn that its write has committed.
            record.will_due_ms = Some(now_ms() + WILL_LEASE_MS);
            self.write(vhost, vec![guard, record.put()]).await?;
            // Make the remaining writes conditional on this being the same session. If this node stalls now, the client
            // may reconnect before the will is retained.
            guard = record.require_created(create_revision);
            let will = std::mem::take(&mut record.will);
            match self.publish_stored_will(&record, will, &guard, turn.take()).await {
                // This cluster has become a standby meanwhile, and its frozen queues accept no messages. The record has
                // the only copy of the will, so it stays for the next primary.
                Ok(false) if self.broker.metadata().is_standby_vhost(vhost) => return Ok(()),
                Ok(_) => {}
                Err(fault) => tracing::warn!(vhost, client_id, reason = fault.text, "will not published"),
            }
            record.will_due_ms = None;
        }
        let mut writes = vec![guard];
        if has_passed(expiry.expires_ms(&record)) {
            writes.push(sessions::delete_record(&record));
            writes.extend(self.queues_of(vhost, client_id).iter().flatten().map(sessions::delete_queue));
        } else {
            writes.push(record.put());
        }
        self.write(vhost, writes).await
    }

    /// Publishes a stored will, and returns whether its queues have replied within [`WILL_TIMEOUT`].
    async fn publish_stored_will(
        &self,
        record: &MqttSession,
        stored: Vec<u8>,
        guard: &Write,
        turn: Turn<'_>,
    ) -> Result<bool, Fault> {
        let will = Message::parse(stored.into()).map_err(|_| Invalid { what: "MQTT will" })?;
        let vhost: Arc<str> = record.vhost.as_str().into();
        self.check_will(record, &vhost, &will)?;

        // Retain the will before routing it, so that a new subscriber gets either the retained or the live message.
        let will = will.with_received_at(now_ms());
        self.retain_will(&vhost, &will, guard).await?;
        self.broker.metadata().await_routes(&vhost).await;

        // Other sessions need the turn, and must not wait for the queues of this will.
        drop(turn);
        let mut publisher = Publisher::new(Arc::clone(&self.broker), Principal::system("mqtt-will"), vhost);
        let route = publisher.route(will.exchange(), &[will.routing_key()], Some(&will))?;
        let mut session = Session::open(self.broker.router(), Sessions::channel(self.broker.entry_reader()).0);
        session.submit(&route, queued(&will), PublishOptions { token: None, mandatory: false })?;
        Ok(tokio::time::timeout(WILL_TIMEOUT, session.close()).await.is_ok())
    }

    /// Checks that the user who left a will still exists and may publish it. The rights that came from a token or a
    /// server cannot be checked without the client, so the check at the time of its disconnect stands for those.
    fn check_will(&self, record: &MqttSession, vhost: &Arc<str>, will: &Message) -> Result<(), Fault> {
        if !record.is_internal_user {
            return Ok(());
        }
        let Some(user) = self.broker.metadata().user(&record.user) else {
            return Err(Fault::new(Reason::NOT_AUTHORIZED, format!("user '{}' is deleted", record.user)));
        };
        let user = Principal::internal_mqtt(&user.record, &record.client_id);
        let mut publisher = Publisher::new(Arc::clone(&self.broker), user, Arc::clone(vhost));
        match publisher.route(will.exchange(), &[will.routing_key()], Some(will)) {
            Err(refused @ BrokerError::AccessRefused(_)) => Err(refused.into()),
            _ => Ok(()),
        }
    }

    /// Retains a will if it asks for that. Fails only if `guard` finds that the client is back.
    pub(crate) async fn retain_will(&self, vhost: &Arc<str>, will: &Message, guard: &Write) -> Result<(), Fault> {
        if will.mqtt_attributes().retain && self.settings.retain {
            let update = [(will.routing_key_str().to_owned(), will.clone())];
            let retained = tokio::select! {
                biased;
                result = self.retain(vhost, &update, guard.clone(), Instant::now()) => result,
                () = self.outage_lasts(|| retained::STORE_TIMEOUT) => Err(WriteError::Timeout),
            };
            match retained {
                Ok(()) => {}
                Err(error) if is_fenced(&error) => return Err(error.into()),
                Err(error) => {
                    tracing::warn!(vhost = &**vhost, key = will.routing_key_str(), %error, "failed to retain will")
                }
            }
        }
        Ok(())
    }
}
