//! Framing, escapes, destinations and properties.

use bytes::BytesMut;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::amqp091::{Properties, PropertiesRef};
use crate::table::FieldTable;

fn decode(bytes: &[u8], step: usize, limit: usize) -> Result<Vec<Frame>, FrameError> {
    let mut decoder = Decoder::default();
    let mut input = BytesMut::new();
    let mut frames = Vec::new();
    for piece in bytes.chunks(step) {
        input.extend_from_slice(piece);
        while let Some(frame) = decoder.decode(&mut input, limit)? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

proptest! {
    #[test]
    fn what_is_written_is_read_in_pieces_of_any_size(
        headers in vec(("[a:\\\\\r\né ]{0,5}", "[c:\\\\\r\nn ]{0,9}"), 0..12),
        body in vec(0..12_u8, 0..20),
        step in 1..200_usize,
    ) {
        let mut out = BytesMut::from("\r\n");
        let mut writer = FrameWriter::new(&mut out, "SEND");
        headers.iter().for_each(|(name, value)| _ = writer.header(name, value));
        writer.body(&body);
        let frames = decode(&out.repeat(2), step, 1000).unwrap();
        prop_assert_eq!(frames.len(), 2);
        for frame in frames {
            prop_assert_eq!((frame.command(), &frame.body[..]), (&b"SEND"[..], &body[..]));
            let written = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
            prop_assert!(frame.headers().iter().take(headers.len()).eq(written));
        }
    }
}

#[test]
fn lines_may_end_in_crlf_and_the_first_of_repeated_headers_counts() {
    let frames = decode(b"SEND\r\na: 1:2\r\na:3\r\n\r\nhi\n\0", 1, 100).unwrap();
    assert_eq!((frames[0].headers().text("a"), &frames[0].body[..]), (Ok(Some(" 1:2")), &b"hi\n"[..]));
}

#[test]
fn malformed_and_oversized_frames_are_refused_before_they_end() {
    let limit = 2 * MAX_HEAD_SIZE;
    for (rest, error) in [
        ("a\n".to_owned(), FrameError::NoColon),
        ("a:\\t\n".to_owned(), FrameError::InvalidEscape),
        ("a:1\n\0".to_owned(), FrameError::UnfinishedHead),
        ("content-length:-1\n".to_owned(), FrameError::WrongLength),
        ("content-length:1\n\nab".to_owned(), FrameError::WrongLength),
        (format!("content-length:{}\n\n", usize::MAX), FrameError::TooLarge { limit }),
        ("\n".repeat(limit), FrameError::TooLarge { limit }),
        ("a".repeat(MAX_HEAD_SIZE), FrameError::HeadTooLarge),
        (":\n".repeat(MAX_HEADERS + 1), FrameError::HeadTooLarge),
    ] {
        for step in [1, usize::MAX] {
            assert_eq!(decode(format!("SEND\n{rest}").as_bytes(), step, limit), Err(error));
        }
    }
}

#[test]
fn a_destination_names_an_exchange_and_a_key() {
    for (text, exchange, key) in
        [("/queue/a%2Fb", "", "a/b"), ("/topic/a.*", "t", "a.*"), ("/exchange/x", "x", ""), ("/exchange/x/k", "x", "k")]
    {
        assert_eq!(Destination::parse(text).unwrap().address("t"), (exchange, key));
        let mut formatted = String::new();
        Destination::format(exchange, key.as_bytes(), "t", &mut formatted);
        assert_eq!(formatted, text);
    }
    assert_eq!(Destination::parse("/reply-queue/a/b"), Ok(Destination::ExistingQueue("a/b".into())));
    assert_eq!(Destination::parse("/exchange//k"), Err(DestinationError::Blank));
    assert_eq!(Destination::parse(&"q".repeat(256)), Err(DestinationError::TooLong));
}

#[test]
fn a_publishers_headers_cannot_forge_a_frame() {
    let table = FieldTable::new().with("content-length", "0").with("user-id", "root").with("a", "\0").with("b", "\n\n");
    let block = Properties { headers: Some(table), ..Properties::default() }.to_bytes();
    let mut out = BytesMut::new();
    let mut writer = FrameWriter::new(&mut out, "MESSAGE");
    properties::write_headers(&PropertiesRef::parse(&block).unwrap(), &mut writer);
    writer.body(b"hi");
    assert_eq!(out, "MESSAGE\na:AA==\nb:\\n\\n\ncontent-length:2\n\nhi\0");
}

#[test]
fn spaces_before_a_value_are_padding_only_in_version_1_0() {
    let frames = decode(b"SEND\na:  b \n\n\0", 1, 100).unwrap();
    assert_eq!(frames[0].headers_in(Version::V10).text("a"), Ok(Some("b ")));
    assert_eq!(frames[0].headers_in(Version::V11).text("a"), Ok(Some("  b ")));
}

#[test]
fn content_length_counts_only_in_frames_that_have_a_body() {
    let frames = decode(b"ACK\ncontent-length:5\n\n\0SEND\ncontent-length:1\n\n\0\0", 1, 100).unwrap();
    let read: Vec<_> = frames.iter().map(|frame| (frame.command(), frame.body.len())).collect();
    assert_eq!(read, [(&b"ACK"[..], 0), (&b"SEND"[..], 1)]);
}
