//! Calls to a stream's leader.

use std::sync::Arc;
use std::time::Duration;

use warren_error::{BrokerError, Failure, Missing};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::SessionRef;
use warren_proto::peer::{StreamCursor, StreamReply, StreamSegment};
use warren_proto::stream::OffsetSpec;
use warren_queues::stream::Operation;

use super::protocol::{QueueReply, QueueRequest};
use super::router::QueueRouter;
use crate::stream::{Reader, Streams};

/// How long a new consumer waits for the leader to report a stream's extent before it asks the replicas.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

impl QueueRouter {
    /// The stream data of this node.
    pub fn streams(&self) -> &Arc<Streams> {
        &self.streams
    }

    /// Has a stream's leader carry out an operation, retrying across elections.
    #[warren_env::boxed]
    pub async fn call_stream(
        &self,
        from: SessionRef,
        target: &QueueTarget,
        operation: Operation,
    ) -> Result<StreamReply, BrokerError> {
        match self.call_queue(from, target, QueueRequest::Stream(Box::new(operation))).await? {
            QueueReply::Stream(reply) => Ok(*reply),
            other => Err(Failure::UnexpectedReply { from: "stream", reply: format!("{other:?}") }.into()),
        }
    }

    /// What a stream holds. The leader is asked, because a follower may lack a message that was just confirmed.
    #[warren_env::boxed]
    pub async fn stream_extent(&self, target: &QueueTarget) -> Result<StreamSegment, BrokerError> {
        let asked = self.call_stream(self.nobody(), target, Operation::QueryStatus(false));
        if let Ok(reply) = tokio::time::timeout(LEADER_TIMEOUT, asked).await {
            return Ok(reply?.extent.unwrap_or_default());
        }

        // Without a leader, the replica with the highest offset gives the best estimate.
        let mut extents = Vec::new();
        for member in &target.record().members {
            extents.extend(self.streams.status(member.node, target.group).await.and_then(|status| status.extent));
        }
        // The files of an empty stream do not tell its initial offset.
        let empty = StreamSegment::starting_at(target.record().initial_offset().unwrap_or(0));
        let highest = extents.into_iter().max_by_key(|extent| extent.next_offset);
        highest.map(|extent| if extent.next_offset == 0 { empty } else { extent }).ok_or_else(|| {
            BrokerError::from(Missing::RunningReplica {
                stream: target.name.to_string(),
                vhost: target.vhost.to_string(),
            })
        })
    }

    /// Where a reader starts that asks for `offset`.
    #[warren_env::boxed]
    pub async fn stream_cursor(&self, target: &QueueTarget, offset: OffsetSpec) -> Result<StreamCursor, BrokerError> {
        let mut extent = self.stream_extent(target).await?;
        if matches!(offset, OffsetSpec::Offset(offset) if offset > extent.next_offset) {
            // The extent may come from a follower or a former leader that lags, and starting at its end would repeat
            // messages that the consumer has had. This query goes through the log, so its reply is current.
            let current = self.call_stream(self.nobody(), target, Operation::QueryOffset(String::new())).await?;
            extent = current.extent.unwrap_or(extent);
        }

        // A time after the last chunk means the stream's end, unless a clock went back and an older chunk is later.
        if let OffsetSpec::Timestamp(ms) = offset
            && ms > extent.last_timestamp_ms
            && let Some(first) = self.streams.first_at(target.group, &extent, ms).await
        {
            return Ok(OffsetSpec::Offset(first).resolve(&extent));
        }
        Ok(offset.resolve(&extent))
    }

    /// A reader of the stream.
    #[warren_env::boxed]
    pub async fn read_stream(&self, target: &QueueTarget, offset: OffsetSpec) -> Result<Reader, BrokerError> {
        Ok(Reader::new(&self.streams, target.group, self.stream_cursor(target, offset).await?))
    }
}
