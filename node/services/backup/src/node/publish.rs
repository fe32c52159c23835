//! Puts messages into one queue as they were, and waits for its confirms.

use std::sync::Arc;
use std::time::Duration;

use warren_broker::moves::{Moved, Put, QueueRoom, queue_config};
use warren_broker::session::confirms::Cause;
use warren_broker::session::registry::Sessions;
use warren_broker::{Attributes, QueuedMessage, Session, SessionEvent};
use warren_management::Result;
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{ImportProgress, QueueKind};
use warren_proto::message::Message;
use warren_proto::table::TableRef;
use warren_queues::classic::Overflow;
use warren_queues::stream::frame_head;

use super::Node;
use crate::format::line;
use crate::format::manifest::{Limits, Retention};
use crate::format::page::{Item, Page, State};
use crate::protocol::answers::Published;
use crate::protocol::{Admission, SourceLimits};
use crate::{Error, QueueName};

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(100);
/// Bytes of one request to the queue: about what one read of a client's socket yields. Larger requests would slow down
/// a quorum queue, which reads a whole log entry to deliver one of its messages.
const REQUEST_BYTES: usize = 128 << 10;
/// How far the clock that set a saved deadline may be ahead of this cluster's clock.
const CLOCK_SKEW_MS: u64 = 60_000;

impl Node {
    pub(super) async fn import(
        &self,
        queue: &QueueName,
        page: Page,
        admission: Admission,
        record: Option<&ImportProgress>,
    ) -> Result<Published> {
        let target = self.target(queue).await?;
        let limit = self.max_message_size;
        let body_size = |item: &Item| line::message(item).map_or(item.content.len(), |message| message.body_size());
        let large = page.messages.iter().filter(|item| item.content.len() > limit).map(body_size).max();
        if let Some(size) = large.filter(|size| *size > limit) {
            return Err(Error::TooLarge { size, limit }.into());
        }

        let mut unstored = self.lock_import(target.group).await;
        let reply = self.publish_items(&target, &page.messages, admission).await?;
        if let Some(record) = record {
            *unstored = self.store_import(queue, *record).await;
        }
        Ok(reply)
    }

    pub(super) async fn publish_items(
        &self,
        target: &Arc<QueueTarget>,
        items: &[Item],
        admission: Admission,
    ) -> Result<Published> {
        let now_ms = warren_broker::clock::median_wall_ms();
        let put = self.choose_put(target, admission);
        let queue_ttl_ms = queue_config(&self.broker, target).message_ttl_ms;
        let keeps_deadlines = put == Put::BeyondLimit && self.keeps_deadlines(queue_ttl_ms, admission);
        let is_exempt = |item: &Item| keeps_deadlines && queue_ttl_ms.is_some_and(|ttl| outlives(item, ttl, now_ms));
        let queued = |item: &Item| {
            let put = if is_exempt(item) { Put::BeyondLimitAndTtl } else { put };
            self.queued(item, target, put, now_ms, admission)
        };
        let messages: Vec<_> = items.iter().map(queued).collect::<Result<_, _>>()?;

        let keeps_nothing = queue_ttl_ms == Some(0);
        let expires =
            |message: &&QueuedMessage| message.attributes.ttl_ms == Some(0) && target.kind != QueueKind::Stream;
        // A queue TTL of 0 does not drop a delayed message yet, because the TTL starts when the message is due.
        let is_dropped = |item: &Item| {
            keeps_nothing && item.due_at.is_none() && !is_exempt(item) && target.kind != QueueKind::Stream
        };
        let expired =
            messages.iter().zip(items).filter(|(message, item)| expires(message) || is_dropped(item)).count() as u64;
        let is_holding = target.record().holds_for().is_some();
        let revived = items.iter().filter(|item| item.state() == State::Dead && !is_holding).count() as u64;
        let shortened = match queue_ttl_ms {
            Some(ttl_ms @ 1..) if !keeps_deadlines => {
                items.iter().filter(|item| outlives(item, ttl_ms.saturating_add(CLOCK_SKEW_MS), now_ms)).count() as u64
            }
            _ => 0,
        };

        // Check that the whole page fits before publishing any of it, so that the count of imported messages stays
        // exact.
        let mut overflowed: u64 = 0;
        if put != Put::BeyondLimit && !messages.is_empty() {
            let mut room = QueueRoom::of(&self.broker, target).await?;
            overflowed =
                messages.iter().filter(|message| !expires(message) && !room.take(message.body.len())).count() as u64;
        }
        // Allow one extra message: a quorum queue with `reject-publish` accepts the message that crosses its limit, so
        // its export may have one more than fits.
        if target.kind == QueueKind::Quorum && queue_config(&self.broker, target).overflow == Overflow::RejectPublish {
            overflowed = overflowed.saturating_sub(1);
        }
        if overflowed > 0 && put != Put::Overflowing {
            return Err(Error::OverLimit.into());
        }

        self.publish(target, messages).await?;
        Ok(Published { messages: items.len() as u64, expired, revived, overflowed, shortened })
    }

