//! Publishes the wills of the connections that a node had when it failed.
//!
//! The node that sweeps does so for a node that is gone, and a node that has restarted does so for its earlier process.
//! Either first makes itself the owner of a will, and deletes the will once it is published. So only one node publishes
//! it, and if that node fails too, the will is orphaned again. A client that reconnects replaces its record, on which
//! every write here is conditional.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use tokio::time::Instant;
use warren_broker::clock::now_ms;
use warren_metastore::records::{MqttSession, MqttWill, Stored};
use warren_proto::ids::{NodeId, SessionRef};
use warren_proto::mqtt::Reason;

use crate::fault::Fault;
use crate::service::Mqtt;
use crate::stats::MqttStats;
use crate::stored_wills::StoredWill;
use crate::{sessions, sweeper};

/// How long the clients of a failed node have to connect again. Most do so at once, and their wills would only compete
/// with them for the metadata.
const GRACE: Duration = Duration::from_secs(10);
/// Wills of one virtual host that wait for their turn or for their queues.
const CONCURRENCY: usize = 1024;

/// When each process, by its node and incarnation, was first found to have orphans.
type Failures = BTreeMap<(NodeId, u64), Instant>;

pub async fn run(mqtt: Weak<Mqtt>) {
    let mut failures = Failures::new();
    loop {
        warren_env::tick::sleep(sweeper::INTERVAL).await;
        let Some(mqtt) = mqtt.upgrade() else { return };
        if !mqtt.broker.metadata().has_majority() {
            continue;
        }

        let earlier = std::mem::take(&mut failures);
        let mut due = Vec::new();
        for vhost in mqtt.served_vhosts() {
            let orphans = mqtt.find_orphans(&vhost, &earlier, &mut failures).await;
            due.push((vhost, orphans));
        }
        join_all(due.into_iter().map(|(vhost, orphans)| mqtt.publish_orphans(vhost, orphans))).await;
    }
}

struct Orphan {
    client_id: String,
    owner: SessionRef,
}

impl Mqtt {
    /// The wills that are due. Also deletes those that this process has handled and failed to delete.
    async fn find_orphans(&self, vhost: &str, earlier: &Failures, failures: &mut Failures) -> Vec<Orphan> {
        let tree = self.broker.metadata().tree();
        let me = self.broker.router().nobody();
        let leads = self.leads_sweeps();
        // Connections that wait to end delete their own wills.
        let is_closing = self.writes_of(vhost).closing.is_busy();
        let mut lost = BTreeMap::new();

        let mut orphans = Vec::new();
        let mut handled = Vec::new();
        for (client_id, owner) in MqttWill::owners(&tree, vhost) {
            tokio::task::consume_budget().await;
            let process = (owner.node, owner.incarnation);
            let is_due = if process == (me.node, me.incarnation) {
                if !is_closing
                    && !self.broker.sessions().contains(owner)
                    && let Some((_, revision)) = MqttWill::owner_of(&tree, vhost, client_id)
                {
                    handled.push(MqttWill::delete(vhost, client_id, revision));
                }
                // An earlier round took it over, and did not finish.
                owner == me
            } else if owner.node == me.node
                || (leads && *lost.entry(owner.node).or_insert_with(|| self.is_lost(owner.node)))
            {
                let since = failures
                    .entry(process)
                    .or_insert_with(|| earlier.get(&process).copied().unwrap_or_else(Instant::now));
                since.elapsed() >= GRACE
            } else {
                false
            };
            orphans.extend(is_due.then(|| Orphan { client_id: client_id.to_owned(), owner }));
        }
        self.tidy(handled).await;
        orphans
    }

    async fn publish_orphans(self: &Arc<Self>, vhost: Arc<str>, orphans: Vec<Orphan>) {
        let vhost = &*vhost;
        let publish = |Orphan { client_id, owner }| async move {
            if let Err(fault) = Box::pin(self.publish_orphan(vhost, &client_id, owner)).await {
                tracing::debug!(vhost, client_id, reason = fault.text, "MQTT will left to the next sweep");
            }
        };
        futures_util::stream::iter(orphans).for_each_concurrent(CONCURRENCY, publish).await;
    }

    async fn publish_orphan(self: &Arc<Self>, vhost: &str, client_id: &str, owner: SessionRef) -> Result<(), Fault> {
        let lines = self.writes_of(vhost);
        let Some(turn) = lines.expiring.turn_with_majority(self).await else { return Ok(()) };
        let tree = || self.broker.metadata().tree();
        let stored = MqttWill::get(&tree(), vhost, client_id)?.filter(|stored| stored.owner() == owner);
        let Some(Stored { record: will, mod_revision, .. }) = stored else { return Ok(()) };
        let unchanged = MqttWill::require_unchanged(vhost, client_id, mod_revision);

        // A will with a delay waits in its session, like that of any connection that has ended.
        if let Some(session) = self.record_of(vhost, client_id)?.filter(|session| sessions::owner(session) == owner)
            && let delay @ 1.. = will.delay.min(session.expiry)
        {
            let disconnected_ms = session.disconnected_ms.unwrap_or_else(now_ms);
            let same_session = session.require_unchanged(session.mod_revision);
            let session = MqttSession {
                disconnected_ms: Some(disconnected_ms),
                will_due_ms: Some(disconnected_ms + u64::from(delay) * 1000),
                will: will.message,
                ..session.record
            };
            self.write(vhost, vec![unchanged, same_session, MqttWill::cancel(vhost, client_id), session.put()]).await?;
            self.schedule(&session);
            return Ok(());
        }

        let me = self.broker.router().nobody();
        let will = will.owned_by(me);
        self.write(vhost, vec![unchanged, will.put(vhost, client_id)]).await?;
        let own_revision = || MqttWill::owner_of(&tree(), vhost, client_id).filter(|(now, _)| *now == me);
        let Some((_, revision)) = own_revision() else { return Ok(()) };

        let guard = MqttWill::require_unchanged(vhost, client_id, revision);
        let stored =
            StoredWill { vhost, client_id, internal_user: will.internal_user.as_deref(), message: will.message };
        match self.publish_stored_will(stored, &guard, || own_revision().is_some(), Some(turn)).await {
            // This cluster has become a standby, whose queues accept no messages. The will stays for the next primary.
            Ok(false) if self.broker.metadata().is_standby_vhost(vhost) => return Ok(()),
            Ok(_) => _ = self.broker.stats().totals::<MqttStats>().orphaned_wills.fetch_add(1, Relaxed),
            Err(fault) if fault.reason == Reason::SESSION_TAKEN_OVER => return Ok(()),
            // Drop the will, because these failures last: its user may not publish it, its exchange takes no messages,
            // or its record is invalid. An absent queue or a slow metadata store causes no error here.
            Err(fault) => tracing::warn!(vhost, client_id, reason = fault.text, "will not published"),
        }
        self.write(vhost, vec![MqttWill::delete(vhost, client_id, revision)]).await
    }
}
