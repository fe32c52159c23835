//! What settings in Erlang's terms mean.
//!
//! Each [`Setting`] is [translated](translate) to its *twins*, the `key = value` lines that say the same, so that
//! values are checked in one place. Nothing here touches the file system.

mod shovels;
mod signing_keys;
mod translation;
mod twins;

pub use warren_config::erlang::{Setting, arguments, parse_file};

use super::pattern;
use super::problem::Problem;
use super::syntax::Assignment;
pub use translation::{Ignored, translate};
pub use twins::{Shape, is_application};
