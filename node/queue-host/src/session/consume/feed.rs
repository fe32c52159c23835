//! The task that feeds one consumer from a stream.
//!
//! One batch of deliveries is on its way to the session at a time, and is kept until the session has taken it. A
//! consumer that does not read therefore costs two batches, whatever its credit, or three if its connection is blocked.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::sync::{mpsc, watch};
use warren_cluster::metadata::now_ms;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::{Reference, SessionRef};
use warren_proto::message::Record;
use warren_proto::stream::plain_messages;

use super::flow::credit::CreditGrant;
use crate::queue_rpc::protocol::{Body, DELIVERY_BYTES, Delivery, NO_TERM, QueueEvent, ToSession};
use crate::queue_rpc::router::QueueRouter;
use crate::stream::{ReadError, ReadOptions, Reader};

/// Messages examined before other tasks get a turn.
const SCAN_BUDGET: usize = 1024;
/// Unpacking this many bytes of a sub-batch counts as examining one message.
const UNPACKED_BYTES_PER_MESSAGE: usize = 1024;
/// The size in bytes at which a batch ends, provided that it already has enough messages to use up the consumer's
/// prefetch or credit.
const SMALL_BATCH: usize = 16 << 10;

/// The flow-control state that the session passes to the feeder task. Deliveries are numbered from 0.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::session) struct Demand {
    /// The number of deliveries that the session has received.
    pub taken: u64,
    /// The total number of deliveries that the session allows, including those taken.
    pub limit: u64,
    /// Counts the times that a batch may have been dropped.
    pub losses: u64,
    /// The sequence number and content of the client's latest credit update. `None` if it has sent none.
    pub grant: Option<(u64, CreditGrant)>,
}

#[derive(Debug)]
pub(in crate::session) enum Report {
    Attached,
    /// The consumer has to end, for this reason.
    Failed(String),
    /// The reply to a credit grant that asked for a drain or an echo. `grant` is its sequence number in
    /// [`Demand::grant`], and `available` estimates how many messages are left to deliver.
    State {
        grant: u64,
        available: u64,
    },
}

/// The session's handle to a [`Feeder`] task. Dropping the handle ends the task.
#[derive(Debug)]
pub(in crate::session) struct Feed {
    pub demand: watch::Sender<Demand>,
    /// Reports from the task, which announces each one to the session with [`QueueEvent::ActivityChanged`].
    pub reports: mpsc::Receiver<Report>,
}

impl Feed {
    pub fn taken(&self, count: u64) {
        self.demand.send_modify(|demand| demand.taken = count);
    }

    /// Allows one more delivery after a settlement, unless the consumer grants credit instead of using a prefetch
    /// limit.
    pub fn settled(&self) {
        self.demand.send_if_modified(|demand| {
            demand.limit += u64::from(demand.grant.is_none());
            demand.grant.is_none()
        });
    }

    pub fn resend(&self) {
        self.demand.send_modify(|demand| demand.losses += 1);
    }

    pub fn grant(&self, grant: CreditGrant) {
        self.demand.send_modify(|demand| {
            let (number, last) = demand.grant.unwrap_or_default();
            demand.limit = demand.taken + u64::from(grant.credit);
            demand.grant = Some((number + 1, CreditGrant { echo: grant.echo || last.echo, ..grant }));
        });
    }
}

/// Encoded messages that are ready for delivery, and the stream offset at which the next batch starts.
struct Batch {
    messages: VecDeque<Bytes>,
    next_offset: u64,
}

/// The task that reads a stream for one consumer. The session controls it through a [`Feed`].
pub(in crate::session) struct Feeder {
    pub router: Arc<QueueRouter>,
    pub target: Arc<QueueTarget>,
    pub session: SessionRef,
    pub tag: Bytes,
    pub options: ReadOptions,
    pub demand: watch::Receiver<Demand>,
    pub reports: mpsc::Sender<Report>,
}

