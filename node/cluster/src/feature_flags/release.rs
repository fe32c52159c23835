//! Warren's releases, as far as the code has to tell them apart.

use super::catalogue;

/// A release that added stored formats or peer messages which the previous release cannot read. Once the release's
/// feature flag is enabled, every node can read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the variants are version numbers")]
pub enum Release {
    V0_11,
}

impl Release {
    /// All releases in the order of their variants, so that a variant is its own index.
    pub(super) const ALL: [Release; 1] = [Release::V0_11];

    /// The name of the release's feature flag.
    pub const fn flag(self) -> &'static str {
        match self {
            Release::V0_11 => catalogue::WARREN_0_11,
        }
    }
}
