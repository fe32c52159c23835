//! Frames of the stream protocol, and the chunks and messages that their entries become.

#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use warren_proto::message::{Message, Record};
use warren_proto::stream::{Chunk, ChunkBuilder, PublishedEntries, Request, plain_messages, split_frame};

fuzz_target!(|data: &[u8]| {
    let _ = Chunk::split_from(&mut Bytes::copy_from_slice(data));
    let _ = split_frame(&mut BytesMut::from(data), 1 << 10);
    let _ = Request::decode(Bytes::copy_from_slice(data));
    let mut builder = ChunkBuilder::default();
    for published in (PublishedEntries { rest: data, filtered: true }).take(1000) {
        builder.push(published.entry, published.filter_value, 16);
    }
    let Some(chunk) = builder.finish(0, 0, 0) else { return };
    assert_eq!(Chunk::split_from(&mut chunk.stored().clone()).as_ref(), Ok(&chunk));
    for (offset, entry) in chunk.entries() {
        let plain = entry.unpack().unwrap_or_default();
        assert!(plain.len() <= entry.unpacked_len());
        for record in plain_messages(&plain).take(entry.records().into()) {
            let _ = Message::parse(Record::parse(record).container("s", offset, &mut BytesMut::new()))
                .map(Message::into_amqp091);
        }
    }
});