impl Feeder {
    /// Opens the reader and reports the result, for a consumer whose session does not wait for that.
    pub async fn attach_and_run(self) {
        let reader = match self.router.read_stream(&self.target, self.options.offset).await {
            Ok(reader) => reader,
            Err(error) => return self.report(Report::Failed(error.to_string())).await,
        };
        self.report(Report::Attached).await;
        self.run(reader).await;
    }

    /// Reads and delivers side by side, until the consumer ends or the stream cannot be read.
    pub async fn run(self, reader: Reader) {
        let (batches, scanned) = mpsc::channel(1);
        let start = reader.offset();
        let mut serving = pin!(self.serve(start, scanned));
        let error = tokio::select! {
            error = self.scan(reader, batches) => error,
            _ = &mut serving => return,
        };

        // If messages cannot be read, deliver all that precede them before reporting the failure.
        if let Some(error @ (ReadError::Lost(_) | ReadError::Unreadable { .. })) = error
            && serving.await.is_some()
        {
            let reason = format!("stream '{}' in vhost '{}': {error}", self.target.name, self.target.vhost);
            self.report(Report::Failed(reason)).await;
        }
    }

    /// Turns chunks into batches, one ahead of the consumer. Returns why it stopped, unless the consumer has ended.
    async fn scan(&self, mut reader: Reader, batches: mpsc::Sender<Batch>) -> Option<ReadError> {
        let mut next_offset = reader.offset();
        let prefetch = self.demand.borrow().limit;
        loop {
            let turn = async {
                tokio::task::yield_now().await;
                batches.reserve().await
            };
            let slot = reader.wait_for(turn).await.ok()?;
            if let Err(error) = reader.fill().await {
                return Some(error);
            }

            let window = self.demand.borrow().grant.map_or(prefetch, |(_, grant)| grant.credit.into());
            let (batch, error) = self.batch(&mut reader, next_offset, window as usize).await;
            next_offset = batch.next_offset;
            slot.send(batch);
            if error.is_some() {
                return error;
            }
        }
    }

    /// Converts buffered messages from an offset on, for a consumer that takes `window` of them at once. The batch ends
    /// before a sub-batch that cannot be read, and the error comes with it.
    async fn batch(&self, reader: &mut Reader, start: u64, window: usize) -> (Batch, Option<ReadError>) {
        let mut arena = BytesMut::new();
        let mut messages = VecDeque::new();
        let mut bytes = 0;
        let mut examined = 0;
        let now = now_ms();

        while let Some(chunk) = reader.front().cloned() {
            if !self.options.chunks.matches(chunk.bloom()) {
                reader.pop();
                continue;
            }

            for (first, entry) in chunk.entries() {
                let offsets = first..first.saturating_add(entry.records().into());
                if offsets.end <= start {
                    continue;
                }

                let unpacked;
                let plain = if entry.is_sub_batch() {
                    unpacked = match reader.unpack(&chunk, first, entry).await {
                        Ok(unpacked) => unpacked,
                        Err(error) => return (Batch { messages, next_offset: first.max(start) }, Some(error)),
                    };
                    &unpacked[..]
                } else {
                    entry.as_bytes()
                };

                for (offset, record) in offsets.zip(plain_messages(plain)).skip_while(|(offset, _)| *offset < start) {
                    let limit = if messages.len() < window { DELIVERY_BYTES } else { SMALL_BATCH };
                    if bytes >= limit || examined >= SCAN_BUDGET {
                        return (Batch { messages, next_offset: offset }, None);
                    }
                    examined += 1;
                    if let Some(container) = self.select(offset, record, now, &mut arena) {
                        bytes += container.len();
                        messages.push_back(container);
                    }
                }

                // Count the unpacking only now, so that a batch that begins with a large sub-batch makes progress.
                if entry.is_sub_batch() {
                    examined += plain.len() / UNPACKED_BYTES_PER_MESSAGE;
                }
            }
            reader.pop();
        }
        (Batch { messages, next_offset: reader.offset() }, None)
    }

