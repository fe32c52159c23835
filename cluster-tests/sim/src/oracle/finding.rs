//! The result of a check that did not hold.

use std::fmt;

/// What a checker saw that must not happen. Nothing recovers from one or tells them apart: the first one fails the run,
/// and a person reads it beside the seed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    description: String,
}

impl Finding {
    /// A finding with this description.
    pub fn new(description: impl ToString) -> Self {
        Finding { description: description.to_string() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}
