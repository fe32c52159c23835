//! Frames of broker traffic in which several requests share their messages, so that a fan-out crosses a link once.
//!
//! The heads and bodies of a frame's publishes are its *parts*, numbered from 0 in the order in which they stand. A
//! part that repeats an earlier one travels empty.
//!
//! A fan-out often takes several frames. So a frame that has bodies with an id is a [`Batch`], whose shared bodies the
//! transport sends once. Its first command is the encoded frame, and each further command is one *attached* body. No
//! Protocol Buffers message begins like a batch.

use bytes::{Bytes, BytesMut};
use prost::{DecodeError, Message};
use rustc_hash::FxHashMap;
use warren_proto::batch::{Batch, BatchBuilder, MAX_COMMANDS};
use warren_proto::ids::MachineVersion;
use warren_proto::peer;

use super::protocol::{QueueItem, QueuedMessage, ToQueue};
use super::wire;
use crate::body_id;

/// The smallest part that is shared. A shorter one costs less to send again than to look up.
const MIN_SHARED_BYTES: usize = 256;
/// No state machine applies the batches of this module.
const ANY_VERSION: MachineVersion = MachineVersion(0);

/// How far the peers can share bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharing {
    /// A peer may run a release that takes no attached bodies.
    WithinFrames,
    AcrossFrames,
}

/// A [`peer::BrokerFrame`] with more fields.
#[derive(Message)]
struct SharedFrame {
    #[prost(message, repeated, tag = "1")]
    messages: Vec<peer::BrokerMessage>,
    /// Pairs of the number of a part that was left out, and the number of the earlier one that it repeats.
    #[prost(uint32, repeated, tag = "2")]
    repeats: Vec<u32>,
    /// The number of the part that each attached body stands for.
    #[prost(uint32, repeated, tag = "3")]
    attached: Vec<u32>,
}

/// Why a peer's frame was dropped.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("a publish repeats no earlier one")]
    DanglingRepeat,
    #[error("the attached bodies do not match the publishes")]
    DanglingAttachment,
}

/// A part's address and length. Copies of one message are slices of the same memory, so their content need not be
/// compared.
type Identity = (usize, usize);

fn identity(part: &Bytes) -> Option<Identity> {
    (part.len() >= MIN_SHARED_BYTES).then(|| (part.as_ptr().addr(), part.len()))
}

fn publishes(message: &mut peer::BrokerMessage) -> impl Iterator<Item = &mut peer::Publish> {
    let items = match &mut message.kind {
        Some(peer::broker_message::Kind::ToQueue(to)) => &mut to.items[..],
        _ => &mut [],
    };
    items.iter_mut().flat_map(|item| match &mut item.kind {
        Some(peer::queue_item::Kind::Publishes(publishes)) => &mut publishes.messages[..],
        _ => &mut [],
    })
}

fn parts(message: &mut peer::BrokerMessage) -> impl Iterator<Item = &mut Bytes> {
    publishes(message).flat_map(|publish| [&mut publish.head, &mut publish.body])
}

fn has_message(request: &ToQueue, wanted: impl Fn(&QueuedMessage) -> bool) -> bool {
    request.items.iter().any(|item| match item {
        QueueItem::Publishes { messages, .. } => messages.iter().any(&wanted),
        _ => false,
    })
}

/// Whether these requests may share a message, with each other or with the requests of other frames.
pub(super) fn may_share<'a>(requests: impl Iterator<Item = &'a ToQueue>) -> bool {
    let has_id = |message: &QueuedMessage| body_id::of_publish(&message.head, &message.body).is_some();
    let mut large = requests.filter(|request| has_message(request, |message| message.len() >= MIN_SHARED_BYTES));
    large.next().is_some_and(|first| large.next().is_some() || has_message(first, has_id))
}

#[derive(Default)]
struct Builder {
    frame: SharedFrame,
    /// The number of each part that the frame carries. The frame keeps these parts alive, so their addresses cannot be
    /// reused.
    carried: FxHashMap<Identity, u32>,
    parts: u32,
    /// The attached bodies, each with its id.
    bodies: Vec<(u64, Bytes)>,
}

