//! Bounds the memory of a node. The entry point is [`Budget`](budget::Budget), which holds all accounts.
//!
//! An *account* counts the bytes of one kind against a limit. Most accounts are plain meters, and three kinds have rules
//! of their own: [`intake`] for what clients send, [`key_budget`] for deduplication keys, and [`reservations`] for long
//! tasks. [`admission`] limits the publishes that each virtual host has in flight.
//!
//! Nothing here knows of queues' contents or of sessions' work. The owner of the bytes charges them, and decides
//! whether to wait, spill or refuse when an account is full.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

pub mod admission;
pub mod budget;
pub mod intake;
pub mod key_budget;
pub mod reservations;
