//! Many Raft groups in one process.

pub mod driver;
pub mod failpoint;
pub mod histogram;
pub mod log_store;
pub mod machine;
pub mod meter;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "runs in real time, in an order of its own")]
pub mod runtime;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "runs in real time, in an order of its own")]
pub mod storage;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "runs in real time, in an order of its own")]
pub mod transport;