impl Builder {
    /// Roughly how many bytes `message` would add to the frame.
    fn cost(&self, message: &mut peer::BrokerMessage) -> usize {
        let is_carried = |part: &Identity| self.carried.contains_key(part);
        let saved: usize =
            parts(message).filter_map(|part| identity(part)).filter(is_carried).map(|(_, len)| len).sum();
        message.encoded_len() - saved
    }

    fn push(&mut self, mut message: peer::BrokerMessage, sharing: Sharing) {
        for publish in publishes(&mut message) {
            let may_attach = sharing == Sharing::AcrossFrames && self.bodies.len() + 1 < MAX_COMMANDS;
            let id = body_id::of_publish(&publish.head, &publish.body).filter(|_| may_attach);
            self.add_part(&mut publish.head, None);
            self.add_part(&mut publish.body, id);
        }
        self.frame.messages.push(message);
    }

    /// Numbers a head or body. A part that repeats an earlier part, or that becomes an attached body, is left empty.
    fn add_part(&mut self, part: &mut Bytes, body_id: Option<u64>) {
        let number = self.parts;
        self.parts += 1;

        let Some(identity) = identity(part) else { return };
        let first = *self.carried.entry(identity).or_insert(number);
        if first != number {
            *part = Bytes::new();
            self.frame.repeats.extend([number, first]);
        } else if let Some(id) = body_id {
            self.bodies.push((id, std::mem::take(part)));
            self.frame.attached.push(number);
        }
    }

    fn finish(self) -> Bytes {
        let encoded = self.frame.encode_to_vec();
        if self.bodies.is_empty() {
            return encoded.into();
        }

        let bytes = encoded.len() + self.bodies.iter().map(|(_, body)| body.len()).sum::<usize>();
        let mut batch = BatchBuilder::new(ANY_VERSION);
        push_command(&mut batch, |out| {
            out.reserve(bytes);
            out.extend_from_slice(&encoded);
        });
        for (id, body) in &self.bodies {
            push_command(&mut batch, |out| out.extend_from_slice(body));
            batch.share_body(*id, body.len());
        }
        batch.finish(0)
    }
}

fn push_command(batch: &mut BatchBuilder, encode: impl FnOnce(&mut BytesMut)) {
    batch.push(ANY_VERSION, encode).expect("the batch has the command's version");
}

/// Encodes requests in their order, one frame at a time. Each frame has at most `max_bytes` beside its first request,
/// which is not counted so that a message of any size is shared.
pub(super) fn encode(requests: Vec<ToQueue>, max_bytes: usize, sharing: Sharing) -> impl Iterator<Item = Bytes> + Send {
    let to_message =
        |to| peer::BrokerMessage { kind: Some(peer::broker_message::Kind::ToQueue(wire::encode_to_queue(to))) };
    let mut messages = requests.into_iter().map(to_message).peekable();

    std::iter::from_fn(move || {
        let mut builder = Builder::default();
        builder.push(messages.next()?, sharing);

        let mut room = max_bytes;
        while let Some(left) = messages.peek_mut().and_then(|next| room.checked_sub(builder.cost(next))) {
            room = left;
            builder.push(messages.next()?, sharing);
        }
        Some(builder.finish())
    })
}

