//! Does what falls due while no client is connected: delayed wills, and the expiry of sessions and retained messages.
//!
//! One node sweeps, the first by name that is up. Every write is conditional on the record that was read, so it does no
//! harm if two nodes sweep at once.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use warren_broker::clock::now_ms;
use warren_metastore::machine::Write;
use warren_metastore::records::{MqttAssignment, MqttSession, Stored};
use warren_metastore::tree::Tree;
use warren_proto::ids::NodeId;

use crate::expiry::Expiry;
use crate::fault::Fault;
use crate::service::Mqtt;
use crate::stored_wills::StoredWill;
use crate::writes::{Turn, Writes};
use crate::{retained, sessions};

pub const INTERVAL: Duration = Duration::from_secs(5);
/// Sweeps between two searches for expired retained messages. They are not delivered meanwhile.
const RETAINED_SWEEPS: u64 = 12;
/// Metadata writes in flight.
const CONCURRENCY: usize = 64;
/// How long a node has to publish a delayed will before another may.
const WILL_LEASE_MS: u64 = 15_000;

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
        if mqtt.outage().is_some() {
            watched = tokio::time::timeout(INTERVAL, mqtt.majority_returns()).await.is_err();
            continue;
        }

        let leads = mqtt.leads_sweeps();
        mqtt.tidy(mqtt.sweep_takeovers(&broker.metadata().tree(), leads)).await;

        let expiry = Expiry::new(broker);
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
                (None, owner) => leads && mqtt.is_lost(owner.node),
            };

        for vhost in mqtt.served_vhosts() {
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
            writes.push(stored.expire(vhost, message.mqtt_key()));
        }
    })
    .await;
}

impl Mqtt {
    /// Whether this is the node that sweeps for the cluster.
    pub(crate) fn leads_sweeps(&self) -> bool {
        let nodes = self.broker.metadata().nodes();
        let first = nodes.iter().map(|node| node.id).find(|node| self.broker.queue_transport().is_up(*node));
        first == Some(self.broker.me())
    }

    /// Whether the clients of a node own nothing any more.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        !self.broker.metadata().has_node(node) || self.broker.queue_transport().is_evicted(node)
    }

    /// The virtual hosts for which this cluster is not a standby.
    pub(crate) fn served_vhosts(&self) -> Vec<Arc<str>> {
        let metadata = self.broker.metadata();
        let mut vhosts: Vec<_> = metadata.projections().peek().vhosts().map(|vhost| vhost.name.clone()).collect();
        vhosts.retain(|vhost| !metadata.is_standby_vhost(vhost));
        vhosts
    }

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
            if let Err(fault) = Box::pin(mqtt.apply_deadlines(&vhost, &client_id, false, turn)).await {
                tracing::debug!(vhost, client_id, reason = fault.text, "MQTT session left to the next sweep");
            }
        });
    }

    /// Publishes a session's will if that is due, and ends the session if it has expired. The will is also due if the
    /// caller `discards` the session (section 3.1.3.2.2).
    pub(crate) async fn apply_deadlines(
        &self,
        vhost: &str,
        client_id: &str,
        discards: bool,
        mut turn: Turn<'_>,
    ) -> Result<(), Fault> {
        // Do nothing on a standby. The timer may have been set while this cluster was the primary.
        if self.broker.metadata().is_standby_vhost(vhost) {
            return Ok(());
        }

        let expiry = Expiry::new(&self.broker);
        let has_passed = |deadline: Option<u64>| deadline.is_some_and(|at| at <= now_ms());
        let is_due =
            |record: &MqttSession| has_passed(expiry.due_ms(record)) || (discards && record.will_due_ms.is_some());
        let stored = self.record_of(vhost, client_id)?.filter(|record| is_due(record));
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
            let message = std::mem::take(&mut record.will);
            let internal_user = record.is_internal_user.then_some(record.user.as_str());
            let will = StoredWill { vhost, client_id, internal_user, message };
            let is_same_session =
                || matches!(self.record_of(vhost, client_id), Ok(Some(now)) if now.create_revision == create_revision);
            match self.publish_stored_will(will, &guard, is_same_session, turn.take()).await {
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
}
