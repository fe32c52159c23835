//! What a peer sends: frames and their fragments, Raft's messages, and the traffic between sessions and queues. What is
//! accepted survives being sent on.

#![no_main]

#[allow(dead_code)]
#[path = "../../src/transport/fragment.rs"]
mod fragment;
#[allow(dead_code)]
#[path = "../../../queue-host/src/queue_rpc/protocol.rs"]
mod protocol;
#[allow(dead_code)]
#[path = "../../../queue-host/src/queue_rpc/wire.rs"]
mod queue_wire;
#[allow(dead_code)]
#[path = "../../src/driver/wire.rs"]
mod raft_wire;

use bytes::Bytes;
use prost::Message;
use warren_proto::ids::GroupId;
use warren_proto::peer::{Frame, frame};
// `raft_wire` imports these two from its parents.
use warren_raft::{driver as output, log_store};

/// Replaces the transport's limit with one that an input can reach.
const MAX_MESSAGE: usize = 4 << 20;
/// What one byte of a fragment's data stands for: no input is as large as a fragmented payload.
const FRAGMENT_UNIT: usize = 256 << 10;

fn frames(mut input: &[u8]) {
    static ZEROS: [u8; MAX_MESSAGE] = [0; MAX_MESSAGE];
    let mut reassembly = fragment::Reassembly::default();
    // Each may copy megabytes.
    for _ in 0..16 {
        let Ok(mut frame) = Frame::decode_length_delimited(&mut input) else { return };
        if let Some(frame::Kind::Fragment(fragment)) = &mut frame.kind {
            fragment.data = Bytes::from_static(&ZEROS[..MAX_MESSAGE.min(fragment.data.len() * FRAGMENT_UNIT)]);
        }
        let Ok(whole) = reassembly.push(frame) else { return };
        if let Some(whole) = whole {
            let parts = fragment::split(whole.clone()).into_iter();
            let again = parts.map(|part| reassembly.push(part).expect("own fragments add up")).collect::<Vec<_>>();
            assert!(again.into_iter().flatten().eq([whole]));
        }
    }
}

/// `relay` decodes a message and encodes it again.
fn survives<M: Message + Default + Clone + PartialEq>(input: &[u8], relay: impl Fn(M) -> Option<M>) {
    if let Some(sent) = M::decode(input).ok().and_then(&relay) {
        assert!(relay(sent.clone()) == Some(sent));
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [kind, input @ ..] = data else { return };
    match kind % 4 {
        0 => frames(input),
        1 => survives(input, |message| raft_wire::message_to_wire(GroupId(1), raft_wire::message_from_wire(message)?)),
        2 => survives(input, |message| queue_wire::decode_to_queue(message).ok().map(queue_wire::encode_to_queue)),
        _ => survives(input, |message| queue_wire::decode_to_session(message).ok().map(queue_wire::encode_to_session)),
    }
});
