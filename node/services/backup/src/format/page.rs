//! The page: the unit in which messages travel between a tool and a node, and in which a backup stores them.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_metastore::records::{MqttSession, ShovelPosition};
use warren_proto::message::Message;
use warren_proto::peer::StreamTracked;
use warren_proto::stream::Chunk;
use warren_queues::{Listed, Standing};

/// A page ends once its content exceeds this size.
pub const PAGE_BYTES: usize = 2 << 20;
/// The pages that travel to or from a store at a time.
pub const CONCURRENT_PAGES: usize = 4;
/// The bytes that each item adds to a page's size besides its content, so that a page of empty messages is bounded too.
pub const ITEM_BYTES: usize = 128;

/// A part of one queue, of one stream, or of the metadata.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Page {
    #[prost(message, repeated, tag = "1")]
    pub messages: Vec<Item>,
    /// A stream's chunks, as they are stored.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub chunks: Vec<Bytes>,
    /// The offsets that a stream's consumers have stored.
    #[prost(message, repeated, tag = "3")]
    pub offsets: Vec<StreamTracked>,
    /// The sequence numbers of its named publishers.
    #[prost(message, repeated, tag = "4")]
    pub sequences: Vec<StreamTracked>,
    #[prost(message, repeated, tag = "5")]
    pub sessions: Vec<MqttSession>,
    #[prost(message, repeated, tag = "6")]
    pub retained: Vec<Retained>,
    #[prost(message, repeated, tag = "7")]
    pub positions: Vec<Position>,
    /// The [link names](warren_metastore::records::LinkName) of virtual hosts. A backup has those that are not the name
    /// of its cluster.
    #[prost(btree_map = "string, string", tag = "8")]
    pub link_names: BTreeMap<String, String>,
}

/// A queue's message. Times are by the wall clock, in ms since 1970, since each cluster has a time of its own.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Item {
    /// Its head and body.
    #[prost(bytes = "bytes", tag = "1")]
    pub content: Bytes,
    #[prost(enumeration = "State", tag = "2")]
    pub state: i32,
    #[prost(uint32, tag = "3")]
    pub delivery_count: u32,
    #[prost(uint64, optional, tag = "4")]
    pub expires_at: Option<u64>,
    #[prost(uint64, optional, tag = "5")]
    pub due_at: Option<u64>,
    /// The stream offset, if `content` is a stream entry and not a queue message. Only imports and searches use it,
    /// since a backup stores whole chunks.
    #[prost(uint64, optional, tag = "6")]
    pub offset: Option<u64>,
    /// The time of a stream entry's chunk.
    #[prost(uint64, optional, tag = "7")]
    pub appended_at: Option<u64>,
}

/// The state that a message had in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(i32)]
pub enum State {
    Ready = 0,
    Unacknowledged = 1,
    Delayed = 2,
    Dead = 3,
    /// The state was not recorded, so the message's headers decide its delay.
    Unknown = 4,
}

/// A retained MQTT message.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Retained {
    #[prost(string, tag = "1")]
    pub vhost: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub content: Bytes,
}

/// Where a dynamic shovel resumes in its source stream.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Position {
    #[prost(string, tag = "1")]
    pub vhost: String,
    #[prost(string, tag = "2")]
    pub shovel: String,
    #[prost(message, required, tag = "3")]
    pub record: ShovelPosition,
}

impl Item {
    /// Builds an item from a queue's message. `to_wall` converts cluster times to wall-clock times.
    pub fn new(listed: &Listed, content: Bytes, to_wall: fn(u64) -> u64) -> Self {
        let state = match listed.standing {
            Standing::Ready => State::Ready,
            Standing::Unacknowledged => State::Unacknowledged,
            Standing::Delayed => State::Delayed,
            Standing::Dead => State::Dead,
        };
        let expires_at = listed.expires_at_ms.map(to_wall);
        let due_at = listed.due_at_ms.map(to_wall);
        let delivery_count = listed.delivery_count;
        Item { content, state: state.into(), delivery_count, expires_at, due_at, ..Item::default() }
    }

    /// The messages of a stream's chunk. A compressed sub-batch is one item.
    pub fn of_chunk(chunk: &Chunk) -> impl Iterator<Item = Self> {
        let item = |offset, entry: Vec<u8>| Item {
            content: entry.into(),
            offset: Some(offset),
            appended_at: Some(chunk.timestamp_ms()),
            ..Item::default()
        };
        chunk.entries().flat_map(move |(first, entry)| {
            let packed = entry.messages().next().is_none().then(|| item(first, entry.as_bytes().to_vec()));
            let alone = |record: &[u8]| [&(record.len() as u32).to_be_bytes(), record].concat();
            (first..u64::MAX)
                .zip(entry.messages())
                .map(move |(offset, record)| item(offset, alone(record)))
                .chain(packed)
        })
    }
}

impl Page {
    /// Whether this version can read each message and chunk.
    pub fn is_readable(&self) -> bool {
        let retained = self.retained.iter().map(|retained| &retained.content);
        let mut contents = self.messages.iter().map(|item| &item.content).chain(retained);
        contents.all(|content| Message::parse(content.clone()).is_ok())
            && self.intact_chunks().count() == self.chunks.len()
    }

    pub fn intact_chunks(&self) -> impl DoubleEndedIterator<Item = Chunk> {
        self.chunks.iter().filter_map(|stored| Chunk::split_from(&mut stored.clone()).ok())
    }
}