    /// The container of a message, if it passes the consumer's filters.
    fn select(&self, offset: u64, record: &[u8], now_ms: u64, arena: &mut BytesMut) -> Option<Bytes> {
        let record = Record::parse(record);
        let wanted =
            self.options.filters.iter().all(|filter| filter.matches(&record.sections.unwrap_or_default(), now_ms));
        wanted.then(|| record.container(&self.target.name, offset, arena))
    }

    /// Runs until the session has taken the last batch; `None` if the consumer ends first.
    async fn serve(&self, start: u64, mut scanned: mpsc::Receiver<Batch>) -> Option<()> {
        let mut demands = self.demand.clone();
        let mut ready = Batch { messages: VecDeque::new(), next_offset: start };
        let mut sent = 0;
        let mut in_flight = Vec::new();
        let mut losses = 0;
        // `granted` is the number of the client's latest credit update. While that update waits for a reply, `end` is
        // where the stream ended when it arrived.
        let mut granted = 0;
        let mut end = None;
        let mut scanning = true;

        loop {
            let demand = *demands.borrow_and_update();
            let (number, grant) = demand.grant.unwrap_or_default();
            if std::mem::replace(&mut granted, number) != number {
                end = self.end_for(grant).await;
                continue;
            }

            // Send the next batch once the session has taken the previous one. Until then, resend the previous batch
            // whenever the session reports a loss.
            if demand.taken == sent {
                let credit = if grant.drain && end.is_none() { 0 } else { demand.limit.saturating_sub(sent) };
                in_flight = ready.messages.drain(..ready.messages.len().min(credit as usize)).collect();
                sent += in_flight.len() as u64;
                self.deliver(demand.taken, &in_flight);

                // A drain is answered when credit or messages have run out, and an echo as soon as no batch is in
                // flight.
                let available = end.unwrap_or(0).saturating_sub(ready.next_offset) + ready.messages.len() as u64;
                if in_flight.is_empty() && (!grant.drain || credit == 0 || available == 0) && end.take().is_some() {
                    self.report(Report::State { grant: number, available }).await;
                }
            } else if demand.losses != losses {
                self.deliver(sent - in_flight.len() as u64, &in_flight);
            }
            losses = demand.losses;

            if !scanning && demand.taken == sent {
                return Some(());
            }
            tokio::select! {
                changed = demands.changed() => changed.ok()?,
                batch = scanned.recv(), if scanning && ready.messages.is_empty() => match batch {
                    Some(batch) => ready = batch,
                    None => scanning = false,
                },
            }
        }
    }

    /// The stream's next offset, if the grant wants a reply.
    async fn end_for(&self, grant: CreditGrant) -> Option<u64> {
        if !grant.drain && !grant.echo {
            return None;
        }
        Some(self.router.stream_extent(&self.target).await.unwrap_or_default().next_offset)
    }

    fn deliver(&self, first: u64, containers: &[Bytes]) {
        let delivery = |(msg_id, container)| Delivery {
            msg_id,
            acquired_count: 0,
            delivery_count: 0,
            body: Body::Here(container),
        };
        if !containers.is_empty() {
            let messages = (first..).zip(containers.iter().cloned()).map(delivery).collect();
            self.send_event(QueueEvent::Deliver {
                tag: self.tag.clone(),
                key: Reference::default(),
                messages,
                again: false,
            });
        }
    }

    async fn report(&self, report: Report) {
        if self.reports.send(report).await.is_ok() {
            self.send_event(QueueEvent::ActivityChanged { tag: self.tag.clone() });
        }
    }

    fn send_event(&self, event: QueueEvent) {
        let session = self.session;
        let group = self.target.group;
        self.router.sessions().dispatch(ToSession { session, group, leader: session.node, term: NO_TERM, event });
    }
}
