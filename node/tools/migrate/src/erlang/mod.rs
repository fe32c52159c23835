//! Erlang's storage formats. The readers accept arbitrary bytes and use time and memory proportional to their input.

mod decode;
pub mod dets;
pub mod disk_log;
mod encode;
mod term;

pub use decode::{DecodeError, decode};
pub use encode::encode;
pub use term::Term;
