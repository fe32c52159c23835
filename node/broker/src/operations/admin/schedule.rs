//! Cancelling a delayed message by its schedule id.

use warren_cluster::metadata::WriteError;
use warren_error::{BrokerError, Failure};
use warren_metastore::records::QueueKind;
use warren_policy::has_schedule_ids;
use warren_proto::message::directives::{InvalidScheduleId, schedule_digest};
use warren_proto::table::FieldTable;
use warren_queue_host::queue_rpc::protocol::{QueueReply, QueueRequest};

use super::AdminError;
use crate::access::Permission;
use crate::operations::{Actor, Topology, write_failed};

impl Topology {
    /// Drops the delayed message with this id from a queue, which may be the holding queue of an exchange. Returns
    /// `false` if no such message waits, as when it is due already. A user needs read permission, as for a purge.
    #[warren_env::boxed]
    pub async fn cancel_scheduled(&self, actor: &Actor, vhost: &str, name: &str, id: &str) -> Result<bool, AdminError> {
        let queue = self.authorised_queue(actor, Permission::Read, vhost, name).await?;
        if self.metadata.is_standby_vhost(vhost) {
            return Err(write_failed(WriteError::Standby, "cancelling a message of queue", name).into());
        }
        let arguments = FieldTable::decode_bare(&queue.record().arguments).unwrap_or_default();
        if queue.kind != QueueKind::Quorum || !has_schedule_ids(&arguments) {
            return Err(AdminError::NoScheduleIds(name.to_owned()));
        }

        let id = schedule_digest(id.as_bytes()).map_err(|InvalidScheduleId| AdminError::InvalidScheduleId)?;
        let request = QueueRequest::CancelScheduled { id, call: warren_env::random::id() };
        match self.router.call_queue(self.router.nobody(), &queue, request).await? {
            QueueReply::Purged { count } => Ok(count > 0),
            other => {
                Err(BrokerError::from(Failure::UnexpectedReply { from: "queue", reply: format!("{other:?}") }).into())
            }
        }
    }
}
