//! What keeps a store readable for Warren 0.3, until the feature flag `warren_0.4.0` is enabled.

use super::index::Index;

/// Like [`Index::keepable_up_to`], but an entry that came with an earlier snapshot has to be received again too:
/// Warren 0.3 finds only the entries that were staged for the newest one.
pub(super) fn keepable_up_to(index: &Index) -> u64 {
    index.keepable_up_to(index.runs.iter().filter(|run| run.staged == 0))
}
