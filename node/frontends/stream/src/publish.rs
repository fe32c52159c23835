//! Publishers, their confirms, and flow control.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use warren_broker::QueuedMessage;
use warren_broker::access::Permission;
use warren_broker::alarms::Resource;
use warren_broker::stats::Metric;
use warren_broker::stream::{ClientRole, ListedClient};
use warren_connection::{Blocking, Demand};
use warren_metastore::projections::QueueTarget;
use warren_proto::stream::{Code, FrameWriter, PublishedEntries, key};
use warren_queues::stream::frame_head;

use crate::connection::Connection;
use crate::context::MAX_REFERENCE;

pub struct Publisher {
    pub target: Arc<QueueTarget>,
    reference: String,
    /// The publishing ids of each unconfirmed frame, by its token.
    unconfirmed: BTreeMap<u64, Vec<u64>>,
    listed: ListedClient,
}

#[derive(Default)]
pub struct Publishers {
    pub by_id: BTreeMap<u8, Publisher>,
    /// The publisher and number of entries of each unconfirmed frame, by its token.
    frames: BTreeMap<u64, (u8, u64)>,
    /// Entries in them.
    unconfirmed: u64,
    out_of_credit: bool,
}

impl Publisher {
    fn count(&self, new: usize, accepted: usize, refused: usize) {
        if let ClientRole::Publisher { published, confirmed, errored, .. } = &mut self.listed.lock().role {
            *published += new as u64;
            *confirmed += accepted as u64;
            *errored += refused as u64;
        }
    }
}

fn publish_error(publisher: u8, ids: Vec<u64>, code: Code) -> FrameWriter {
    FrameWriter::new(key::PUBLISH_ERROR).u8(publisher).array(ids, |frame, id| frame.u64(id).code(code))
}

/// Takes out the ids that are not above all before them. RabbitMQ confirms these in a later frame, and its Rust client
/// drops the rest of a frame at an id that it no longer waits for.
fn split_duplicates(ids: &mut Vec<u64>) -> Vec<u64> {
    let mut highest = None;
    let is_duplicate = |id: &mut u64| {
        let before = highest;
        highest = Some(*id).max(before);
        highest == before
    };
    ids.extract_if(.., is_duplicate).collect()
}

impl Connection {
    fn has_disk_alarm(&self) -> bool {
        self.gate.blockers().alarms.contains(Resource::Disk)
    }

    pub async fn declare_publisher(&mut self, id: u8, reference: String, stream: &str) -> Result<(), Code> {
        let target = self.cx.stream(Permission::Write, stream).await?;
        let is_namesake = |other: &Publisher| {
            !reference.is_empty() && other.reference == reference && other.target.group == target.group
        };
        let taken = self.publishers.by_id.contains_key(&id) || self.publishers.by_id.values().any(is_namesake);
        if taken || reference.len() > MAX_REFERENCE || self.has_disk_alarm() {
            return Err(Code::PreconditionFailed);
        }
        let role = ClientRole::Publisher {
            publisher_id: id,
            reference: reference.clone(),
            published: 0,
            confirmed: 0,
            errored: 0,
        };
        let listed = self.cx.list(stream, role);
        self.publishers.by_id.insert(id, Publisher { target, reference, unconfirmed: BTreeMap::new(), listed });
        self.session.select_confirms();
        Ok(())
    }

    /// What the next `Publish` asks of the gate. It needs no routes, since a publisher is bound to its stream.
    pub fn publish_demand(&mut self) -> Demand {
        let tuning = &self.cx.settings.tuning;
        let publishers = &mut self.publishers;
        let needed = if publishers.out_of_credit { tuning.credits_required_for_unblocking } else { 0 };
        publishers.out_of_credit =
            publishers.unconfirmed > 0 && publishers.unconfirmed + needed >= tuning.initial_credits;
        let awaits_queues = publishers.out_of_credit || self.session.is_blocked();
        Demand { blocking: Blocking::StorageOnly, awaits_queues, ..Demand::default() }
    }

    /// An invalid entry fails together with those behind it, which keeps the order.
    pub fn publish(&mut self, id: u8, filtered: bool, mut body: Bytes) {
        let mut entries = PublishedEntries { rest: &body, filtered };
        let Some(publisher) = self.publishers.by_id.get_mut(&id) else {
            return self.wire.send(publish_error(
                id,
                entries.map(|entry| entry.id).collect(),
                Code::PublisherDoesNotExist,
            ));
        };

        let settings = &self.cx.settings;
        let mut ids = Vec::new();
        let mut invalid = entries;
        while let Some(published) = entries.next()
            && published.entry.is_valid(settings.tuning.max_uncompressed_sub_entry_batch_size)
            && published.entry.as_bytes().len() <= size_of::<u32>() + settings.max_message_size
        {
            ids.push(published.id);
            invalid = entries;
        }

        let refused: Vec<u64> = invalid.map(|entry| entry.id).collect();
        let valid = body.len() - invalid.rest.len();
        body.truncate(valid);
        publisher.count(ids.len() + refused.len(), 0, refused.len());
        if !refused.is_empty() {
            self.wire.send(publish_error(id, refused, Code::PreconditionFailed));
        }

        let count = ids.len() as u64;
        let head = frame_head(&publisher.reference, filtered);
        let message = QueuedMessage { head, body, ..QueuedMessage::default() };
        if count > 0
            && let Some(token) = self.session.publish(std::slice::from_ref(&publisher.target), message)
        {
            publisher.unconfirmed.insert(token, ids);
            self.publishers.frames.insert(token, (id, count));
            self.publishers.unconfirmed += count;
            self.recorder.add(Metric::Publish, count);
            self.recorder.add(Metric::PublishWithConfirm, count);
            self.recorder.add(Metric::Routed, count);
            self.recorder.add_at(&publisher.target, Metric::Publish, count);
        }
    }

    pub fn write_confirms(&mut self) {
        let Some(resolved) = self.session.take_confirms() else { return };
        for token in resolved.acks {
            self.resolve(token, true);
        }
        for token in resolved.nacks {
            self.resolve(token, false);
        }
    }

    fn resolve(&mut self, token: u64, confirmed: bool) {
        let Some((id, count)) = self.publishers.frames.remove(&token) else { return };
        self.publishers.unconfirmed -= count;
        // The publisher may be deleted, and its id in use again.
        let Some(publisher) = self.publishers.by_id.get_mut(&id) else { return };
        let Some(mut ids) = publisher.unconfirmed.remove(&token) else { return };
        if confirmed {
            publisher.count(0, ids.len(), 0);
            self.recorder.add(Metric::Confirm, count);
            let duplicates = if publisher.reference.is_empty() { Vec::new() } else { split_duplicates(&mut ids) };
            for ids in [ids, duplicates].into_iter().filter(|ids| !ids.is_empty()) {
                self.wire.send(FrameWriter::new(key::PUBLISH_CONFIRM).u8(id).array(ids, FrameWriter::u64));
            }
        } else {
            publisher.count(0, 0, ids.len());
            self.wire.send(publish_error(id, ids, Code::StreamNotAvailable));
        }
    }
}
