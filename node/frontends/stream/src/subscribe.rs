//! The connection's side of subscriptions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::AbortHandle;
use warren_broker::access::Permission;
use warren_broker::stats::Metric;
use warren_broker::stream::{ClientRole, ListedClient};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::egress::FrameSink;
use warren_proto::peer::StreamConsumer;
use warren_proto::stream::{ChunkFilter, Code, FrameWriter, OffsetSpec, Properties, RESPONSE, key};

use crate::connection::Connection;
use crate::context::{Context, MAX_REFERENCE, code};
use crate::registration::Registration;
use crate::subscription::{ChunkPermit, Event, Notice, Subscription, WINDOW_BYTES};

/// A subscription. Dropping it ends the task.
pub struct Handle {
    pub target: Arc<QueueTarget>,
    /// Tells it from earlier subscriptions with its id; also the correlation of its `ConsumerUpdate`s.
    serial: u32,
    credit: Arc<Semaphore>,
    active: bool,
    updated: Option<oneshot::Sender<Option<OffsetSpec>>>,
    listed: ListedClient,
    task: AbortHandle,
}

impl Handle {
    /// Updates the listing after these offsets were delivered.
    fn list(&self, delivered: std::ops::Range<u64>) {
        if let ClientRole::Consumer { active, credits, consumed, offset, .. } = &mut self.listed.lock().role {
            *active = self.active;
            *credits = self.credit.available_permits() as u64;
            *consumed += delivered.end - delivered.start;
            *offset = delivered.end.checked_sub(1).unwrap_or(*offset);
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub struct Subscriptions {
    pub by_id: BTreeMap<u8, Handle>,
    /// The client reads version 2 of `Deliver`.
    pub deliver_v2: bool,
    last_serial: u32,
    window: Arc<Semaphore>,
    /// Of the chunks in the output, oldest first, and their bytes.
    unwritten: VecDeque<ChunkPermit>,
    unwritten_bytes: usize,
    notify: mpsc::Sender<Notice>,
}

impl Subscriptions {
    /// Frees the room of the chunks that no longer fit in an output of `output_len` bytes, and so have been written.
    pub fn release_written(&mut self, output_len: usize) {
        while let Some(room) =
            self.unwritten.pop_front_if(|room| self.unwritten_bytes - room.charge.bytes() >= output_len)
        {
            self.unwritten_bytes -= room.charge.bytes();
        }
    }

    pub fn new(notify: mpsc::Sender<Notice>) -> Self {
        Subscriptions {
            by_id: BTreeMap::new(),
            deliver_v2: false,
            last_serial: 0,
            window: Arc::new(Semaphore::new(WINDOW_BYTES)),
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            notify,
        }
    }
}

fn is_set(properties: &Properties, name: &str) -> bool {
    properties.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

fn filter(properties: &Properties) -> ChunkFilter {
    let values = properties.iter().filter(|(name, _)| name.starts_with("filter.")).map(|(_, value)| value.clone());
    ChunkFilter { values: values.collect(), match_unfiltered: is_set(properties, "match-unfiltered") }
}

fn consumer(cx: &Context, id: u8, stream: &str, properties: &Properties) -> Result<StreamConsumer, Code> {
    let mut consumer = StreamConsumer {
        tag: format!("stream.subid-{id}").into(),
        user: cx.caller.user.name.to_string(),
        ..Default::default()
    };
    if is_set(properties, "single-active-consumer") {
        let name = properties.get("name").filter(|name| (1..=MAX_REFERENCE).contains(&name.len()));
        consumer.group = name.ok_or(Code::PreconditionFailed)?.clone();
        if let Some(super_stream) = properties.get("super-stream") {
            let partitions = cx.broker.topology().stream_partitions(&cx.caller.vhost, super_stream).map_err(code)?;
            consumer.partition = partitions.iter().position(|partition| partition.stream == stream).unwrap_or(0) as u32;
        }
    }
    Ok(consumer)
}

impl Connection {
    /// Starts a subscription, whose task reports the outcome.
    pub async fn subscribe(
        &mut self,
        correlation: u32,
        id: u8,
        stream: &str,
        offset: OffsetSpec,
        credits: u16,
        properties: Properties,
    ) -> Result<(), Code> {
        let target = self.cx.stream(Permission::Read, stream).await?;
        let cx = &self.cx;
        let all = &mut self.subscriptions;
        if all.by_id.contains_key(&id) {
            return Err(Code::SubscriptionIdAlreadyExists);
        }
        let room = cx.broker.sessions().budget().check_room_beyond_allowance("a subscription", all.by_id.len());
        room.map_err(|_| Code::PreconditionFailed)?;
        let consumer = consumer(cx, id, stream, &properties)?;

        all.last_serial = all.last_serial.wrapping_add(1);
        let serial = all.last_serial;
        let active = consumer.group.is_empty();
        let credit = Arc::new(Semaphore::new(credits.into()));
        let subscription = Subscription {
            id,
            serial,
            router: Arc::clone(cx.broker.router()),
            target: Arc::clone(&target),
            offset,
            filter: filter(&properties),
            credit: Arc::clone(&credit),
            window: Arc::clone(&all.window),
            budget: cx.broker.sessions().budget().deliveries.clone(),
            notify: all.notify.clone(),
        };
        let registration = Registration::new(&cx.broker, cx.connection.id, &target, consumer);
        let task = tokio::spawn(subscription.run(correlation, registration)).abort_handle();

        let role = ClientRole::Consumer {
            subscription_id: id,
            properties,
            active,
            credits: credits.into(),
            consumed: 0,
            offset: 0,
        };
        all.by_id
            .insert(id, Handle { target, serial, credit, active, updated: None, listed: cx.list(stream, role), task });
        Ok(())
    }

    pub fn credit(&mut self, id: u8, credit: u16) {
        let refusal = |code| FrameWriter::new(key::CREDIT | RESPONSE).code(code).u8(id);
        let Some(handle) = self.subscriptions.by_id.get(&id) else {
            return self.wire.send(refusal(Code::SubscriptionIdDoesNotExist));
        };
        handle.credit.add_permits(credit.into());
        handle.list(0..0);
        if !handle.active {
            self.wire.send(refusal(Code::PreconditionFailed));
        }
    }

    /// The command has no response, so a refusal is only logged.
    pub async fn store_offset(&mut self, reference: String, stream: &str, offset: u64) {
        let allowed = reference.len() <= MAX_REFERENCE && self.cx.check(Permission::Read, stream).await.is_ok();
        match self.cx.broker.metadata().queue_target(&self.cx.caller.vhost, stream) {
            Some(target) if allowed && target.kind == QueueKind::Stream => {
                self.session.store_offset(&target, reference, offset)
            }
            _ => {
                tracing::warn!(stream, "offset not stored: no such stream, no read permission, or the name is too long")
            }
        }
    }

    pub fn consumer_updated(&mut self, correlation: u32, offset: Option<OffsetSpec>) {
        // Flush first, so that the next active consumer finds the offset that this consumer has just stored.
        self.session.flush();
        let handle = self.subscriptions.by_id.values_mut().find(|handle| handle.serial == correlation);
        if let Some(waiting) = handle.and_then(|handle| handle.updated.take()) {
            let _ = waiting.send(offset);
        }
    }

    pub fn notice(&mut self, Notice { id, serial, event }: Notice) {
        let Some(handle) = self.subscriptions.by_id.get_mut(&id).filter(|handle| handle.serial == serial) else {
            return;
        };
        match event {
            Event::Subscribed { correlation, code } => {
                self.wire.send(FrameWriter::response(key::SUBSCRIBE, correlation).code(code));
                if code != Code::Ok {
                    self.subscriptions.by_id.remove(&id);
                }
            }
            Event::Chunk { chunk, committed, room } => {
                self.subscriptions.unwritten_bytes += room.charge.bytes();
                self.subscriptions.unwritten.push_back(room);
                let (head, bytes) = match self.subscriptions.deliver_v2 {
                    true => (FrameWriter::versioned(key::DELIVER, 2).u8(id).u64(committed), chunk.delivered()),
                    false => (FrameWriter::new(key::DELIVER).u8(id), chunk.delivered()),
                };
                self.wire.transport.output.put_body(&head.finish_before(bytes.len()));
                self.wire.transport.output.put_body(&bytes);
                handle.list(chunk.first_offset()..chunk.next_offset());
                self.recorder.add_at(&handle.target, Metric::DeliverNoAck, chunk.next_offset() - chunk.first_offset());
                // Flush after each chunk, since one chunk of sub-batches can fill the recorder's 32-bit counter.
                self.recorder.flush();
            }
            Event::Update { active, reply } => {
                handle.active = active;
                handle.updated = Some(reply);
                handle.list(0..0);
                self.wire.send(FrameWriter::new(key::CONSUMER_UPDATE).u32(serial).u8(id).u8(active.into()));
            }
            Event::Ended => {
                let stream = Arc::clone(&handle.target.name);
                self.leave_stream(&stream);
            }
        }
    }
}
