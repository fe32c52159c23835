//! Entry points that let the fuzz targets in `node/raft/fuzz` reach private code.

use bytes::Bytes;
use prost::Message as _;
use warren_proto::ids::GroupId;
use warren_proto::peer::{Frame, RaftMessage, frame};

use super::fragment;
use crate::driver::wire::{message_from_wire, message_to_wire};

/// The most data that one fragment stands for.
const MAX_FRAGMENT: usize = 4 << 20;
/// What one byte of a fragment's data stands for: no input is as large as a fragmented payload.
const FRAGMENT_UNIT: usize = 256 << 10;

/// The frames of one stream: what is reassembled can be split and reassembled again.
pub fn frames(mut input: &[u8]) {
    let mut reassembly = fragment::Reassembly::default();
    // Limit the number of frames, because each may copy megabytes.
    for _ in 0..16 {
        let Ok(mut frame) = Frame::decode_length_delimited(&mut input) else { return };
        if let Some(frame::Kind::Fragment(fragment)) = &mut frame.kind {
            fragment.data = Bytes::from(vec![0; MAX_FRAGMENT.min(fragment.data.len() * FRAGMENT_UNIT)]);
        }
        let Ok(whole) = reassembly.push(frame) else { return };
        if let Some(whole) = whole {
            let parts = fragment::split(whole.clone()).into_iter();
            let again = parts.map(|part| reassembly.push(part).expect("own fragments add up")).collect::<Vec<_>>();
            assert!(again.into_iter().flatten().eq([whole]));
        }
    }
}

/// Decodes a message and encodes it again.
pub fn relay(message: RaftMessage) -> Option<RaftMessage> {
    message_to_wire(GroupId(1), message_from_wire(message)?)
}
