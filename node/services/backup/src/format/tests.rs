use bytes::Bytes;
use serde_json::json;
use warren_proto::stream::{ChunkBuilder, Entry};

use super::line::{self, Line, LineError};
use super::page::Item;
use super::pages::{Corruption, Reader, Summary};

fn parse(text: &str) -> Result<Item, LineError> {
    line::read(&mut text.as_bytes(), &mut 0, "q").map(Option::unwrap)
}

#[test]
fn every_changed_or_missing_byte_of_a_file_is_found() {
    let mut summary = Summary::default();
    let mut file = Vec::new();
    ["one", "two"].iter().for_each(|page| summary.write(&mut file, page.as_bytes()).unwrap());
    let read = |file: &[u8]| -> Result<Vec<Bytes>, Corruption> {
        let mut reader = Reader::new(file, summary);
        std::iter::from_fn(|| reader.read().transpose()).collect()
    };
    assert_eq!(read(&file).unwrap(), ["one", "two"]);
    for at in 0..file.len() {
        let mut changed = file.clone();
        changed[at] ^= 1;
        assert!(read(&changed).is_err() && read(&file[..at]).is_err(), "byte {at}");
    }
    let (first, second) = file.split_at(file.len() / 2);
    assert!(read(&[second, first].concat()).is_err());
    assert!(read(&[first, second, second].concat()).is_err());
}

#[test]
fn a_change_beside_the_head_is_refused_rather_than_ignored() {
    let item = parse(r#"{"payload":"a","properties":{"headers":{"n":1.0}}}"#).unwrap();
    let mut line = json!(Line::of(&item));
    line["properties"]["headers"]["n"] = json!(1);
    assert_eq!(parse(&line.to_string()).unwrap(), item);
    line["properties"]["headers"]["n"] = json!(2);
    assert!(matches!(parse(&line.to_string()), Err(LineError::Changed("properties"))));
}

#[test]
fn a_line_from_before_the_subject_became_a_header_is_read() {
    let entry = b"\0\0\0\x12\0\x53\x73\xc0\x07\x04\x40\x40\x40\xa1\x01s\0\x53\x75\xa0\x01b";
    let item = Item { content: Bytes::from_static(entry), offset: Some(0), ..Item::default() };
    let mut line = json!(Line::of(&item));
    let headers = line["properties"]["headers"].as_object_mut().unwrap();
    assert_eq!(headers.remove("x-amqp10-subject"), Some(json!("s")));
    if headers.is_empty() {
        line["properties"].as_object_mut().unwrap().remove("headers");
    }
    assert_eq!(parse(&line.to_string()).unwrap().content, item.content);

    line["properties"]["headers"]["x-amqp10-subject"] = json!("edited");
    assert!(matches!(parse(&line.to_string()), Err(LineError::Changed("properties"))));
}

#[test]
fn a_file_from_windows_gives_the_same_message() {
    assert_eq!(parse("\u{feff}\r\n {\"payload\": \"ä\"} \r\n").unwrap(), parse(r#"{"payload":"\u00e4"}"#).unwrap());
}

#[test]
fn entries_of_a_stream_keep_their_bytes_even_if_they_are_compressed_or_not_amqp() {
    let entries: [&[u8]; 2] = [b"\0\0\0\x03raw", b"\x90\0\x02\0\0\0\x20\0\0\0\x02gz"];
    let mut chunk = ChunkBuilder::default();
    entries.into_iter().for_each(|mut entry| chunk.push(Entry::read(&mut entry).unwrap(), b"", 0));
    let chunk = chunk.finish(7, 0, 1).unwrap();
    let read: Vec<Bytes> =
        Line::of_chunk(&chunk).map(|line| parse(&json!(line).to_string()).unwrap().content).collect();
    assert_eq!(read, entries);
}
