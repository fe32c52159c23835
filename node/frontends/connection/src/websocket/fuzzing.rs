//! Entry points through which the fuzz targets in `node/fuzz` reach private code.

use bytes::BytesMut;

use super::WebSocket;
use super::deflate::Deflate;

/// WebSocket frames, compressed or not, give the same payload however they are split into reads.
pub fn frames(data: &[u8]) {
    let _ = str::from_utf8(data).map(Deflate::accept);
    let [read_size, frames @ ..] = data else { return };
    assert_eq!(decode(frames, usize::from(*read_size) + 1), decode(frames, usize::MAX));
}

fn decode(data: &[u8], read_size: usize) -> Option<BytesMut> {
    let mut socket = WebSocket::new(1 << 17, Deflate::accept("permessage-deflate"));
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
