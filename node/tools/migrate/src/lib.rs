//! `warren migrate`: moves definitions from RabbitMQ to Warren.
//!
//! A source (`mnesia`, a stopped node's data directory, or `http`, a running node's management API) yields a set of
//! `definitions`. They are transformed, then written to a file or applied by `sync` to a [`Target`], which the `warren`
//! binary implements. [`Command`] is the command line; [`erlang`] has the readers of Erlang's file formats.
//!
//! [`TransferCommand`] moves messages, and `cutover` combines both for a running cluster.

mod amqp;
mod api;
mod cli;
mod cutover;
mod definitions;
pub mod erlang;
mod error;
mod file;
mod http;
mod http_target;
mod mnesia;
mod progress;
mod report;
mod sync;
#[cfg(test)]
mod tests;
mod transfer;

pub use cli::{Command, Console, TargetOptions};
pub use definitions::Kind;
pub use error::Status;
pub use sync::{Target, TargetError};
pub use transfer::TransferCommand;
