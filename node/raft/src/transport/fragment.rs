//! Sends large payloads ahead of their frame, in fragments.
//!
//! gRPC copies a message into one buffer at each end and keeps that buffer. For a large entry this would cost its size
//! for each peer, and hold up the thread that also sends heartbeats.

use std::collections::VecDeque;

use bytes::Bytes;
use warren_proto::peer::{Fragment, Frame, SnapshotStep, frame, snapshot_step};

use super::MAX_MESSAGE;

/// The response header by which a listener says that it takes fragments.
pub(super) const HEADER: &str = "warren-fragments";
/// Payloads above this size are fragmented. Reassembly costs a copy, and a batch of small entries is as large anyway.
pub(super) const LARGE: usize = 3 << 20;
/// The smallest payload that any release fragments.
const MIN_FRAGMENTED: usize = 1 << 20;
const FRAGMENT_BYTES: usize = 256 << 10;

/// The payloads of a frame, in the order that numbers them.
pub(super) fn payloads(frame: &mut Frame) -> Vec<&mut Bytes> {
    let mut all = Vec::new();
    match &mut frame.kind {
        Some(frame::Kind::Broker(payload)) => all.push(payload),
        Some(frame::Kind::Raft(batch)) => {
            for message in &mut batch.messages {
                all.extend(message.entries.iter_mut().map(|entry| &mut entry.data));
                if let Some(SnapshotStep { step: Some(snapshot_step::Step::Entries(step)), .. }) = &mut message.snapshot
                {
                    all.extend(step.entries.iter_mut().map(|entry| &mut entry.data));
                }
            }
        }
        Some(frame::Kind::Abridged(abridged)) => {
            all = abridged.frame.as_deref_mut().map(payloads).unwrap_or_default();
            all.extend(&mut abridged.bodies);
        }
        Some(frame::Kind::Beat(_) | frame::Kind::Open(_) | frame::Kind::Fragment(_) | frame::Kind::AgeBodies(_))
        | None => {}
    }
    all
}

/// The frames to send in place of `frame`. Copies no payload.
pub(super) fn split(mut frame: Frame) -> VecDeque<Frame> {
    let mut frames = VecDeque::new();
    for (position, payload) in (0..).zip(payloads(&mut frame)).filter(|(_, payload)| payload.len() > LARGE) {
        let payload = std::mem::take(payload);
        frames.extend(payload.chunks(FRAGMENT_BYTES).map(|chunk| {
            let fragment = Fragment { position, length: payload.len() as u64, data: payload.slice_ref(chunk) };
            Frame { kind: Some(frame::Kind::Fragment(fragment)) }
        }));
    }
    frames.push_back(frame);
    frames
}

/// Fragments or shared bodies that do not add up to their frame's payloads.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// The payloads received on one stream for its next frame.
#[derive(Default)]
pub(super) struct Reassembly(Vec<Payload>);

struct Payload {
    position: u32,
    length: usize,
    data: Vec<u8>,
}

impl Reassembly {
    /// Takes the stream's next frame. Returns it whole, or `None` if it is a fragment.
    pub(super) fn push(&mut self, mut frame: Frame) -> Result<Option<Frame>, Malformed> {
        if let Some(frame::Kind::Fragment(fragment)) = &frame.kind {
            return self.append(fragment).map(|()| None);
        }
        if !self.0.is_empty() {
            let mut slots = payloads(&mut frame);
            for Payload { position, length, data } in self.0.drain(..) {
                let slot = slots.get_mut(position as usize).filter(|slot| slot.is_empty() && data.len() == length);
                **slot.ok_or(Malformed)? = data.into();
            }
        }
        Ok(Some(frame))
    }

    fn append(&mut self, fragment: &Fragment) -> Result<(), Malformed> {
        if self.0.last().is_none_or(|last| last.position != fragment.position) {
            let room = MAX_MESSAGE - self.0.iter().map(|payload| payload.length).sum::<usize>();
            let length = usize::try_from(fragment.length)
                .ok()
                .filter(|n| (MIN_FRAGMENTED..=room).contains(n))
                .ok_or(Malformed)?;
            self.0.push(Payload { position: fragment.position, length, data: Vec::with_capacity(length) });
        }
        let payload = self.0.last_mut().filter(|payload| payload.data.len() + fragment.data.len() <= payload.length);
        payload.ok_or(Malformed)?.data.extend_from_slice(&fragment.data);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use warren_proto::peer::{RaftBatch, RaftEntry, RaftMessage};

    use super::*;

    fn append() -> Frame {
        let entry =
            |size: usize| RaftEntry { data: (0..size).map(|n| (n % 251) as u8).collect(), ..Default::default() };
        let message = RaftMessage { entries: [0, LARGE + 1, 10, 2 * LARGE].map(entry).into(), ..Default::default() };
        Frame { kind: Some(frame::Kind::Raft(RaftBatch { messages: vec![message; 2] })) }
    }

    fn join(frames: VecDeque<Frame>) -> Result<Vec<Frame>, Malformed> {
        let mut reassembly = Reassembly::default();
        frames.into_iter().filter_map(|frame| reassembly.push(frame).transpose()).collect()
    }

    #[test]
    fn a_frame_travels_in_small_parts_and_arrives_whole() {
        let frames = split(append());
        assert!(frames.iter().all(|frame| frame.encoded_len() < LARGE));
        assert!(join(frames) == Ok(vec![append()]));
    }

    #[test]
    fn a_missing_or_repeated_fragment_is_an_error() {
        let mut short = split(append());
        let mut long = split(append());
        long.push_front(short.pop_front().unwrap());
        assert!(join(short).is_err() && join(long).is_err());
    }
}
