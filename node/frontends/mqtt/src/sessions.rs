//! Creates, changes and ends sessions in the metadata.
//!
//! A session is its two queues, their bindings and a record. A session that ends with its connection has no record,
//! unless it has shared subscriptions. Another node then needs the record to leave those groups if the session's node
//! dies.

use std::sync::Arc;

use tokio::time::Instant;
use warren_metastore::machine::Write;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{MqttSession, Queue, Stored};
use warren_proto::ids::{NodeId, SessionRef};
use warren_proto::table::FieldTable;

use crate::fault::Fault;
use crate::service::Mqtt;
use crate::subscriptions::SessionQueue;

/// Changes in one metadata command, at most. Each repeats the name of its queue or client.
pub const PER_COMMAND: usize = 128;

/// The queues of a session, indexed by [`SessionQueue`].
pub type Queues = [Option<Arc<QueueTarget>>; 2];

/// How queues know the latest connection of a session.
pub fn owner(record: &MqttSession) -> SessionRef {
    SessionRef { node: NodeId(record.node), incarnation: record.incarnation, id: record.consumer }
}

/// Sets `x-expires` to a session expiry interval.
pub fn set_expiry(arguments: &mut FieldTable, seconds: u32) {
    match seconds {
        0 => {}
        u32::MAX => drop(arguments.remove("x-expires")),
        _ => arguments.set("x-expires", i64::from(seconds) * 1000),
    }
}

/// Gives the queues that lack it this session expiry interval.
pub fn change_expiry(queues: &Queues, seconds: u32) -> Vec<Write> {
    let change = |queue: &Arc<QueueTarget>| {
        let stored = queue.record();
        let mut arguments = FieldTable::decode_bare(&stored.arguments).ok()?;
        set_expiry(&mut arguments, seconds);
        let arguments: Arc<[u8]> = arguments.to_bytes()[..].into();
        (arguments != stored.arguments)
            .then(|| Queue { arguments, ..stored.record.clone() }.update(stored.mod_revision))
    };
    queues.iter().flatten().filter_map(change).collect()
}

pub fn delete_queue(queue: &Arc<QueueTarget>) -> Write {
    Queue::delete(&queue.vhost, &queue.name, queue.create_revision)
}

/// Deletes a record and leaves its shared subscriptions.
pub fn delete_record(record: &MqttSession) -> Write {
    record.shares.iter().map(|share| share.leave(&record.vhost, &record.client_id)).fold(record.delete(), Write::and)
}

impl Mqtt {
    pub(crate) fn queues_of(&self, vhost: &str, client_id: &str) -> Queues {
        SessionQueue::BOTH.map(|queue| self.broker.metadata().queue_target(vhost, &queue.name(client_id)))
    }

    pub(crate) fn record_of(&self, vhost: &str, client_id: &str) -> Result<Option<Stored<MqttSession>>, Fault> {
        Ok(MqttSession::get(&self.broker.metadata().tree(), vhost, client_id)?)
    }

    /// Applies all of `writes` or none, for a caller that has had its turn.
    pub(crate) async fn write(&self, vhost: &str, writes: Vec<Write>) -> Result<(), Fault> {
        if let Some(write) = writes.into_iter().reduce(Write::and) {
            self.writes_of(vhost).sessions.write(write, 0, Instant::now()).await?;
        }
        Ok(())
    }

    /// Applies writes that need not succeed, since a later sweep finds what they leave.
    pub(crate) async fn tidy(&self, mut writes: Vec<Write>) {
        while let Some(write) =
            writes.split_off(writes.len().saturating_sub(PER_COMMAND)).into_iter().reduce(Write::and)
        {
            if let Err(error) = self.broker.metadata().write(write).await {
                return tracing::debug!(%error, "failed to tidy MQTT records");
            }
        }
    }
}
