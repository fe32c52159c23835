//! The unfinished QoS 1 and QoS 2 flows of a session (section 4.3). No I/O.
//!
//! A node can die between two steps that no transaction covers: enqueuing a message and noting that in the publisher's
//! session. So a QoS 2 message first gets an [`Identity`], which is saved. If its flow is interrupted it is routed
//! again under that identity, and each subscriber's session drops what it has already seen.
//!
//! MQTT 3 cannot refuse a publish, so its client resends one that a queue has rejected. Subscribers may have forgotten
//! the identity by then. The session therefore notes the queues that lack the message, and the resend goes only to
//! them.
//!
//! While [`Flows::unsaved`] is set, nothing may reach the client or a queue.
//!
//! In a persistent session, each batch of QoS 2 messages costs two commits to the metadata: at PUBLISH and
//! PUBREL if the client sends them, and at PUBLISH and PUBREC if it receives them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::{Buf, BufMut, Bytes};
use warren_proto::ids::GroupId;
use warren_proto::mqtt::{Ack, Qos, Reason, Violation};

use crate::sent::{Sent, WINDOW};

/// Bytes of [copies](Flows::keep_copy) in flight, beyond which the next message that needs one waits. They are written
/// with each change of the session's record.
const COPY_WINDOW_BYTES: usize = 64 << 10;
/// Bytes of all copies in a record: a payload of 256 KiB, which is sent alone, and room for its head.
const MAX_COPY_BYTES: usize = 320 << 10;
/// A record whose flows alone take more than this has no room for copies in a metadata payload.
const MAX_BYTES_BEFORE_COPIES: usize = 512 << 10;
/// Flows in each direction, at most. It keeps a session record within the size of a metadata payload.
const MAX_FLOWS: usize = 30_000;
/// Rejections that a session remembers, for the same reason. Beyond them a resend goes to all its queues.
const MAX_REJECTIONS: usize = 4096;

/// Suspended flows of shared subscriptions, at most. Nothing tells when their messages have expired or were purged.
pub const MAX_RESERVED: usize = 4096;
/// Marks such a flow in the stored form, beside the awaited packet type.
const SHARED_BIT: u8 = 1;

/// Names a QoS 2 message in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Identity {
    /// Random for each publishing connection.
    pub origin: u64,
    /// Rises in publish order.
    pub sequence: u64,
}

