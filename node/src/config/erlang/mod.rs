//! What settings in Erlang's terms mean.
//!
//! Each [`Setting`] is [translated](translate) to its *twins*, the `key = value` lines that say the same, so that
//! values are checked in one place. Nothing here touches the file system.

mod key_mapping;
mod shovels;
mod signing_keys;
mod translation;

pub use warren_config::erlang::{Setting, arguments, parse_file};

use super::pattern;
use super::problem::Problem;
use super::syntax::Assignment;
pub use key_mapping::{Shape, is_application};
pub use translation::{Ignored, translate};
