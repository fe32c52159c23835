//! WebSocket frames, compressed or not, give the same payload however they are split into reads.

#![no_main]

#[allow(dead_code)]
#[path = "../../frontends/connection/src/websocket/deflate.rs"]
mod deflate;
#[allow(dead_code)]
#[path = "../../frontends/connection/src/websocket/frames.rs"]
mod websocket;

use bytes::BytesMut;
use deflate::Deflate;

// `websocket` imports this from its parent. Decoding does not use it.
pub enum Carrier {}

impl Carrier {
    fn try_write_buf(&mut self, _: &mut impl bytes::Buf) -> std::io::Result<usize> {
        match *self {}
    }
}

fn decode(data: &[u8], read_size: usize) -> Option<BytesMut> {
    let mut socket = websocket::WebSocket::new(1 << 17, Deflate::accept("permessage-deflate"));
    let mut payload = BytesMut::new();
    for read in data.chunks(read_size) {
        socket.input.extend_from_slice(read);
        socket.decode(&mut payload).ok()?;
        while socket.has_backlog() {
            socket.decode(&mut payload).ok()?;
        }
    }
    Some(payload)
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = str::from_utf8(data).map(Deflate::accept);
    let [read_size, frames @ ..] = data else { return };
    assert_eq!(decode(frames, usize::from(*read_size) + 1), decode(frames, usize::MAX));
});