    fn choose_put(&self, target: &QueueTarget, admission: Admission) -> Put {
        let had_room = admission.source_limits.is_some_and(|source| match source {
            SourceLimits::Effective(limits) => {
                let config = queue_config(&self.broker, target);
                Limits { messages: config.max_length, bytes: config.max_length_bytes }.cover(limits)
            }
            SourceLimits::Declared(limits) => {
                let record = target.record();
                let read = |name| u64::try_from(TableRef::new(&record.arguments).get(name)?.as_int()?).ok();
                Limits { messages: read("x-max-length"), bytes: read("x-max-length-bytes") }.cover(limits)
            }
        });
        if admission.allow_overflow {
            Put::Overflowing
        } else if had_room {
            Put::BeyondLimit
        } else {
            Put::AfterPrevious
        }
    }

    /// Whether the copy of a queue takes its messages' saved deadlines as they are.
    fn keeps_deadlines(&self, queue_ttl_ms: Option<u64>, admission: Admission) -> bool {
        let retention = Retention { age_ms: queue_ttl_ms, bytes: None };
        admission.source_retention.is_some_and(|source| retention.covers(source)) && !admission.restart_ttl
    }

    fn queued(
        &self,
        item: &Item,
        target: &QueueTarget,
        put: Put,
        now_ms: u64,
        admission: Admission,
    ) -> Result<QueuedMessage, Error> {
        let message = line::message(item);
        if item.offset.is_some() && target.kind == QueueKind::Stream {
            return Ok(stream_entry(&item.content, message.as_ref()));
        }
        let mut moved = Moved {
            message: message.ok_or(Error::Compressed)?,
            delivery_count: item.delivery_count,
            expires_at: item.expires_at.filter(|_| !admission.restart_ttl),
            due_at: item.due_at,
        };
        if item.state() == State::Unknown {
            moved = moved.with_asked_delay(target, now_ms);
        }
        Ok(moved.into_put(target.kind, put, now_ms))
    }

    pub(super) async fn publish(&self, target: &Arc<QueueTarget>, messages: Vec<QueuedMessage>) -> Result<(), Error> {
        let (sender, mut events) = Sessions::channel(self.broker.entry_reader());
        let mut session = Session::open(self.broker.router(), sender);
        let mut unsent = (1..).zip(messages).peekable();
        let mut failure = None;
        let mut ticks = tokio::time::interval(TICK);
        let deadline = tokio::time::Instant::now() + CONFIRM_TIMEOUT;
        loop {
            let mut bytes = 0;
            while let Some((token, message)) = unsent.next_if(|_| failure.is_none() && !session.is_blocked()) {
                bytes += message.len();
                session.publish_as(token, target, message);
                if bytes >= REQUEST_BYTES {
                    bytes = 0;
                    session.flush();
                }
            }
            session.flush();
            failure = failure.or(session.take_confirms().and_then(|resolved| Some(resolved.failures.first()?.cause)));
            if session.unconfirmed() == 0 && (failure.is_some() || unsent.peek().is_none()) {
                break;
            }
            tokio::select! {
                Some(SessionEvent::Queue(event)) = events.recv() => session.handle(event, &mut Vec::new()),
                _ = ticks.tick() => session.tick(&mut Vec::new()),
                // Drop the session without closing it. A closing session keeps resending, which would race with the
                // next attempt.
                () = tokio::time::sleep_until(deadline) => return Err(Error::Unconfirmed),
            }
        }
        drop(session.close());
        match failure {
            None => Ok(()),
            Some(Cause::Full) => Err(Error::Rejected),
            Some(Cause::TooLarge) => Err(Error::TooLargeForDisk),
            Some(Cause::Deleted | Cause::Unavailable) => Err(Error::NoLeader),
        }
    }
}

/// Whether a saved message had longer to live than `ttl_ms` gives it, as one has that was in its queue before the queue's
/// time to live was added or lowered.
fn outlives(item: &Item, ttl_ms: u64, now_ms: u64) -> bool {
    let start_ms = item.due_at.unwrap_or(now_ms).max(now_ms);
    matches!(item.state(), State::Ready | State::Unacknowledged | State::Delayed)
        && item.expires_at.is_none_or(|at| at > start_ms.saturating_add(ttl_ms))
}

/// Wraps an entry in a `Publish` frame of the stream protocol, which a stream stores byte for byte.
fn stream_entry(entry: &[u8], message: Option<&Message>) -> QueuedMessage {
    let filter = message.and_then(|message| message.header("x-stream-filter-value")?.as_long_str());
    let filter = filter.filter(|value| i16::try_from(value.len()).is_ok()).unwrap_or_default();
    let body = [&0_u64.to_be_bytes()[..], &(filter.len() as u16).to_be_bytes(), filter, entry].concat();
    QueuedMessage { head: frame_head("", true), body: body.into(), attributes: Attributes::default() }
}
