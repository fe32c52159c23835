//! Definitions: everything that was declared and set, as one JSON document. Messages are no part
//! of it.
//!
//! [`Document`] is a parsed document, [`export`] writes one, and [`Broker::import_definitions`] imports one. A node
//! that starts imports only what has changed in its files, through [`boot`].
//!
//! [`Broker::import_definitions`]: crate::Broker::import_definitions

pub mod boot;
pub mod exact_binding;
pub mod export;
pub mod hash_warnings;
mod import;
pub mod queue_arguments;
mod unsupported;

use crate::definitions_document as document;

pub use document::{Document, Fault};
pub use import::{Count, ImportError, ImportFailure, ImportOptions, ImportPlan, Imported, Rehearsal, RehearsalError};
