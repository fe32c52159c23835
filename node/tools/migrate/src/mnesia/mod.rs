//! Reads the Mnesia directory of a stopped RabbitMQ 3.8-3.13 node, without Erlang and without writing to it.
//!
//! `directory` checks that the node is stopped, `recovery` rebuilds the disc tables as Mnesia would at boot, and
//! `records` turns RabbitMQ's records into definitions.

mod directory;
mod records;
mod recovery;
mod table;
mod values;

pub use directory::Directory;
pub use records::{to_definitions, write_typed};
pub use recovery::{Unclear, recover};
pub use table::Tables;
