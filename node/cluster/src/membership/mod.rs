//! Which nodes there are, and how this one became one of them.

mod admission;
pub mod callers;
pub mod contacts;
pub mod discovery;
pub mod dns;
pub mod fence;
mod forget_error;
pub mod formation;
pub mod hello;
pub mod identity_file;
pub mod join;
mod local_member;
pub mod removal;
pub mod reset_or_join;
pub mod standalone;
pub mod voters;

pub use forget_error::ForgetError;
pub use local_member::{LocalMember, known_peers};
