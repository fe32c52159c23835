//! Lets a shovel from a stream go on where it stopped.
//!
//! A stream keeps its messages, so an acknowledgement does not move a shovel on. The shovel keeps a *position* instead,
//! in the metadata, where the next node finds it. The position names one message, the *anchor*, by its offset and a
//! hash of its body. A new subscription starts at the anchor. If it finds another message there, or the stream ends
//! before it, the stream has been replaced, and the shovel starts as it did the first time.
//!
//! A new stream may have the same body at the same offset. So the hash also covers the identity of a stream in this
//! cluster. Another broker reports no identity, but ends the subscription when its stream is deleted. A restored stream
//! has a new identity, so a position from a backup is checked with the identity that it was saved with.
//!
//! Another broker does not report a queue's type either. Until the first message shows whether its queue is a stream, the
//! position holds only the time of the first subscription, at which a later one starts.

mod cursor;
mod tracker;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use warren_broker::metadata::now_ms;
use warren_client::Uri;
use warren_proto::amqp091::{FieldTable, FieldValue};

use super::{Shovel, Terminus};
use crate::end::{self, End, Event, Subscription};
use crate::error::{Error, Result};
use crate::pump::Pump;
use crate::worker::Worker;
use cursor::Mark;
pub use cursor::Verdict;
pub use tracker::Tracker;

/// The consumer argument that says where to start, and the header that has a message's offset.
const OFFSET: &str = "x-stream-offset";
/// How long the shovel waits for the anchor before it reads the end of the stream with `find_end`.
const ANCHOR_TIMEOUT: Duration = Duration::from_secs(2);
/// `find_end` assumes that it has seen the stream's last message once no message has arrived for this long.
const END_SILENCE: Duration = Duration::from_millis(500);
/// How long `find_end` reads a stream whose messages keep arriving.
const END_READ_LIMIT: Duration = Duration::from_secs(2);
/// The overall timeout of `find_end`.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// One connection of a shovel to its source, which may be a stream.
pub struct Source<'a> {
    worker: &'a Worker,
    shovel: &'a Shovel,
    tracker: &'a Arc<Tracker>,
    uri: &'a Uri,
    queue: &'a str,
    /// Whether the source is a stream. `None` for another broker's queue, because AMQP does not report a queue's type.
    is_stream: Option<bool>,
    /// The stream's [identity](End::identity).
    identity: Option<u64>,
    is_first_start: bool,
}

impl<'a> Source<'a> {
    pub fn new(
        worker: &'a Worker,
        shovel: &'a Shovel,
        tracker: &'a Arc<Tracker>,
        end: &dyn End,
        uri: &'a Uri,
        queue: &'a str,
    ) -> Self {
        let is_declared = shovel.consumer_arguments.iter().any(|(name, _)| name.starts_with("x-stream-"))
            || shovel.source.queue_arguments.get("x-queue-type").and_then(FieldValue::as_str) == Some("stream");
        let is_stream = end.is_stream(queue).or(is_declared.then_some(true));
        let is_first_start = tracker.cursor().position().is_none();
        Source { worker, shovel, tracker, uri, queue, is_stream, identity: end.identity(queue), is_first_start }
    }

    /// The number of messages left of `src-delete-after` at the position. If the count started again, the shovel would
    /// wait for messages that it has already copied.
    pub fn remaining(&self) -> Option<u64> {
        self.tracker.cursor().position().filter(|_| self.is_stream == Some(true))?.remaining
    }

    /// Subscribes at the position, if the shovel has one.
    pub async fn subscribe(&self, pump: &mut Pump, configured: &Subscription<'_>) -> Result {
        if self.is_stream == Some(false) {
            self.tracker.update(cursor::Cursor::forget);
            return pump.source.subscribe(configured).await;
        }

        self.tracker.set_identity(self.identity.unwrap_or_default());
        let is_certain = self.is_stream.is_some();
        let mut arguments = configured.arguments.clone();
        let start = self.tracker.cursor().begin(is_certain, arguments.get(OFFSET));
        let is_guess = start.is_some() && !is_certain;
        if let Some(start) = start {
            arguments.set(OFFSET, start);
        }

        match pump.source.subscribe(&Subscription { arguments: &arguments, ..*configured }).await {
            // The source is an ordinary queue, which has been empty so far or has messages from a stream.
            Err(error) if is_guess && error.is_precondition_failed() => {
                self.tracker.update(cursor::Cursor::forget);
                return pump.source.subscribe(configured).await;
            }
            subscribed => subscribed?,
        }
        if is_certain {
            self.tracker.update(|cursor| cursor.note_subscribed(pump.quota, now_ms()));
        } else if self.starts_at_end() {
            self.tracker.update(|cursor| cursor.note_subscribed(None, now_ms()));
        }
        pump.tracker = Some(Arc::clone(self.tracker));
        Ok(())
    }

