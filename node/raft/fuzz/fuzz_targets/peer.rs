//! What a peer sends: frames and their fragments, Raft's messages, and the traffic between sessions and queues. What is
//! accepted survives being sent on.

#![no_main]

use prost::Message;
use warren_queue_host::queue_rpc::wire;
use warren_raft::transport::fuzzing;

/// `relay` decodes a message and encodes it again.
fn survives<M: Message + Default + Clone + PartialEq>(input: &[u8], relay: impl Fn(M) -> Option<M>) {
    if let Some(sent) = M::decode(input).ok().and_then(&relay) {
        assert!(relay(sent.clone()) == Some(sent));
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [kind, input @ ..] = data else { return };
    match kind % 4 {
        0 => fuzzing::frames(input),
        1 => survives(input, fuzzing::relay),
        2 => survives(input, |message| wire::decode_to_queue(message).ok().map(wire::encode_to_queue)),
        _ => survives(input, |message| wire::decode_to_session(message).ok().map(wire::encode_to_session)),
    }
});
