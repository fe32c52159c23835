//! Clients that dial other brokers, for shovels, federation, migration and load tests.
//!
//! A [`Uri`] says where to connect. The clients spawn no task: their methods buffer frames, and the owner drives the
//! socket, so one read or write serves many messages. Only a shared [`amqp091::Connection`] has a task.
//!
//! Start at the `Client` of a protocol: [`amqp091::Client`], [`amqp10::Client`], [`mqtt::Client`], [`stomp::Client`] or
//! [`stream::Client`]. A [`Receipt`] tells the tools whether a queue has kept what it confirmed, and a [`Ledger`]
//! what became of the messages that they found.

pub mod amqp091;
pub mod amqp10;
mod ledger;
pub mod mqtt;
mod receipt;
mod redact;
pub mod republish;
pub mod stomp;
pub mod stream;
mod tally;
mod uri;
mod wire;

pub use ledger::{Departure, Ledger};
pub use receipt::{Loss, Receipt, Removed};
pub use redact::{redact, redact_uri};
pub use tally::Tally;
pub use uri::{AMBIGUOUS_URI, Given, Tls, Uri, UriError};

/// The lower of two limits, where 0 is no limit.
fn lower_limit(a: u32, b: u32) -> u32 {
    if a == 0 || b == 0 { a.max(b) } else { a.min(b) }
}
