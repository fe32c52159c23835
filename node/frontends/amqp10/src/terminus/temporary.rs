//! Nodes that live as long as the link that created them.

use std::sync::Arc;

use warren_broker::Broker;
use warren_broker::direct_reply::IssuedAddress;
use warren_broker::error::no_queue;
use warren_broker::metadata::in_line_of;
use warren_broker::operations::QueueSpec;
use warren_metastore::records::{Queue, Stored};
use warren_proto::ids::SessionRef;
use warren_proto::table::FieldTable;

use crate::context::Context;
use crate::fault::Fault;

/// Bytes of container id and link name from which a dynamic queue is not named after them.
const MAX_NAMES: usize = 150;
/// A frame size that holds an `attach` with such a name, percent-encoded.
const ROOMY_FRAME: u32 = 2048;

/// Names a dynamic queue after its link, so that operators and permissions can tell whose it is.
pub fn dynamic_prefix(cx: &Context, link: &str) -> String {
    let container = cx.connection.info.container_id.as_deref().unwrap_or_default();
    let fits = container.len() + link.len() < MAX_NAMES && cx.max_frame_size >= ROOMY_FRAME;
    let named = fits.then(|| format!("amq.dyn-{container}-{link}"));
    named.filter(|prefix| !prefix.contains(char::is_control)).unwrap_or_else(|| "amq.dyn.gen".to_owned())
}

/// An exclusive queue that is deleted on drop. If that fails, it still goes with its connection.
pub struct TemporaryQueue {
    broker: Arc<Broker>,
    record: Arc<Stored<Queue>>,
}

impl TemporaryQueue {
    pub async fn declare(cx: &Context, prefix: &str) -> Result<Self, Fault> {
        let spec = QueueSpec {
            name: String::new(),
            passive: false,
            durable: false,
            exclusive: true,
            auto_delete: false,
            nowait: false,
            arguments: FieldTable::new(),
        };
        let declared = cx.broker.topology().queue_declare_prefixed(&cx.caller, spec, None, prefix).await;
        let name = declared.map_err(|error| cx.fault(error))?.name;
        let vhost = &cx.caller.vhost;
        let record = cx.broker.metadata().queue(vhost, &name).ok_or_else(|| cx.fault(no_queue(vhost, &name)))?;
        Ok(TemporaryQueue { broker: Arc::clone(&cx.broker), record })
    }

    pub fn name(&self) -> &str {
        &self.record.name
    }
}

impl Drop for TemporaryQueue {
    fn drop(&mut self) {
        let broker = Arc::clone(&self.broker);
        let record = Arc::clone(&self.record);
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        runtime.spawn(async move {
            let deleting = in_line_of(Some(Arc::clone(&record.vhost)), broker.topology().delete_queue(&record));
            if let Err(error) = deleting.await {
                tracing::warn!(queue = &*record.name, vhost = &*record.vhost, %error, "failed to delete temporary queue");
            }
        });
    }
}

/// A direct reply-to address. It has a session identity of its own, so that it dies with the link.
pub struct ReplyEndpoint {
    broker: Arc<Broker>,
    pub identity: SessionRef,
    pub address: IssuedAddress,
    /// The replies that the link has sent.
    pub delivered: u64,
    /// The client has asked to drain its credit, and waits for the replies that were available then.
    pub is_draining: bool,
}

impl ReplyEndpoint {
    pub fn new(cx: &Context) -> Result<Self, Fault> {
        let identity = cx.broker.sessions().register(cx.events.clone());
        let address = cx
            .broker
            .reply_addresses()
            .issue(identity, &cx.caller.vhost)
            .inspect_err(|_| cx.broker.sessions().unregister(identity));
        let address = address.map_err(|error| cx.fault(error))?;
        address.set_limit(0);
        Ok(ReplyEndpoint { broker: Arc::clone(&cx.broker), identity, address, delivered: 0, is_draining: false })
    }
}

impl Drop for ReplyEndpoint {
    fn drop(&mut self) {
        self.broker.sessions().unregister(self.identity);
    }
}
