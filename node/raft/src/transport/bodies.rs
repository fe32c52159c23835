//! Sends each [shared body](warren_proto::batch::shared_bodies) once on a lane, however many payloads contain it.
//!
//! The dialer cuts the bodies out of a frame's payloads, and the listener puts them back. Both ends keep a table of recent
//! bodies, so that the frame has to carry only the others. They make the same changes to their tables in the order of the
//! stream, as in HTTP/2's compression of headers, and so need no replies.
//!
//! A table belongs to one stream, and a frame is abridged only when that stream sends it. So neither a dropped frame nor a
//! new connection can leave a reference without its body.
//!
//! A new body is left out too if the listener has [lent](super::loans) it to the stream.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use tokio::time::{Sleep, sleep};
use tonic::metadata::MetadataMap;
use warren_proto::batch::{Batch, BodyKey, SharedBody, shared_bodies};
use warren_proto::peer::{AbridgedFrame, AgeBodies, Frame, OmittedBodies, frame};

use super::MAX_MESSAGE;
use super::fragment::{self, Malformed, payloads};
use super::loans::{Borrowed, Lender, Loans};
use crate::meter::{Charge, Meter};

/// The response header by which a listener says that it takes abridged frames. It holds the size of its table.
const HEADER: &str = "warren-bodies";
/// A table ages this often, so a body that is not used again is freed after twice this time.
const AGING_INTERVAL: Duration = Duration::from_secs(2);
/// Bytes that a listener rebuilds before the other tasks of its thread get a turn. A full socket buffer of references can
/// stand for gigabytes, and that thread also sends heartbeats.
const TURN_BYTES: usize = 1 << 20;
/// A frame with more bytes of bodies than this is rebuilt on a blocking thread.
const BLOCKING_BYTES: usize = 8 << 20;

/// The bodies that a stream has used lately, in two generations.
///
/// A generation exceeds its size by at most one body, so a body of any size is shared.
struct RecentBodies<T> {
    young: FxHashMap<BodyKey, T>,
    old: FxHashMap<BodyKey, T>,
    young_bytes: usize,
    generation_bytes: usize,
}

impl<T> RecentBodies<T> {
    fn new(table_bytes: usize) -> Self {
        let generation_bytes = table_bytes / 2;
        RecentBodies { young: FxHashMap::default(), old: FxHashMap::default(), young_bytes: 0, generation_bytes }
    }

    /// Looks a body up, or else gets it from `fetch`. It is in the young generation afterwards.
    fn get_or_fetch(&mut self, key: BodyKey, fetch: impl FnOnce() -> Option<T>) -> Option<&T> {
        if !self.young.contains_key(&key) {
            let body = self.old.remove(&key).or_else(fetch)?;
            if self.young_bytes >= self.generation_bytes {
                self.age();
            }
            self.young_bytes += key.length as usize;
            self.young.insert(key, body);
        }
        self.young.get(&key)
    }

    fn age(&mut self) {
        self.old = std::mem::take(&mut self.young);
        self.young_bytes = 0;
    }

    fn is_empty(&self) -> bool {
        self.young.is_empty() && self.old.is_empty()
    }
}

/// Tells a dialer that it may abridge its frames, for a [`BodyReceiver`] of this size.
pub(super) fn offer(table_bytes: usize, headers: &mut MetadataMap) {
    headers.insert(HEADER, (table_bytes as u64).into());
}

/// The dialer's end of a stream. It remembers only keys.
pub(super) struct BodySender {
    sent: RecentBodies<()>,
    pub(super) borrowed: Borrowed,
    /// Set on the queue lane, whose bodies come back on the listener's append lane.
    lender: Option<Arc<Lender>>,
    /// Runs only while the table holds a body, or a body is borrowed.
    aging: Option<Pin<Box<Sleep>>>,
}

impl BodySender {
    /// `None` unless the listener's response offers to take abridged frames.
    pub(super) fn offered_in(headers: &MetadataMap, lender: Option<Arc<Lender>>) -> Option<Self> {
        let table_bytes = headers.get(HEADER)?.to_str().ok()?.parse().ok()?;
        Some(BodySender { sent: RecentBodies::new(table_bytes), borrowed: Borrowed::default(), lender, aging: None })
    }

