//! Validates policies, and combines them with operator policies and a queue's arguments into its settings.
//!
//! Which policy applies to what is the metadata's business ([`Policies`](warren_metastore::projections::Policies)).

mod change;
mod cost;
mod effective;
mod features;
mod keys;
mod leader_locator;
mod merge;
mod mirroring;
mod options;
mod priority_mode;
mod protection;
pub mod settings;
mod sources;
mod stream;

pub use change::{EffectiveSettings, SettingChange};
pub use cost::{Backlog, Cost, DeadLetterRoute, Loss, OldestSegment, Risk};
pub use effective::{
    classic_config, disconnected_timeout_ms, drops_dead_letters, founding_config, initial_group_size, leader_locator,
    locator, quorum_config, target_group_size,
};
pub use features::{
    MAX_DEDUPLICATION_KEYS, classic_deduplication, exchange_features, has_message_groups, hold, quorum_features,
};
pub use keys::term;
pub use keys::{Kind, problems};
pub use leader_locator::LeaderLocator;
pub use merge::merged;
pub use mirroring::{Mirrors, mirroring_notes, uses_mirroring};
pub use options::{ATOMIC_COMMIT_KEY, MAX_OPTION, QuorumSettings, has_schedule_ids, quorum_options};
pub use priority_mode::priority_mode;
pub use protection::{PROTECTION_KEY, protector};
pub use stream::{
    INITIAL_OFFSET_ARGUMENT, initial_cluster_size, initial_offset, parse_offset, stream_config,
    stream_config_under_quota,
};
