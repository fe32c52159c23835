//! What a session does only until the feature flag `warren_0.4.0` is enabled.

use warren_cluster::feature_flags::{FeatureFlags, Release};

use crate::session::ordered::OrderedStream;

/// Prepares a new stream for a leader without a sequencer, if its queue may still get one.
pub(super) fn prepare(stream: &mut OrderedStream, flags: &FeatureFlags) {
    if stream.target().is_replicated() && !flags.has(Release::V0_4) {
        stream.allow_for_old_leaders();
    }
}
