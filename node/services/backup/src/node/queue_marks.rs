//! Reads the marks of queues for a tool, and stores those that a repeated restore needs. Comparing two marks of a queue
//! shows whether it was deleted, purged or restarted in between.

use warren_broker::moves::queue_mark;
use warren_management::Result;
use warren_metastore::records::QueueMark;

use super::Node;
use crate::QueueName;
use crate::protocol::Marking;
use crate::protocol::answers::Marked;

/// The name of a restore's mark in the metadata.
const TOOL: &str = "restore";

impl Node {
    pub(super) async fn mark(&self, queue: &QueueName, which: Marking) -> Result<Marked> {
        let target = self.target(queue).await?;
        let metadata = self.broker.metadata();
        let mark = match which {
            Marking::Earlier => QueueMark::get(&metadata.tree(), &queue.vhost, &queue.name, TOOL)?,
            Marking::Current | Marking::Begin => queue_mark(&self.broker, &target).await?,
        };

        if let (Marking::Begin, Some(mark)) = (which, mark) {
            // Only log a failure: a repeated restore warns if it finds no mark.
            if let Err(error) = metadata.write(mark.put(&queue.vhost, &queue.name, TOOL)).await {
                tracing::warn!(%queue, %error, "failed to store queue mark");
            }
        }
        Ok(Marked { mark })
    }
}