    /// The frame to send in place of `frame`. It must be the stream's next frame.
    pub(super) fn abridge(&mut self, mut frame: Frame) -> Frame {
        let mut abridged = AbridgedFrame::default();
        let mut new_keys = Vec::new();
        let mut whole_bytes = 0;
        for (position, payload) in (0..).zip(payloads(&mut frame)) {
            let bodies = shared_bodies(payload);
            if bodies.is_empty() {
                continue;
            }
            let Ok(batch) = Batch::parse(payload.clone()) else { continue };

            let mut table = Vec::with_capacity(bodies.len() * SharedBody::BYTES);
            for (row, range) in bodies {
                row.encode(&mut table);
                self.sent.get_or_fetch(row.key, || {
                    new_keys.push(row.key);
                    abridged.bodies.push(if self.borrowed.take(row.key) { Bytes::new() } else { payload.slice(range) });
                    Some(())
                });
            }
            abridged.omitted.push(OmittedBodies { position, table: table.into() });
            whole_bytes += payload.len();
            *payload = batch.without_shared_bodies();
        }

        if abridged.omitted.is_empty() {
            return frame;
        }
        if let Some(lender) = &self.lender {
            abridged.lent_to = lender.lend(&new_keys, &abridged.bodies, whole_bytes).unwrap_or(0);
        }
        abridged.frame = Some(Box::new(frame));
        Frame { kind: Some(frame::Kind::Abridged(Box::new(abridged))) }
    }

    /// The frame that ages the listener's table, once that is due. It must be the stream's next frame.
    pub(super) fn poll_aging(&mut self, cx: &mut Context<'_>) -> Poll<Frame> {
        if self.sent.is_empty() && self.borrowed.is_empty() {
            return Poll::Pending;
        }
        ready!(self.aging.get_or_insert_with(|| Box::pin(sleep(AGING_INTERVAL))).as_mut().poll(cx));

        self.aging = None;
        self.sent.age();
        Poll::Ready(Frame { kind: Some(frame::Kind::AgeBodies(AgeBodies { returned: self.borrowed.age() })) })
    }
}

/// The listener's end of a stream.
pub(super) struct BodyReceiver {
    received: RecentBodies<(Bytes, Charge)>,
    pub(super) loans: Arc<Loans>,
    meter: Meter,
    /// Bytes rebuilt since other tasks last had a turn.
    rebuilt: usize,
}

/// A frame, and the bodies for each of its abridged payloads.
struct Resolved {
    frame: Frame,
    bodies: Vec<(u32, Vec<(SharedBody, Bytes)>)>,
    /// The sum of the bodies' sizes, with each use counted.
    bytes: usize,
}

impl BodyReceiver {
    /// A receiver for the stream whose `open` had this sequence. It keeps up to `table_bytes` and two further bodies,
    /// lends up to half as much, and charges all to `meter`.
    pub(super) fn new(stream: u64, table_bytes: usize, meter: Meter) -> Self {
        let loans = Loans::new(stream, table_bytes / 2, meter.clone());
        BodyReceiver { received: RecentBodies::new(table_bytes), loans, meter, rebuilt: 0 }
    }

    /// Puts the bodies back into the stream's next frame. Returns `None` for a frame that only ages the table of bodies.
    /// If the dialer lends bodies to a stream of this node, `borrow` gets that stream and their keys.
    pub(super) async fn restore(
        &mut self,
        frame: Frame,
        borrow: impl FnOnce(u64, Vec<BodyKey>),
    ) -> Result<Option<Frame>, Malformed> {
        let resolved = match frame.kind {
            Some(frame::Kind::Abridged(abridged)) => self.resolve(*abridged, borrow).ok_or(Malformed)?,
            Some(frame::Kind::AgeBodies(AgeBodies { mut returned })) => {
                while let Some(key) = BodyKey::take(&mut returned) {
                    self.loans.take(key);
                }
                self.received.age();
                return Ok(None);
            }
            _ => return Ok(Some(frame)),
        };

        if resolved.bytes > BLOCKING_BYTES {
            let rebuilt = warren_env::blocking::spawn(|| resolved.rebuild()).await;
            return rebuilt.ok().flatten().map(Some).ok_or(Malformed);
        }
        if self.rebuilt >= TURN_BYTES {
            self.rebuilt = 0;
            tokio::task::yield_now().await;
        }
        self.rebuilt += resolved.bytes;
        resolved.rebuild().map(Some).ok_or(Malformed)
    }

