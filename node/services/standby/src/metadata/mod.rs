//! Copies metadata as records, so that a new kind of record needs no code here.
//!
//! The primary [`export`]s what has changed. The standby keeps the result as an [`Image`], and writes whatever its own
//! tree lacks of it. Only what depends on the cluster is translated: the placement of queues, secrets and times.

mod export;
mod image;
mod plan;
mod records;
mod translate;

pub use export::{Exports, export, vhost_names};
pub use image::Image;
pub use plan::Plan;
pub use translate::interim_suffix;
