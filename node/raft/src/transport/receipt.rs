//! Receipts on the queue lane, by which a [retained](super::Transport::send_retained) frame outlasts its connection.
//!
//! Both ends count the frames of a stream. The listener reports its count now and then, and the dialer keeps each
//! retained frame until a report covers it. When the listener accepts the next stream, it says how far the earlier ones
//! got. They deliver nothing from then on, so the dialer resends exactly what is missing.

use std::pin::Pin;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep, sleep};
use tonic::Status;
use tonic::metadata::MetadataMap;
use warren_proto::peer::LaneReceipt;

/// The header by which a dialer asks for receipts when it opens a lane. In the response, the header promises receipts
/// and holds a [`Position`].
pub(super) const HEADER: &str = "warren-receipts";
/// A receipt is sent after this many bytes or this long after a frame, whichever comes first.
const RECEIPT_BYTES: usize = 1 << 20;
const RECEIPT_DELAY: Duration = Duration::from_millis(100);

/// A frame's place among all that one process has sent on a lane.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// The sequence of the stream's `open`.
    pub stream: u64,
    /// Counts from 1 in each stream.
    pub frame: u64,
}

impl Position {
    pub(super) fn write(self, headers: &mut MetadataMap) {
        if let Ok(value) = format!("{}.{}", self.stream, self.frame).parse() {
            headers.insert(HEADER, value);
        }
    }

    pub(super) fn read(headers: &MetadataMap) -> Option<Self> {
        let (stream, frame) = headers.get(HEADER)?.to_str().ok()?.split_once('.')?;
        Some(Position { stream: stream.parse().ok()?, frame: frame.parse().ok()? })
    }
}

/// The listener's replies to one stream. Dropping it ends the response, which tells the dialer.
pub(super) struct Receipts {
    replies: mpsc::Sender<Result<LaneReceipt, Status>>,
    /// `None` unless the dialer has asked for receipts.
    timer: Option<Pin<Box<Sleep>>>,
    delivered: u64,
    unreported_bytes: usize,
}

impl Receipts {
    pub(super) fn new(replies: mpsc::Sender<Result<LaneReceipt, Status>>, wanted: bool) -> Self {
        Receipts { replies, timer: wanted.then(|| Box::pin(sleep(RECEIPT_DELAY))), delivered: 0, unreported_bytes: 0 }
    }

    pub(super) fn answer_beat(&self, beat: u64) {
        // If the channel is full, the reply that waits in it already shows the dialer that it is heard.
        let _ = self.replies.try_send(Ok(LaneReceipt { delivered: 0, beat }));
    }

    /// Counts a delivered frame, and returns its number.
    pub(super) fn count(&mut self, bytes: usize) -> u64 {
        self.delivered += 1;
        if self.timer.is_some() {
            if self.unreported_bytes == 0 {
                self.restart_timer();
            }
            self.unreported_bytes += bytes;
            if self.unreported_bytes >= RECEIPT_BYTES {
                self.send();
            }
        }
        self.delivered
    }

    /// Sends the next receipt when its time has come. Cancel safe.
    pub(super) async fn send_when_due(&mut self) {
        match &mut self.timer {
            Some(timer) if self.unreported_bytes > 0 => timer.as_mut().await,
            _ => std::future::pending().await,
        }
        self.send();
    }

    fn send(&mut self) {
        match self.replies.try_send(Ok(LaneReceipt { delivered: self.delivered, beat: 0 })) {
            Ok(()) => self.unreported_bytes = 0,
            Err(_) => self.restart_timer(),
        }
    }

    fn restart_timer(&mut self) {
        if let Some(timer) = &mut self.timer {
            timer.as_mut().reset(Instant::now() + RECEIPT_DELAY);
        }
    }
}
