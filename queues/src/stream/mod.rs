//! The state machine of a stream.
//!
//! [`Stream`] turns log entries into chunks and decides their offsets, their segments and what retention deletes, so
//! the files of all replicas are identical. It holds one record per segment and none per message or chunk.
//!
//! | machine version | change |
//! |---|---|
//! | 1 to 10 | The first. Streams share their version numbers with quorum queues. |
//! | 11 | A name is forgotten only after a week without use, and a query counts as a use. Before, each new name beyond 16,384 replaced the oldest. |

mod append;
mod command;
mod consumers;
mod restore;
mod segments;
mod standby;
mod state;
#[cfg(test)]
mod tests;
mod tracking;

pub use command::{begin_append, encode_control, encode_publish, encode_wall_offset, entry_ranges, frame_head};
pub use restore::Restored;
pub use state::{Effect, MAX_INITIAL_OFFSET, Stream};
pub use tracking::{Crowding, KEPT_NAMES};
pub use warren_proto::peer::stream_command::Operation;