impl Identity {
    /// The start of a new sequence.
    pub fn random() -> Self {
        Identity { origin: warren_env::random::id(), sequence: 0 }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Inbound {
    Routing,
    /// It was being routed when an earlier connection ended.
    Interrupted,
    /// Its queues have it.
    Received,
}

/// What to do with a QoS 2 PUBLISH.
#[derive(Debug, PartialEq, Eq)]
pub enum Arrival {
    Route(Identity),
    /// Send PUBREC again.
    Acknowledge,
    /// The first copy's PUBREC is still to come.
    Ignore,
}

#[derive(Debug, Clone, Copy)]
struct Outbound {
    packet_id: u16,
    awaits: Ack,
    /// Recognises the message when its queue redelivers it; `None` if it will not.
    fingerprint: Option<u64>,
    delivery_tag: Option<u64>,
    /// Its message belongs to a shared subscription, so it can come back at any time.
    shared: bool,
    /// The client may have had the PUBLISH.
    sent: bool,
}

/// A flow that goes on with a new delivery of its message.
#[derive(Debug, PartialEq, Eq)]
pub struct Resumed {
    pub packet_id: u16,
    pub qos: Qos,
    pub dup: bool,
}

#[derive(Debug, Default)]
pub struct Flows {
    /// A change must be saved before its effects are visible.
    pub unsaved: bool,
    last_identity: Option<Identity>,
    inbound: BTreeMap<u16, (Identity, Inbound)>,
    /// The queues that lack a publish, by its packet identifier.
    rejections: BTreeSet<(u16, GroupId)>,
    last_packet_id: u16,
    /// Begun or resumed on this connection, oldest first.
    outbound: VecDeque<Outbound>,
    /// Reserved, or begun on an earlier connection, and waiting for their messages.
    suspended: VecDeque<Outbound>,
    /// The expiry and the stored form of messages that await PUBREC, by packet identifier.
    copies: BTreeMap<u16, (u64, Bytes)>,
    sent: Sent,
}

impl Flows {
    /// Begins a new origin if the next QoS 2 publish would push one of the last `unconfirmed` out of the window in
    /// which subscribers recognise a resend.
    pub fn limit_origin(&mut self, unconfirmed: usize) {
        self.last_identity.take_if(|last| last.sequence.min(unconfirmed as u64) >= WINDOW);
    }

    /// Registers a QoS 2 PUBLISH.
    pub fn arrive(&mut self, packet_id: u16) -> Result<Arrival, Violation> {
        Ok(match self.inbound.get_mut(&packet_id) {
            Some((_, Inbound::Routing)) => Arrival::Ignore,
            Some((_, Inbound::Received)) => Arrival::Acknowledge,
            Some((identity, stage @ Inbound::Interrupted)) => {
                *stage = Inbound::Routing;
                Arrival::Route(*identity)
            }
            None => {
                Violation { reason: Reason::QUOTA_EXCEEDED, text: "too many unreleased messages" }
                    .unless(self.inbound.len() < MAX_FLOWS)?;
                let identity = self.last_identity.get_or_insert_with(Identity::random);
                identity.sequence += 1;
                self.inbound.insert(packet_id, (*identity, Inbound::Routing));
                self.unsaved = true;
                Arrival::Route(*identity)
            }
        })
    }

    /// The queues have a QoS 2 message. That need not be saved at once: routing it again is harmless.
    pub fn routed(&mut self, packet_id: u16) {
        self.inbound.entry(packet_id).and_modify(|(_, stage)| *stage = Inbound::Received);
    }

    /// Frees the identifier of a QoS 2 PUBLISH. Returns whether it was in use.
    pub fn release(&mut self, packet_id: u16) -> bool {
        let known = self.inbound.remove(&packet_id).is_some();
        self.unsaved |= known;
        self.forget_rejections(packet_id);
        known
    }

    /// Ends a flow whose PUBLISH will be resent. `queues` have rejected it; there are none if it was not routed.
    pub fn reject(&mut self, packet_id: u16, queues: &[GroupId]) {
        self.unsaved |= self.inbound.remove(&packet_id).is_some();
        if !queues.is_empty() {
            self.forget_rejections(packet_id);
        }
        if self.rejections.len() + queues.len() <= MAX_REJECTIONS {
            self.rejections.extend(queues.iter().map(|queue| (packet_id, *queue)));
        }
    }

    /// The queues that a resend is limited to, sorted. None means all.
    pub fn rejected_by(&self, packet_id: u16) -> Vec<GroupId> {
        self.rejections
            .range((packet_id, GroupId(0))..=(packet_id, GroupId(u64::MAX)))
            .map(|(_, queue)| *queue)
            .collect()
    }

    pub fn forget_rejections(&mut self, packet_id: u16) {
        for queue in self.rejected_by(packet_id) {
            self.unsaved |= self.rejections.remove(&(packet_id, queue));
        }
    }

    pub fn unreleased(&self) -> usize {
        self.inbound.len()
    }

    pub fn unfinished_qos2(&self) -> usize {
        self.inbound.len() + self.outbound.iter().filter(|flow| flow.awaits != Ack::Puback).count()
    }

    /// Deliveries that count against the client's receive maximum.
    pub fn in_flight(&self) -> usize {
        self.outbound.len()
    }

    /// Begins a delivery and returns its packet identifier.
    pub fn begin(&mut self, qos: Qos, fingerprint: Option<u64>, delivery_tag: Option<u64>) -> u16 {
        let packet_id = self.next_packet_id();
        self.unsaved |= qos == Qos::Two;
        let awaits = if qos == Qos::Two { Ack::Pubrec } else { Ack::Puback };
        self.outbound.push_back(Outbound { packet_id, awaits, fingerprint, delivery_tag, shared: false, sent: true });
        packet_id
    }

    /// Keeps a QoS 2 message that expires, if there is room. Once sent it must not expire (MQTT-4.3.3-7), but its queue
    /// would drop it while the client is away.
    pub fn keep_copy(&mut self, packet_id: u16, expires_at_ms: u64, message: &[u8]) {
        let kept: usize = self.copies.values().map(|(_, kept)| kept.len()).sum();
        if !self.copies.contains_key(&packet_id) && kept + message.len() <= MAX_COPY_BYTES {
            self.unsaved = true;
            self.copies.insert(packet_id, (expires_at_ms, Bytes::copy_from_slice(message)));
        }
    }

    /// Whether a message of this size has to wait for a PUBREC before its copy is kept. It never waits for a suspended
    /// flow, whose message may be behind it in the queue.
    pub fn is_copy_window_full(&self, size: usize) -> bool {
        let copies = self.outbound.iter().filter_map(|flow| self.copies.get(&flow.packet_id));
        let in_flight: usize = copies.map(|(_, kept)| kept.len()).sum();
        in_flight > 0 && in_flight + size > COPY_WINDOW_BYTES
    }

    pub fn drop_copy(&mut self, packet_id: u16) {
        self.copies.remove(&packet_id);
    }

    /// The first flow of an earlier connection that only its copy can resume: its identifier, fingerprint and message.
    pub fn expired_copy(&self, now_ms: impl Fn() -> u64) -> Option<(u16, u64, Bytes)> {
        if self.copies.is_empty() {
            return None;
        }

        // Resends keep their order (MQTT-4.6.0-1), so of the session's own QoS 2 flows only the oldest can be next.
        let own = self.suspended.iter().find(|flow| !flow.shared && flow.awaits == Ack::Pubrec);
        own.into_iter().chain(self.suspended.iter().filter(|flow| flow.shared)).find_map(|flow| {
            let (_, message) = self.copies.get(&flow.packet_id).filter(|(expiry, _)| *expiry <= now_ms())?;
            Some((flow.packet_id, flow.fingerprint?, message.clone()))
        })
    }

    fn next_packet_id(&mut self) -> u16 {
        let mut packet_id = self.last_packet_id.wrapping_add(1);
        while packet_id == 0 || self.outbound.iter().chain(&self.suspended).any(|flow| flow.packet_id == packet_id) {
            packet_id = packet_id.wrapping_add(1);
        }
        self.last_packet_id = packet_id;
        packet_id
    }

    /// Prepares the QoS 2 flow of a shared subscription's message, to be [resumed](Self::resume) once that is assigned.
    /// Returns the packet identifier of a flow that was abandoned to make room; the client needs its PUBREL.
    pub fn reserve(&mut self, fingerprint: u64) -> Option<u16> {
        if self.suspended.iter().any(|flow| flow.fingerprint == Some(fingerprint)) {
            return None;
        }
        let packet_id = self.next_packet_id();
        let awaits = Ack::Pubrec;
        let fingerprint = Some(fingerprint);
        let flow = Outbound { packet_id, awaits, fingerprint, delivery_tag: None, shared: true, sent: false };
        self.suspended.push_back(flow);
        self.unsaved = true;
        let mut reserved = self.suspended.iter().enumerate().filter(|(_, flow)| flow.shared);
        let (oldest, _) = reserved.next().filter(|_| reserved.count() >= MAX_RESERVED)?;
        let flow = self.suspended.remove(oldest)?;
        self.copies.remove(&flow.packet_id);
        self.outbound.push_back(Outbound { awaits: Ack::Pubcomp, ..flow });
        Some(flow.packet_id)
    }

    /// Drops the reservation of a message that another member got.
    pub fn cancel_reservation(&mut self, fingerprint: u64) {
        for flow in self.suspended.iter().filter(|flow| flow.fingerprint == Some(fingerprint)) {
            self.copies.remove(&flow.packet_id);
        }
        self.suspended.retain(|flow| flow.fingerprint != Some(fingerprint));
    }

    /// Continues the flow that was reserved for this message, or that an earlier connection began.
    pub fn resume(&mut self, fingerprint: u64, delivery_tag: Option<u64>) -> Option<Resumed> {
        let at = self.suspended.iter().position(|flow| flow.fingerprint == Some(fingerprint))?;
        let flow = self.suspended.remove(at)?;
        self.outbound.push_back(Outbound { delivery_tag, sent: true, ..flow });
        let qos = if flow.awaits == Ack::Puback { Qos::One } else { Qos::Two };
        Some(Resumed { packet_id: flow.packet_id, qos, dup: flow.sent })
    }

    /// The unsettled delivery of a message that the client has not acknowledged.
    pub fn held(&self, fingerprint: u64) -> Option<u64> {
        self.outbound.iter().filter(|flow| flow.fingerprint == Some(fingerprint)).find_map(|flow| flow.delivery_tag)
    }

    /// Takes a second delivery of a QoS 2 message, and returns the delivery tag to acknowledge now. While PUBREC is
    /// awaited the flow keeps the newer delivery, since the queue may have taken the older one back.
    pub fn supersede(&mut self, fingerprint: u64, delivery_tag: u64) -> u64 {
        let mut flows = self.outbound.iter_mut().filter(|flow| flow.fingerprint == Some(fingerprint));
        let held = flows.find_map(|flow| flow.delivery_tag.as_mut());
        held.map_or(delivery_tag, |held| std::mem::replace(held, delivery_tag))
    }

    /// Gives up on messages of the session's own queue that were not redelivered, because they expired or were purged.
    /// The client may hold those with QoS 2, so `pubrel` is called for each that no expired copy resumes.
    pub fn abandon_suspended(&mut self, now_ms: impl Fn() -> u64, mut pubrel: impl FnMut(u16)) {
        self.suspended.retain(|flow| {
            if self.copies.get(&flow.packet_id).is_some_and(|(expiry, _)| *expiry <= now_ms()) {
                return true;
            }
            if !flow.shared && flow.awaits == Ack::Pubrec {
                self.outbound.push_back(Outbound { awaits: Ack::Pubcomp, ..*flow });
                self.unsaved = true;
                self.copies.remove(&flow.packet_id);
                pubrel(flow.packet_id);
            }
            flow.shared
        });
    }

    /// Notes that a QoS 2 message is being sent. Returns whether it was sent before.
    pub fn note_sent(&mut self, identity: Identity, prefetch: u16) -> bool {
        self.sent.insert(identity, prefetch)
    }

    /// Applies a PUBACK, PUBREC or PUBCOMP. Returns `None` for an unknown identifier, and otherwise the delivery tag to
    /// settle, if there is one.
    pub fn acknowledge(&mut self, kind: Ack, packet_id: u16, reason: Reason) -> Result<Option<Option<u64>>, Violation> {
        if kind == Ack::Pubrec
            && let Some(at) = self.suspended.iter().position(|flow| flow.packet_id == packet_id)
        {
            self.outbound.extend(self.suspended.remove(at));
        }
        let Some(at) = self.outbound.iter().position(|flow| flow.packet_id == packet_id) else { return Ok(None) };
        let flow = &mut self.outbound[at];
        let expected = kind == flow.awaits || (kind, flow.awaits) == (Ack::Pubrec, Ack::Pubcomp);
        Violation::protocol("the acknowledgement does not fit the state of its message").unless(expected)?;
        let delivery_tag = flow.delivery_tag.take();
        self.copies.remove(&packet_id);
        self.unsaved |= kind == Ack::Pubrec;
        if kind == Ack::Pubrec && !reason.is_error() {
            flow.awaits = Ack::Pubcomp;
        } else {
            self.outbound.remove(at);
        }
        Ok(Some(delivery_tag))
    }

    /// The identifiers whose PUBREL a new connection repeats.
    pub fn released(&self) -> impl Iterator<Item = u16> {
        self.outbound.iter().filter(|flow| flow.awaits == Ack::Pubcomp).map(|flow| flow.packet_id)
    }

    /// The stored form; `docs/internals/storage-format.md` has the layout.
    pub fn encode(&self) -> Vec<u8> {
        let resumable = self
            .outbound
            .iter()
            .chain(&self.suspended)
            .filter_map(|flow| Some((flow, flow.fingerprint?)))
            .take(MAX_FLOWS);
        let put_identity = |out: &mut Vec<u8>, identity: &Identity| {
            [identity.origin, identity.sequence].iter().for_each(|n| out.put_u64(*n))
        };

        let mut out = self.last_packet_id.to_be_bytes().to_vec();
        out.put_u16(self.inbound.len() as u16);
        for (packet_id, (identity, stage)) in &self.inbound {
            out.put_u16(*packet_id);
            put_identity(&mut out, identity);
            out.put_u8((*stage == Inbound::Received).into());
        }

        out.put_u16(resumable.clone().count() as u16);
        for (flow, fingerprint) in resumable {
            out.put_u16(flow.packet_id);
            out.put_u8(flow.awaits as u8 | if flow.shared { SHARED_BIT } else { 0 });
            out.put_u64(fingerprint);
        }

        self.sent.encode(&mut out);
        for (packet_id, queue) in &self.rejections {
            out.put_u16(*packet_id);
            out.put_u64(queue.0);
        }

        if out.len() > MAX_BYTES_BEFORE_COPIES {
            return out;
        }
        for (packet_id, (expires_at_ms, message)) in &self.copies {
            // A leading zero tells a copy from the rejections above, whose packet identifiers are never zero.
            out.put_u16(0);
            out.put_u16(*packet_id);
            out.put_u64(*expires_at_ms);
            out.put_u32(message.len() as u32);
            out.put_slice(message);
        }
        out
    }

    /// The flows of an earlier connection.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let identity = |bytes: &mut &[u8]| {
            Some(Identity { origin: bytes.try_get_u64().ok()?, sequence: bytes.try_get_u64().ok()? })
        };

        let mut flows = Flows { last_packet_id: bytes.try_get_u16().ok()?, ..Flows::default() };
        for _ in 0..bytes.try_get_u16().ok()? {
            let packet_id = bytes.try_get_u16().ok()?;
            let identity = identity(&mut bytes)?;
            let stage = if bytes.try_get_u8().ok()? == 0 { Inbound::Interrupted } else { Inbound::Received };
            flows.inbound.insert(packet_id, (identity, stage));
        }

        for _ in 0..bytes.try_get_u16().ok()? {
            let packet_id = bytes.try_get_u16().ok()?;
            let byte = bytes.try_get_u8().ok()?;
            let awaits = byte & !SHARED_BIT;
            let shared = byte & SHARED_BIT != 0;
            let awaits = [Ack::Puback, Ack::Pubrec, Ack::Pubcomp].into_iter().find(|kind| *kind as u8 == awaits)?;
            let list = if awaits == Ack::Pubcomp { &mut flows.outbound } else { &mut flows.suspended };
            list.push_back(Outbound {
                packet_id,
                awaits,
                fingerprint: Some(bytes.try_get_u64().ok()?),
                delivery_tag: None,
                shared,
                sent: true,
            });
        }

        flows.sent = Sent::decode(&mut bytes)?;
        while bytes.has_remaining() {
            if let packet_id @ 1.. = bytes.try_get_u16().ok()? {
                flows.rejections.insert((packet_id, GroupId(bytes.try_get_u64().ok()?)));
                continue;
            }
            let packet_id = bytes.try_get_u16().ok()?;
            let expires_at_ms = bytes.try_get_u64().ok()?;
            let size = bytes.try_get_u32().ok()? as usize;
            flows.copies.insert(packet_id, (expires_at_ms, Bytes::copy_from_slice(bytes.split_off(..size)?)));
        }
        Some(flows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reconnected(flows: &Flows) -> Flows {
        Flows::decode(&flows.encode()).unwrap()
    }

    fn identity_of(flows: &mut Flows, packet_id: u16) -> Identity {
        let Ok(Arrival::Route(identity)) = flows.arrive(packet_id) else { panic!("not routed") };
        identity
    }

    #[test]
    fn an_interrupted_publish_is_a_duplicate_only_if_it_had_reached_the_subscriber() {
        let mut publisher = Flows::default();
        let mut subscriber = Flows::default();
        assert!(!subscriber.note_sent(identity_of(&mut publisher, 1), 1));
        identity_of(&mut publisher, 2);
        let mut publisher = reconnected(&publisher);
        let mut subscriber = reconnected(&subscriber);
        // Some clients send new messages before they resend old ones.
        let duplicates = [3, 1, 2].map(|packet_id| subscriber.note_sent(identity_of(&mut publisher, packet_id), 1));
        assert_eq!(duplicates, [false, true, false]);
    }

    #[test]
    fn unfinished_publishes_stay_within_the_window_of_their_origin() {
        let mut flows = Flows::default();
        for packet_id in 1..1000 {
            flows.limit_origin(usize::from(packet_id - 1));
            assert_eq!(identity_of(&mut flows, packet_id).sequence, u64::from(packet_id - 1) % WINDOW + 1);
        }
    }

    #[test]
    fn each_resend_is_limited_to_the_queues_that_still_lack_the_message() {
        let mut flows = Flows::default();
        let both = [GroupId(7), GroupId(8)];
        for (rejecting, lacking) in [(&both[..], &both[..]), (&both[..0], &both[..]), (&both[1..], &both[1..])] {
            identity_of(&mut flows, 1);
            flows.reject(1, rejecting);
            flows = reconnected(&flows);
            assert_eq!(flows.rejected_by(1), lacking);
            assert!(flows.rejected_by(2).is_empty());
        }
        flows.release(1);
        assert!(flows.rejected_by(1).is_empty());
    }

    #[test]
    fn identifiers_wrap_around_those_in_flight() {
        let mut flows = Flows::default();
        let held = flows.begin(Qos::One, Some(7), None);
        let mut flows = reconnected(&flows);
        for _ in 0..70_000 {
            let packet_id = flows.begin(Qos::One, None, Some(5));
            assert!(packet_id != 0 && packet_id != held);
            assert_eq!(flows.acknowledge(Ack::Puback, packet_id, Reason::SUCCESS), Ok(Some(Some(5))));
        }
        assert_eq!(flows.resume(7, None), Some(Resumed { packet_id: held, qos: Qos::One, dup: true }));
    }

    #[test]
    fn a_shared_message_keeps_its_flow_while_those_of_the_own_queue_are_abandoned() {
        let mut flows = Flows::default();
        assert_eq!(flows.reserve(7), None);
        assert_eq!(flows.resume(7, Some(1)), Some(Resumed { packet_id: 1, qos: Qos::Two, dup: false }));
        let own = flows.begin(Qos::Two, Some(8), Some(2));
        let mut flows = reconnected(&flows);
        let mut released = Vec::new();
        flows.abandon_suspended(|| 0, |packet_id| released.push(packet_id));
        assert_eq!(released, [own]);
        assert_eq!(flows.resume(7, Some(1)), Some(Resumed { packet_id: 1, qos: Qos::Two, dup: true }));
    }

    #[test]
    fn reservations_whose_messages_never_come_are_released_in_the_end() {
        let mut flows = Flows::default();
        let released: Vec<_> = (0..MAX_RESERVED as u64 + 2).filter_map(|message| flows.reserve(message)).collect();
        assert_eq!(released, [1, 2]);
        assert_eq!(flows.released().collect::<Vec<_>>(), released);
    }

    #[test]
    fn a_second_delivery_is_held_until_pubrec() {
        let mut flows = Flows::default();
        let packet_id = flows.begin(Qos::Two, Some(7), Some(1));
        assert_eq!((flows.supersede(7, 2), flows.held(7)), (1, Some(2)));
        assert_eq!(flows.acknowledge(Ack::Pubrec, packet_id, Reason::SUCCESS), Ok(Some(Some(2))));
        assert_eq!((flows.supersede(7, 3), flows.held(7)), (3, None));
    }

    #[test]
    fn a_copy_serves_from_its_expiry_until_pubrec() {
        let mut flows = Flows::default();
        for (fingerprint, size) in [(7, 1), (8, MAX_COPY_BYTES)] {
            let packet_id = flows.begin(Qos::Two, Some(fingerprint), None);
            flows.keep_copy(packet_id, 100, &vec![b'm'; size]);
        }
        let mut flows = reconnected(&flows);
        assert_eq!(flows.expired_copy(|| 99), None);
        assert_eq!(flows.expired_copy(|| 100), Some((1, 7, "m".into())));
        flows.acknowledge(Ack::Pubrec, 1, Reason::SUCCESS).unwrap();
        assert!(reconnected(&flows).copies.is_empty());
    }
}
