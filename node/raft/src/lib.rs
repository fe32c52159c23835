//! Many Raft groups in one process.
//!
//! Start at [`runtime::Host`]. A *group* is one replicated [`machine::StateMachine`], such as a quorum queue or the
//! metadata. The host spreads its groups over *shards*, and one writer makes the entries of all of them durable with
//! one sync.
//!
//! | module | job |
//! |---|---|
//! | [`driver`] | Raft for the groups of one shard, without I/O or a clock |
//! | [`runtime`] | feeds the drivers and carries out their output, on threads or in a simulation |
//! | [`log_store`], [`storage`] | the interface of the log, and its implementation in RocksDB |
//! | [`disk`] | how long writes take, here and on the peers |
//! | [`repair`] | what members ask of each other to replace damaged entries |
//! | [`transport`] | connections between nodes: ordered lanes, heartbeats and calls |

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

pub mod defect;
pub mod disk;
pub mod driver;
pub mod failpoint;
pub mod histogram;
pub mod live_commands;
pub mod log_store;
pub mod machine;
pub mod majority;
pub mod meter;
mod ranges;
pub mod repair;
#[allow(clippy::disallowed_types, reason = "runs in real time, in an order of its own")]
pub mod runtime;
pub mod split_state;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "RocksDB's files are real, and so is its time")]
pub mod storage;
#[allow(clippy::disallowed_types, reason = "runs in real time, in an order of its own")]
pub mod transport;
