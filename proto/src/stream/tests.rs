use bytes::Bytes;

use super::*;

fn chunk(mut entries: &[u8], filter_values: &[&str]) -> Chunk {
    let mut builder = ChunkBuilder::default();
    for value in filter_values {
        builder.push(Entry::read(&mut entries).unwrap(), value.as_bytes(), 16);
    }
    builder.finish(10, 1234, 1).unwrap()
}

#[test]
fn every_flipped_bit_and_every_cut_of_a_chunk_is_detected() {
    let stored = chunk(b"\0\0\0\x01a", &["x"]).stored().clone();
    assert_eq!(Chunk::split_from(&mut stored.clone()).unwrap().timestamp_ms(), 1234);
    for bit in 0..stored.len() * 8 {
        let mut flipped = stored.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(Chunk::split_from(&mut flipped.into()).is_err());
        assert!(matches!(Chunk::split_from(&mut stored.slice(..bit / 8)), Err(ChunkError::Truncated(_))));
    }
}

#[test]
fn a_sub_batch_takes_an_offset_for_each_message() {
    let plain = b"\x80\0\x02\0\0\0\x0a\0\0\0\x0a\0\0\0\x01a\0\0\0\x01b";
    let chunk = chunk(&[&plain[..], b"\x90\0\x03\0\0\0\x20\0\0\0\x01z", b"\0\0\0\x01c"].concat(), &[""; 3]);
    assert_eq!(chunk.entries().map(|(first, _)| first).collect::<Vec<_>>(), [10, 12, 15]);
    assert_eq!(chunk.next_offset(), 16);
}

#[test]
fn unfiltered_entries_match_only_on_request() {
    let matches = |values: &[&str], match_unfiltered| {
        ChunkFilter { values: vec!["a".into()], match_unfiltered }.matches(chunk(&[0; 8], values).bloom())
    };
    assert!(matches(&["b", "a"], false) && matches(&["", "b"], true) && matches(&[""], true));
    assert!(!matches(&["b"], true) && !matches(&["", "b"], false) && !matches(&[""], false));
}

proptest::proptest! {
    #[test]
    fn a_truncated_publish_is_malformed(body: Vec<u8>, cut: proptest::sample::Index) {
        let frame = FrameWriter::versioned(key::PUBLISH, 2).u8(1).u32(1).u64(7).string("f");
        let frame: Bytes = frame.u32(body.len() as u32).raw(&body).finish().slice(4..);
        assert!(Request::decode(frame.clone()).is_ok());
        assert_eq!(Request::decode(frame.slice(..cut.index(frame.len()))), Err(FrameError::Malformed));
    }
}
