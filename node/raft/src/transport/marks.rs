//! Sends *marks* ahead of traffic. A mark tells a peer how recent the sender's metadata is, so that the peer learns
//! of a declaration no later than it gets a message that was published after that declaration.
//!
//! A mark is made just before the frames or replies that follow it on the same stream, and is recorded before any of
//! them is handled. Each stream starts afresh, so a broken connection cannot lose a mark and keep its traffic.

use std::sync::Arc;

use bytes::Bytes;
use tonic::metadata::{MetadataMap, MetadataValue};
use warren_proto::ids::NodeId;
use warren_proto::peer::{self, CallReply, Frame, frame};

use super::{Inner, Transport};

/// Begins the opaque payload of a frame that is a mark. No Protocol Buffers message begins with a zero byte.
const FRAME_PREFIX: &[u8] = b"\0mark";
/// The request header with a caller's mark. It also asks for marks among the replies.
const HEADER: &str = "warren-mark-bin";
/// The error code that turns a reply into a mark. Unlike a real error, such a reply is not the last.
const REPLY_CODE: &str = "mark";

/// Makes and records the marks of a node. The transport's threads call it, so it must not block.
pub trait Marks: Send + Sync {
    /// The mark that a stream has to send before its next item, if any. It updates `sent`.
    fn next(&self, sent: &mut SentMarks) -> Option<Bytes>;

    /// Records a peer's mark.
    fn record(&self, from: NodeId, mark: &[u8]);
}

/// What one stream has sent in its marks. Only [`Marks::next`] reads and writes it.
#[derive(Debug, Default)]
pub struct SentMarks {
    /// The state's count of changes when it was last compared with `revisions`.
    pub version: u64,
    /// The highest revisions so far. It is empty before the first mark.
    pub revisions: Vec<u64>,
}

/// The marks on one stream between this node and a peer.
pub(crate) struct Marker {
    marks: Arc<dyn Marks>,
    peer: NodeId,
    sent: SentMarks,
}

impl Transport {
    /// Sets the source of marks for the streams that are opened from now on.
    pub fn set_marks(&self, marks: Arc<dyn Marks>) {
        *self.inner.marks.write() = Some(marks);
    }
}

impl Inner {
    pub(super) fn marker(&self, peer: NodeId) -> Option<Marker> {
        Some(Marker { marks: self.marks.read().clone()?, peer, sent: SentMarks::default() })
    }
}

impl Marker {
    /// The mark that has to precede the frames that are waiting now.
    pub(super) fn next_frame(&mut self) -> Option<Frame> {
        let mark = self.marks.next(&mut self.sent)?;
        Some(Frame { kind: Some(frame::Kind::Broker([FRAME_PREFIX, &mark].concat().into())) })
    }

    /// Records a frame if it is a mark, and returns whether it was.
    pub(super) fn record_frame(&self, frame: &Frame) -> bool {
        let Some(frame::Kind::Broker(payload)) = &frame.kind else { return false };
        let Some(mark) = payload.strip_prefix(FRAME_PREFIX) else { return false };
        self.marks.record(self.peer, mark);
        true
    }

    pub(super) fn write_header(&mut self, headers: &mut MetadataMap) {
        if let Some(mark) = self.marks.next(&mut self.sent) {
            headers.insert_bin(HEADER, MetadataValue::from_bytes(&mark));
        }
    }

    /// Records the mark of a call, and returns whether it had one.
    pub(super) fn record_header(&self, headers: &MetadataMap) -> bool {
        let Some(Ok(mark)) = headers.get_bin(HEADER).map(MetadataValue::to_bytes) else { return false };
        self.marks.record(self.peer, &mark);
        true
    }

    /// The mark that has to precede a reply that is ready now.
    pub(super) fn next_reply(&mut self) -> Option<CallReply> {
        let payload = self.marks.next(&mut self.sent)?;
        let error = peer::CallError { code: REPLY_CODE.into(), message: String::new() };
        Some(CallReply { payload, last: false, error: Some(error) })
    }

    /// Records a reply if it is a mark, and returns whether it was.
    pub(super) fn record_reply(&self, reply: &CallReply) -> bool {
        let is_mark = !reply.last && reply.error.as_ref().is_some_and(|error| error.code == REPLY_CODE);
        if is_mark {
            self.marks.record(self.peer, &reply.payload);
        }
        is_mark
    }
}
