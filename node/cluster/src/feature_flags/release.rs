//! Warren's releases, as far as the code has to tell them apart.

use super::catalogue;

/// A release that added stored formats or peer messages which the previous release cannot read. Once the release's
/// feature flag is enabled, every node can read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the variants are version numbers")]
pub enum Release {
    V0_2,
    V0_3,
    V0_4,
    V0_5,
    V0_6,
    V0_7,
    V0_8,
    V0_9,
}

impl Release {
    /// All releases in the order of their variants, so that a variant is its own index.
    pub(super) const ALL: [Release; 8] = [
        Release::V0_2,
        Release::V0_3,
        Release::V0_4,
        Release::V0_5,
        Release::V0_6,
        Release::V0_7,
        Release::V0_8,
        Release::V0_9,
    ];

    /// The name of the release's feature flag.
    pub const fn flag(self) -> &'static str {
        match self {
            Release::V0_2 => catalogue::WARREN_0_2,
            Release::V0_3 => catalogue::WARREN_0_3,
            Release::V0_4 => catalogue::WARREN_0_4,
            Release::V0_5 => catalogue::WARREN_0_5,
            Release::V0_6 => catalogue::WARREN_0_6,
            Release::V0_7 => catalogue::WARREN_0_7,
            Release::V0_8 => catalogue::WARREN_0_8,
            Release::V0_9 => catalogue::WARREN_0_9,
        }
    }
}