    fn resolve(&mut self, abridged: AbridgedFrame, borrow: impl FnOnce(u64, Vec<BodyKey>)) -> Option<Resolved> {
        let AbridgedFrame { frame, omitted, bodies, lent_to } = abridged;
        let frame = frame.filter(|frame| matches!(frame.kind, Some(frame::Kind::Raft(_) | frame::Kind::Broker(_))))?;
        let mut resolved = Resolved { frame: *frame, bodies: Vec::with_capacity(omitted.len()), bytes: 0 };
        let mut new_bodies = bodies.into_iter();
        let mut new_keys = Vec::new();

        for OmittedBodies { position, table } in omitted {
            let mut bodies = Vec::new();
            for row in SharedBody::parse_table(&table)? {
                let (body, _) = self.received.get_or_fetch(row.key, || {
                    let body = match new_bodies.next()? {
                        body if body.is_empty() => self.loans.take(row.key)?,
                        // A fragmented body has a buffer of its own. A slice would keep the whole receive buffer alive.
                        body if body.len() > fragment::LARGE => body,
                        body => Bytes::copy_from_slice(&body),
                    };
                    new_keys.push(row.key);
                    let charge = self.meter.charge(body.len());
                    (body.len() == row.key.length as usize).then_some((body, charge))
                })?;
                resolved.bytes += body.len();
                bodies.push((row, body.clone()));
            }
            resolved.bodies.push((position, bodies));
        }

        if lent_to != 0 {
            borrow(lent_to, new_keys);
        }
        // A body that is left over shows that the two tables differ.
        (new_bodies.next().is_none() && resolved.bytes <= MAX_MESSAGE).then_some(resolved)
    }
}