/// The messages of any frame of broker traffic, with their attached and repeated parts put back.
pub(super) fn decode(frame: Bytes) -> Result<Vec<peer::BrokerMessage>, FrameError> {
    let batch = Batch::parse(frame.clone()).ok();
    let encoded = batch.as_ref().and_then(|batch| batch.get(0)).unwrap_or(frame);
    let SharedFrame { mut messages, repeats, attached } = SharedFrame::decode(encoded)?;
    if repeats.is_empty() && attached.is_empty() {
        return Ok(messages);
    }

    let mut all: Vec<&mut Bytes> = messages.iter_mut().flat_map(parts).collect();
    for (position, number) in (1..).zip(attached) {
        let body = batch.as_ref().and_then(|batch| batch.get(position));
        let (part, body) = all.get_mut(number as usize).zip(body).ok_or(FrameError::DanglingAttachment)?;
        **part = body;
    }

    for pair in repeats.chunks(2) {
        match *pair {
            [number, first] if first < number && (number as usize) < all.len() => {
                let part = all[first as usize].clone();
                *all[number as usize] = part;
            }
            _ => return Err(FrameError::DanglingRepeat),
        }
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use warren_proto::batch::shared_bodies;
    use warren_proto::ids::{GroupId, SessionRef};

    use super::*;

    /// Each message has its length as its body id.
    fn request(group: u64, bodies: &[&Bytes]) -> ToQueue {
        let plain = warren_proto::message::Message::new(&mut BytesMut::new(), "", b"", &[0, 0], Bytes::new());
        let message = |body: &&Bytes| {
            let head = plain.with_body_id(body.len() as u64).into_parts().0;
            QueuedMessage { head, body: Bytes::clone(body), ..Default::default() }
        };
        let messages = bodies.iter().map(message).collect();
        let publishes = QueueItem::Publishes { first_seq: 1, messages, may_repeat: false, needs_sync: true };
        ToQueue::new(GroupId(group), SessionRef::default(), vec![publishes])
    }

    /// Checks that the requests arrive as they were sent, and returns the lengths of their frames.
    fn transmit(requests: impl Fn() -> Vec<ToQueue>, max_bytes: usize) -> Vec<usize> {
        let frames: Vec<Bytes> = encode(requests(), max_bytes, Sharing::AcrossFrames).collect();
        let received = frames.iter().flat_map(|frame| decode(frame.clone()).unwrap()).map(|message| message.kind);
        let sent =
            requests().into_iter().map(|to| Some(peer::broker_message::Kind::ToQueue(wire::encode_to_queue(to))));
        assert!(received.eq(sent));
        frames.iter().map(Bytes::len).collect()
    }

    #[test]
    fn a_body_for_many_queues_travels_once_even_if_it_is_larger_than_a_frame() {
        let [large, other, short] = [100_000, 5_000, 10].map(|len| Bytes::from(vec![len as u8; len]));
        let routed =
            |group| if group % 2 == 0 { request(group, &[&large, &short]) } else { request(group, &[&other, &large]) };
        let lengths = transmit(|| (0..100).map(routed).collect(), 30_000);
        assert!(matches!(lengths[..], [length] if length < 125_000), "{lengths:?}");
    }

    #[test]
    fn a_lone_request_offers_its_body_to_the_transport_once_all_peers_can_take_that() {
        let body = Bytes::from(vec![1; 5_000]);
        assert!(may_share([request(1, &[&body])].iter()));
        assert!(!may_share([request(1, &[&body.slice(..1_000)])].iter()));

        let offered = |sharing| -> Vec<u64> {
            let frame = encode(vec![request(1, &[&body])], 0, sharing).next().unwrap();
            shared_bodies(&frame).iter().map(|(row, _)| row.key.id).collect()
        };
        assert_eq!(offered(Sharing::AcrossFrames), [5_000]);
        assert!(offered(Sharing::WithinFrames).is_empty());
    }

    #[test]
    fn different_bodies_are_split_into_bounded_frames() {
        let bodies: Vec<Bytes> = (0..9).map(|number| Bytes::from(vec![number; 1_000])).collect();
        assert_eq!(transmit(|| bodies.iter().map(|body| request(1, &[body])).collect(), 2_500).len(), 3);
    }

    #[test]
    fn a_repeat_of_no_earlier_part_drops_the_frame() {
        for repeats in [vec![1, 1], vec![2, 0], vec![1]] {
            let requests = vec![request(1, &[&Bytes::new()])];
            let mut frame = encode(requests, 0, Sharing::WithinFrames).next().unwrap().to_vec();
            frame.extend(SharedFrame { repeats, ..SharedFrame::default() }.encode_to_vec());
            assert!(matches!(decode(frame.into()), Err(FrameError::DanglingRepeat)));
        }
    }
}
