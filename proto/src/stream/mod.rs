//! Streams: the [`Chunk`] that is stored and delivered, and the frames of the stream protocol.

mod bloom;
mod chunk;
mod entry;
mod offset;
mod request;
mod response;
#[cfg(test)]
mod tests;

pub use bloom::ChunkFilter;
pub use chunk::{Chunk, ChunkBuilder, ChunkError};
pub use entry::{Entry, Published, PublishedEntries};
pub use offset::{OffsetSpec, parse_age};
pub use request::{Call, FrameError, Properties, Request, split_frame};
pub use response::{Code, FrameWriter, RESPONSE, key};
