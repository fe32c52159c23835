//! Reads the marks of queues for a tool, and stores those that a repeated run needs.

use warren_broker::moves::queue_mark;
use warren_management::Result;
use warren_metastore::records::QueueMark;

use super::Node;
use crate::protocol::Marking;
use crate::{QueueName, Reply};

impl Node {
    pub(super) async fn mark(&self, queue: &QueueName, which: Marking) -> Result<Reply> {
        let target = self.target(queue).await?;
        let metadata = self.broker.metadata();
        let mark = match which {
            Marking::Earlier(tool) => QueueMark::get(&metadata.tree(), &queue.vhost, &queue.name, tool.name())?
                .filter(|mark| mark.input == tool.input()),
            Marking::Current | Marking::Begin(_) => queue_mark(&self.broker, &target).await?,
        };

        if let (Marking::Begin(tool), Some(mark)) = (which, mark)
            && self.broker.feature_flags().has_warren_0_4()
        {
            let mark = QueueMark { input: tool.input(), ..mark };
            // An import needs no majority of the metadata. A repeated run says so if it finds no mark.
            if let Err(error) = metadata.write(mark.put(&queue.vhost, &queue.name, tool.name())).await {
                tracing::warn!(%queue, %error, "failed to store queue mark");
            }
        }
        Ok(Reply { mark, ..Reply::default() })
    }
}
