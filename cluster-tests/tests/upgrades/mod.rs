//! Feature flags, mixed versions and the data of earlier releases.

mod feature_flags;
mod online_migration;
mod peer_calls;
mod released_data;
mod versions;
