//! What the fuzz targets in `node/fuzz` check of private code.

use crate::target::{self, Target};

/// The path and the query of a request.
pub fn request_target(text: &str) {
    let Ok(parsed) = Target::parse(text) else { return };
    let _ = (parsed.flag("a"), parsed.segments.last().copied().map(target::name));
}
