//! Streams: this node's members and their data, and reading from any node.
//!
//! Writes go through a stream's Raft group (`machine`). Reads do not: a [`Reader`] takes committed chunks from
//! the local replica, or from another node if there is no local replica or it lacks those chunks.

mod clients;
mod generation;
mod loss;
pub(crate) mod machine;
mod options;
mod peers;
mod reader;
mod repair;
mod replica;
mod search;

pub use clients::{ClientInfo, ClientRole, Clients, Endpoint, ListedClient};
pub use loss::Hole;
pub use options::ReadOptions;
pub use reader::{ReadError, Reader};
pub use replica::{Replica, Streams};
pub use warren_queues::stream::Operation;
