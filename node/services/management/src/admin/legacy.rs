//! Reads the errors of Warren 0.3, which has no words for their causes.

use crate::definitions::IMPORT_FAILED;
use crate::{Cause, Code};

/// How that release's message begins for each cause.
const PREFIXES: [(Cause, &str); 2] = [(Cause::NotMember, "not_a_cluster_node"), (Cause::ImportRejected, IMPORT_FAILED)];

/// That release sends every cause as `unavailable`, which is also how it reads today's words.
pub(crate) fn cause_of(word: &str, message: &str) -> Option<Cause> {
    let (cause, _) = PREFIXES.into_iter().find(|(_, prefix)| message.starts_with(prefix))?;
    (word == Code::Unavailable.word()).then_some(cause)
}