    /// Forgets the position if `error` says that another broker may have deleted the stream. If it has not, the shovel
    /// repeats messages. With a relative offset such as `next` it would skip some, so then only the anchor decides.
    pub fn note_failure(&self, error: &Error) {
        let offset = self.shovel.consumer_arguments.get(OFFSET);
        let is_absolute = offset.is_some_and(|offset| offset.as_str().is_none_or(|word| word == "first"));
        if self.identity.is_none() && error.may_be_deletion() && is_absolute {
            self.tracker.update(cursor::Cursor::forget);
        }
    }

    /// Whether [`Self::fix_start`] has work to do.
    pub fn starts_at_end(&self) -> bool {
        let is_next = self.shovel.consumer_arguments.get(OFFSET).is_none_or(|offset| offset.as_str() == Some("next"));
        // Leave out the addresses of other AMQP 1.0 brokers, which may refuse a link that names an offset.
        let is_queue = || matches!(self.shovel.source.terminus.resolved(), Terminus::Queue(_));
        self.is_first_start && is_next && self.is_stream.unwrap_or_else(is_queue)
    }

    /// Finds and saves the offset that `next` stands for. A consumer learns its offset only from its first message, and
    /// the shovel may be interrupted before that message arrives.
    pub async fn fix_start(&self) {
        // A second consumer would take the messages of an ordinary queue, so an unknown source gets only its time saved.
        if self.is_stream == Some(true)
            && let Some(end) = self.find_end(|| self.tracker.cursor().anchor().is_none()).await
        {
            self.tracker.update(|cursor| cursor.note_end(end));
        }
        self.tracker.flush(self.worker).await;
    }

    /// Returns only if the stream ends before the anchor. The subscription cannot detect that case, because it delivers
    /// nothing until the next publish.
    pub async fn await_miss(&self) -> Error {
        let expected = || self.tracker.cursor().expected();
        if self.is_stream == Some(true) && expected().is_some() {
            sleep(ANCHOR_TIMEOUT).await;
            if expected().is_some()
                && let Some(end) = self.find_end(|| expected().is_some()).await
                && expected().is_some_and(|anchor| end.offset < anchor.offset)
            {
                return self.tracker.update(cursor::Cursor::note_miss);
            }
        }
        std::future::pending().await
    }

    /// Reads the stream's last message on a separate connection, and gives up once `is_needed` returns false. Returns
    /// `None` if the stream is empty or does not reply.
    async fn find_end(&self, is_needed: impl Fn() -> bool) -> Option<Mark> {
        let read = async {
            let (mut end, _) =
                end::connect(self.worker, self.shovel.source.protocol, std::slice::from_ref(self.uri)).await?;
            let tag = format!("shovel-{}-end", self.worker.key.name);
            let arguments = FieldTable::new().with(OFFSET, "last");
            end.subscribe(&Subscription { queue: self.queue, tag: &tag, prefetch: u16::MAX, arguments: &arguments })
                .await?;
            let last = read_until_silent(&mut *end, self.tracker, is_needed).await;
            let _ = timeout(END_SILENCE, end.close()).await;
            last
        };

        let found = timeout(END_TIMEOUT, read).await.unwrap_or_else(|elapsed| Err(Error::Io(elapsed.into())));
        found.unwrap_or_else(|error| {
            tracing::warn!(worker = %self.worker.key, error = error.to_string(), "failed to find the stream's end");
            None
        })
    }
}

async fn read_until_silent(end: &mut dyn End, tracker: &Tracker, is_needed: impl Fn() -> bool) -> Result<Option<Mark>> {
    let limit = Instant::now() + END_READ_LIMIT;
    let mut deadline = Instant::now() + END_SILENCE;
    let mut last = None;
    while is_needed() && Instant::now() < deadline {
        let mut events = Vec::new();
        end.flush()?;
        let Ok(waited) = tokio::time::timeout_at(deadline, end.wait(&mut events)).await else { break };
        waited?;
        if let Some(Event::Delivery(delivery)) = events.last() {
            last = tracker.mark_of(&delivery.message);
            deadline = limit.min(Instant::now() + END_SILENCE);
        }
    }
    Ok(last)
}
