//! Streams: the [`Chunk`] that is stored and delivered, and the frames of the stream protocol.

mod bloom;
mod chunk;
mod compression;
mod entry;
mod offset;
mod request;
mod response;
#[cfg(test)]
mod tests;

pub use bloom::ChunkFilter;
pub use chunk::{Chunk, ChunkBuilder, ChunkError};
pub use compression::UnpackError;
pub use entry::{Entry, Published, PublishedEntries, plain_messages};
pub use offset::{OffsetSpec, parse_age};
pub use request::{Call, FrameError, Properties, Request, split_frame};
pub use response::{Code, FrameWriter, RESPONSE, key};
