//! The syntax of a node's configuration. What a key means is up to the binary, so this crate does not link the broker.
//!
//! [`files::Files`] finds and reads the files. Their lines become [`syntax::Assignment`]s, and their Erlang terms
//! [`erlang::Setting`]s. [`encrypted`] decrypts values, a [`pattern`] matches keys, and [`value`] parses the types of
//! values. Whatever is wrong becomes a [`problem::Problem`] with its file and line.

#![allow(clippy::disallowed_methods, reason = "the configuration belongs to the real process")]

pub mod encoding;
pub mod encrypted;
pub mod environment;
pub mod erlang;
pub mod files;
pub mod node_name;
pub mod pattern;
pub mod problem;
pub mod sealed;
pub mod secrets;
pub mod syntax;
pub mod value;

use std::path::PathBuf;

/// What the command line says, before files and environment.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// `--config`.
    pub config: Option<PathBuf>,
    /// `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// `--node`.
    pub node: Option<String>,
    /// `--longnames`.
    pub long_names: bool,
    /// `--recreate-feature-flags`.
    pub recreate_flags: Option<Vec<String>>,
}