impl Resolved {
    fn rebuild(mut self) -> Option<Frame> {
        let mut payloads = payloads(&mut self.frame);
        for (position, bodies) in &self.bodies {
            let payload = payloads.get_mut(*position as usize)?;
            **payload = Batch::parse(std::mem::take(payload)).ok()?.with_shared_bodies(bodies).ok()?;
        }
        Some(self.frame)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::future::poll_fn;

    use bytes::BufMut as _;
    use proptest::prelude::*;
    use prost::Message as _;
    use warren_proto::batch::{BatchBuilder, MIN_SHARED_BYTES};
    use warren_proto::ids::MachineVersion;
    use warren_proto::peer::{RaftBatch, RaftEntry, RaftMessage};

    use super::*;

    const TABLE_BYTES: usize = 8 * MIN_SHARED_BYTES;

    /// An append with an entry for each list of bodies. A body is given as its id and its length.
    pub fn append(entries: &[Vec<(u8, usize)>]) -> Frame {
        let entry = |bodies: &Vec<(u8, usize)>| {
            let mut batch = BatchBuilder::new(MachineVersion(0));
            for &(id, length) in bodies {
                batch.push(MachineVersion(0), |out| out.put_bytes(id, 10 + length)).unwrap();
                batch.share_body(id.into(), length);
            }
            RaftEntry { data: batch.finish(1), ..RaftEntry::default() }
        };
        let message = RaftMessage { entries: entries.iter().map(entry).collect(), ..RaftMessage::default() };
        Frame { kind: Some(frame::Kind::Raft(RaftBatch { messages: vec![message] })) }
    }

    struct Link {
        sender: BodySender,
        receiver: BodyReceiver,
        meter: Meter,
        /// The keys that the sender has lent to the receiver's node.
        lent: Vec<BodyKey>,
    }

    impl Link {
        fn new() -> Self {
            Self::lending(None)
        }

        fn lending(lender: Option<Arc<Lender>>) -> Self {
            let meter = Meter::new(usize::MAX);
            let receiver = BodyReceiver::new(1, TABLE_BYTES, meter.clone());
            let mut headers = MetadataMap::new();
            offer(TABLE_BYTES, &mut headers);
            Link { sender: BodySender::offered_in(&headers, lender).unwrap(), receiver, meter, lent: Vec::new() }
        }

        /// Checks that a frame arrives as it was sent, and returns its bytes on the wire.
        async fn transmit(&mut self, frame: Frame) -> usize {
            let wire = self.sender.abridge(frame.clone()).encode_to_vec();
            assert!(self.receive(Frame::decode(&wire[..]).unwrap()).await == Ok(Some(frame)));
            wire.len()
        }

        async fn receive(&mut self, frame: Frame) -> Result<Option<Frame>, Malformed> {
            self.receiver.restore(frame, |_, keys| self.lent.extend(keys)).await
        }

        /// Lets the interval of aging pass.
        async fn age(&mut self) {
            self.sender.aging = Some(Box::pin(sleep(Duration::ZERO)));
            let aging = poll_fn(|cx| self.sender.poll_aging(cx)).await;
            assert_eq!(self.receive(aging).await, Ok(None));
        }
    }

    #[test]
    fn a_listener_that_makes_no_offer_gets_whole_frames() {
        assert!(BodySender::offered_in(&MetadataMap::new(), None).is_none());
    }

    #[tokio::test]
    async fn a_body_larger_than_the_table_is_sent_once_amid_other_bodies() {
        const LARGE: usize = 10 * TABLE_BYTES;
        let mut link = Link::new();
        let mut sent = 0;
        for other in 1..=20 {
            sent += link.transmit(append(&[vec![(0, LARGE)], vec![(other, MIN_SHARED_BYTES)]])).await;
        }
        assert!(sent < LARGE + 20 * (MIN_SHARED_BYTES + 200), "{sent}");
    }

    #[tokio::test]
    async fn an_idle_stream_frees_its_bodies_and_stops_its_timer() {
        let mut link = Link::new();
        let frame = append(&[vec![(1, MIN_SHARED_BYTES)]]);
        link.transmit(frame.clone()).await;

        for _ in 0..2 {
            assert_eq!(link.meter.used(), MIN_SHARED_BYTES);
            link.age().await;
        }
        assert_eq!(link.meter.used(), 0);
        assert!(poll_fn(|cx| Poll::Ready(link.sender.poll_aging(cx))).await.is_pending());
        assert!(link.sender.aging.is_none());
        assert!(link.transmit(frame).await > MIN_SHARED_BYTES);
    }

    #[tokio::test]
    async fn a_lent_body_does_not_travel_back_and_unused_loans_are_returned() {
        let frame = |id| append(&[vec![(id, MIN_SHARED_BYTES)]]);
        let lender = Arc::new(Lender::default());
        let mut appends = Link::new();
        lender.serve(&appends.receiver.loans);
        let mut publishes = Link::lending(Some(lender));

        // There is room to lend four bodies.
        for id in 1..=5 {
            publishes.transmit(frame(id)).await;
        }
        appends.sender.borrowed.extend(std::mem::take(&mut publishes.lent));
        assert_eq!(appends.meter.used(), 4 * MIN_SHARED_BYTES);

        for id in [1, 4, 1] {
            assert!(appends.transmit(frame(id)).await < 200);
        }
        assert!(appends.transmit(frame(5)).await > MIN_SHARED_BYTES);

        appends.age().await;
        appends.age().await;
        assert_eq!(appends.meter.used(), 0);
        assert!(appends.transmit(frame(2)).await > MIN_SHARED_BYTES);
    }

    #[tokio::test]
    async fn tables_that_differ_are_an_error() {
        let frame = append(&[vec![(1, MIN_SHARED_BYTES)]]);
        let mut link = Link::new();
        let with_body = link.sender.abridge(frame.clone());
        let without_body = link.sender.abridge(frame);

        assert_eq!(link.receive(without_body).await, Err(Malformed));
        assert!(link.receive(with_body.clone()).await.is_ok());
        assert_eq!(link.receive(with_body).await, Err(Malformed));
    }

    proptest! {
        #[test]
        fn any_frames_arrive_whole_with_a_bounded_table(
            frames in prop::collection::vec(prop::collection::vec(prop::collection::vec(0..12_u8, 0..4), 0..4), 0..12),
        ) {
            // The first body is too small to be shared.
            let length = |id: u8| MIN_SHARED_BYTES - 1 + 500 * usize::from(id);
            let mut link = Link::new();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            for entries in frames {
                let entries: Vec<_> = entries.iter().map(|ids| ids.iter().map(|id| (*id, length(*id))).collect()).collect();
                runtime.block_on(link.transmit(append(&entries)));
                prop_assert!(link.meter.used() <= TABLE_BYTES + 2 * length(11));
            }
        }
    }
}
