//! What is wrong with a configuration, and where.

use std::fmt;
use std::path::{Path, PathBuf};

/// Where a setting was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A line of a file, counted from one.
    Line(PathBuf, usize),
    /// A file as a whole.
    File(PathBuf),
    /// An environment variable.
    Environment(String),
}

impl Origin {
    /// A line of `file`, counted from one.
    pub fn line(file: &Path, line: usize) -> Self {
        Origin::Line(file.to_owned(), line)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Line(file, line) => write!(f, "{}:{line}", file.display()),
            Origin::File(file) => write!(f, "{}", file.display()),
            Origin::Environment(name) => write!(f, "${name}"),
        }
    }
}

/// A reason not to start, or (as a warning) a setting that has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Where it was written.
    pub origin: Origin,
    /// What is wrong, in words that name the key.
    pub text: String,
    /// The key, if this warns that its line has no effect.
    pub ignored_key: Option<String>,
}

impl Problem {
    /// A problem at `origin`.
    pub fn new(origin: Origin, text: impl fmt::Display) -> Self {
        Problem { origin, text: text.to_string(), ignored_key: None }
    }

    /// A warning that the line with `key` has no effect.
    pub fn ignoring(key: String, origin: Origin, text: impl fmt::Display) -> Self {
        Problem { ignored_key: Some(key), ..Problem::new(origin, text) }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.origin, self.text)
    }
}

/// The problems of a configuration, grouped by their consequence.
#[derive(Debug, Default)]
pub struct Findings {
    /// These stop every boot.
    pub problems: Vec<Problem>,
    /// Problems that stop a node's first boot. They are only warnings for a node with data, which has already run with
    /// them.
    pub first_boot: Vec<Problem>,
    /// These are logged.
    pub warnings: Vec<Problem>,
}
