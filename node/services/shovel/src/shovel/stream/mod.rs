//! Lets a shovel from a stream go on where it stopped.
//!
//! A stream keeps its messages, so an acknowledgement does not move a shovel on. The shovel keeps a *position* instead,
//! in the metadata, where the next node finds it. The position names one message, the *anchor*, by its offset and a
//! hash of its body. A new subscription starts at the anchor. If it finds another message there, or the stream ends
//! before it, the stream has been replaced, and the shovel starts as it did the first time.

mod cursor;
mod tracker;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use warren_broker::metadata::now_ms;
use warren_client::Uri;
use warren_proto::amqp091::{FieldTable, FieldValue};
use warren_proto::message::Message;

use super::Shovel;
use crate::end::{self, End, Event, Subscription};
use crate::error::{Error, Result};
use crate::job::hash;
use crate::pump::Pump;
use crate::worker::Worker;
use cursor::Mark;
pub use cursor::Verdict;
pub use tracker::Tracker;

/// The consumer argument that says where to start, and the header that has a message's offset.
const OFFSET: &str = "x-stream-offset";
/// How long the anchor may take to arrive before the shovel looks where the stream ends.
const ANCHOR_TIMEOUT: Duration = Duration::from_secs(2);
/// Silence after which such a look has seen the stream's last message.
const END_SILENCE: Duration = Duration::from_millis(500);
/// How long it reads a stream that does not fall silent.
const END_READ_LIMIT: Duration = Duration::from_secs(2);
/// How long it may take in all.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// One connection of a shovel to its source, which may be a stream.
pub struct Source<'a> {
    worker: &'a Worker,
    shovel: &'a Shovel,
    tracker: &'a Arc<Tracker>,
    uri: &'a Uri,
    queue: &'a str,
    /// `None` if only the messages can tell. AMQP does not say of which type another broker's queue is.
    is_stream: Option<bool>,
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
        Source { worker, shovel, tracker, uri, queue, is_stream, is_first_start }
    }

    /// What is left of `src-delete-after` at the position. Counting anew would wait for messages that are behind it.
    pub fn remaining(&self) -> Option<u64> {
        self.tracker.cursor().position().filter(|_| self.is_stream == Some(true))?.remaining
    }

    /// Subscribes at the position, if the shovel has one.
    pub async fn subscribe(&self, pump: &mut Pump, configured: &Subscription<'_>) -> Result {
        if self.is_stream == Some(false) {
            self.tracker.update(cursor::Cursor::forget);
            return pump.source.subscribe(configured).await;
        }

        let is_certain = self.is_stream.is_some();
        let mut arguments = configured.arguments.clone();
        let start = self.tracker.cursor().begin(is_certain, arguments.get(OFFSET));
        let is_guess = start.is_some() && !is_certain;
        if let Some(start) = start {
            arguments.set(OFFSET, start);
        }

        match pump.source.subscribe(&Subscription { arguments: &arguments, ..*configured }).await {
            // The source is an ordinary queue whose messages have come from a stream.
            Err(error) if is_guess && error.is_precondition_failed() => {
                self.tracker.update(cursor::Cursor::forget);
                return pump.source.subscribe(configured).await;
            }
            subscribed => subscribed?,
        }
        if is_certain {
            self.tracker.update(|cursor| cursor.note_subscribed(pump.quota, now_ms()));
        }
        pump.tracker = Some(Arc::clone(self.tracker));
        Ok(())
    }

    /// Whether [`Self::fix_start`] has work to do.
    pub fn starts_at_end(&self) -> bool {
        let is_next = self.shovel.consumer_arguments.get(OFFSET).is_none_or(|offset| offset.as_str() == Some("next"));
        self.is_stream == Some(true) && self.is_first_start && is_next
    }

    /// Finds and saves the offset that `next` stands for. A stream does not tell its consumer, and the shovel may be
    /// interrupted before the next message does.
    pub async fn fix_start(&self) {
        if let Some(end) = self.find_end(|| self.tracker.cursor().anchor().is_none()).await {
            self.tracker.update(|cursor| cursor.note_end(end));
        }
        self.tracker.flush(self.worker).await;
    }

    /// Returns only if the stream ends before the anchor. The subscription then delivers nothing until the next
    /// publish, and so cannot show that.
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

    /// Reads the stream's last message on a connection of its own, for as long as that `is_needed`. `None` if the stream
    /// is empty, or does not reply.
    async fn find_end(&self, is_needed: impl Fn() -> bool) -> Option<Mark> {
        let read = async {
            let (mut end, _) =
                end::connect(self.worker, self.shovel.source.protocol, std::slice::from_ref(self.uri)).await?;
            let tag = format!("shovel-{}-end", self.worker.key.name);
            let arguments = FieldTable::new().with(OFFSET, "last");
            end.subscribe(&Subscription { queue: self.queue, tag: &tag, prefetch: u16::MAX, arguments: &arguments })
                .await?;
            let last = read_until_silent(&mut *end, is_needed).await;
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

async fn read_until_silent(end: &mut dyn End, is_needed: impl Fn() -> bool) -> Result<Option<Mark>> {
    let limit = Instant::now() + END_READ_LIMIT;
    let mut deadline = Instant::now() + END_SILENCE;
    let mut last = None;
    while is_needed() && Instant::now() < deadline {
        let mut events = Vec::new();
        end.flush()?;
        let Ok(waited) = tokio::time::timeout_at(deadline, end.wait(&mut events)).await else { break };
        waited?;
        if let Some(Event::Delivery(delivery)) = events.last() {
            last = mark_of(&delivery.message);
            deadline = limit.min(Instant::now() + END_SILENCE);
        }
    }
    Ok(last)
}

fn mark_of(message: &Message) -> Option<Mark> {
    let offset = message.header(OFFSET)?.as_int()?.try_into().ok()?;
    Some(Mark { offset, checksum: hash(0, message.body()) })
}
