//! Frames of broker traffic in which several requests share their messages, so that a fan-out crosses a link once.
//!
//! The heads and bodies of a frame's publishes are its *parts*, numbered from 0 in the order in which they stand. A
//! part that repeats an earlier one travels empty.

use bytes::Bytes;
use prost::{DecodeError, Message};
use rustc_hash::FxHashMap;
use warren_proto::peer;

use super::protocol::{QueueItem, ToQueue};
use super::wire;

/// The smallest part that is shared. A shorter one costs less to send again than to look up.
const MIN_SHARED_BYTES: usize = 256;

/// A [`peer::BrokerFrame`] with one more field.
#[derive(Message)]
struct SharedFrame {
    #[prost(message, repeated, tag = "1")]
    messages: Vec<peer::BrokerMessage>,
    /// Pairs of the number of a part that was left out, and the number of the earlier one that it repeats.
    #[prost(uint32, repeated, tag = "2")]
    repeats: Vec<u32>,
}

/// Why a peer's frame was dropped.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("a publish repeats no earlier one")]
    DanglingRepeat,
}

/// A part's address and length. Copies of one message are slices of the same memory, so their content need not be
/// compared.
type Identity = (usize, usize);

fn identity(part: &Bytes) -> Option<Identity> {
    (part.len() >= MIN_SHARED_BYTES).then(|| (part.as_ptr().addr(), part.len()))
}

fn parts(message: &mut peer::BrokerMessage) -> impl Iterator<Item = &mut Bytes> {
    let items = match &mut message.kind {
        Some(peer::broker_message::Kind::ToQueue(to)) => &mut to.items[..],
        _ => &mut [],
    };
    let publishes = items.iter_mut().flat_map(|item| match &mut item.kind {
        Some(peer::queue_item::Kind::Publishes(publishes)) => &mut publishes.messages[..],
        _ => &mut [],
    });
    publishes.flat_map(|publish| [&mut publish.head, &mut publish.body])
}

/// Whether a request has a message that is large enough to be shared.
pub(super) fn may_share(request: &ToQueue) -> bool {
    request.items.iter().any(|item| match item {
        QueueItem::Publishes { messages, .. } => messages.iter().any(|message| message.len() >= MIN_SHARED_BYTES),
        _ => false,
    })
}

#[derive(Default)]
struct Builder {
    frame: SharedFrame,
    /// The number of each part that the frame carries. The frame keeps these parts alive, so their addresses cannot be
    /// reused.
    carried: FxHashMap<Identity, u32>,
    parts: u32,
}

impl Builder {
    /// Roughly how many bytes `message` would add to the frame.
    fn cost(&self, message: &mut peer::BrokerMessage) -> usize {
        let is_carried = |part: &Identity| self.carried.contains_key(part);
        let saved: usize =
            parts(message).filter_map(|part| identity(part)).filter(is_carried).map(|(_, len)| len).sum();
        message.encoded_len() - saved
    }

    fn push(&mut self, mut message: peer::BrokerMessage) {
        for part in parts(&mut message) {
            let number = self.parts;
            self.parts += 1;

            let Some(identity) = identity(part) else { continue };
            let first = *self.carried.entry(identity).or_insert(number);
            if first != number {
                *part = Bytes::new();
                self.frame.repeats.extend([number, first]);
            }
        }
        self.frame.messages.push(message);
    }
}

/// Encodes requests in their order, one frame at a time. Each frame has at most `max_bytes` beside its first request,
/// which is not counted so that a message of any size is shared.
pub(super) fn encode(requests: Vec<ToQueue>, max_bytes: usize) -> impl Iterator<Item = Bytes> + Send {
    let to_message =
        |to| peer::BrokerMessage { kind: Some(peer::broker_message::Kind::ToQueue(wire::encode_to_queue(to))) };
    let mut messages = requests.into_iter().map(to_message).peekable();

    std::iter::from_fn(move || {
        let mut builder = Builder::default();
        builder.push(messages.next()?);

        let mut room = max_bytes;
        while let Some(left) = messages.peek_mut().and_then(|next| room.checked_sub(builder.cost(next))) {
            room = left;
            builder.push(messages.next()?);
        }
        Some(builder.frame.encode_to_vec().into())
    })
}

/// The messages of any frame of broker traffic, with their repeated parts put back.
pub(super) fn decode(frame: Bytes) -> Result<Vec<peer::BrokerMessage>, FrameError> {
    let SharedFrame { mut messages, repeats } = SharedFrame::decode(frame)?;
    if repeats.is_empty() {
        return Ok(messages);
    }

    let mut all: Vec<&mut Bytes> = messages.iter_mut().flat_map(parts).collect();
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
    use warren_proto::ids::{GroupId, SessionRef};

    use super::*;
    use crate::queue_rpc::protocol::QueuedMessage;

    fn request(group: u64, bodies: &[&Bytes]) -> ToQueue {
        let message =
            |body: &&Bytes| QueuedMessage { head: "head".into(), body: Bytes::clone(body), ..Default::default() };
        let messages = bodies.iter().map(message).collect();
        let publishes = QueueItem::Publishes { first_seq: 1, messages, may_repeat: false, needs_sync: true };
        ToQueue::new(GroupId(group), SessionRef::default(), vec![publishes])
    }

    /// Checks that the requests arrive as they were sent, and returns the lengths of their frames.
    fn transmit(requests: impl Fn() -> Vec<ToQueue>, max_bytes: usize) -> Vec<usize> {
        let frames: Vec<Bytes> = encode(requests(), max_bytes).collect();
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
        let lengths = transmit(|| (0..100).map(routed).collect(), 20_000);
        assert!(matches!(lengths[..], [length] if length < 115_000), "{lengths:?}");
    }

    #[test]
    fn different_bodies_are_split_into_bounded_frames() {
        let bodies: Vec<Bytes> = (0..9).map(|number| Bytes::from(vec![number; 1_000])).collect();
        assert_eq!(transmit(|| bodies.iter().map(|body| request(1, &[body])).collect(), 2_500).len(), 3);
    }

    #[test]
    fn a_repeat_of_no_earlier_part_drops_the_frame() {
        for repeats in [vec![1, 1], vec![2, 0], vec![1]] {
            let mut frame = encode(vec![request(1, &[&Bytes::new()])], 0).next().unwrap().to_vec();
            frame.extend(SharedFrame { messages: Vec::new(), repeats }.encode_to_vec());
            assert!(matches!(decode(frame.into()), Err(FrameError::DanglingRepeat)));
        }
    }
}
