//! WebSocket frames give the same payload however they are split into reads.

#![no_main]

#[allow(dead_code)]
#[path = "../../mqtt/src/transport/websocket.rs"]
mod websocket;

use bytes::BytesMut;

fn decode(data: &[u8], read_size: usize) -> (bool, BytesMut) {
    let (mut socket, mut payload) = (websocket::WebSocket::new(1 << 20), BytesMut::new());
    let is_open = data.chunks(read_size).all(|read| {
        socket.input.extend_from_slice(read);
        socket.decode(&mut payload).is_ok()
    });
    (is_open, payload)
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [read_size, frames @ ..] = data else { return };
    assert_eq!(decode(frames, usize::from(*read_size) + 1), decode(frames, usize::MAX));
});
