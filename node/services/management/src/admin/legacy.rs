//! Infers the [`Cause`] of an error from Warren 0.3, which sends no error code for it.

use crate::definitions::IMPORT_FAILED;
use crate::{Cause, Code};

/// The start of Warren 0.3's error message for each cause.
const PREFIXES: [(Cause, &str); 2] = [(Cause::NotMember, "not_a_cluster_node"), (Cause::ImportRejected, IMPORT_FAILED)];

/// Recognises a cause by the start of `message`. Warren 0.3 sends all causes with the code `unavailable`, and also maps
/// the newer codes to that one.
pub(crate) fn cause_of(word: &str, message: &str) -> Option<Cause> {
    let (cause, _) = PREFIXES.into_iter().find(|(_, prefix)| message.starts_with(prefix))?;
    (word == Code::Unavailable.word()).then_some(cause)
}
