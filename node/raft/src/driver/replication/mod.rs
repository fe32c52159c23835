//! Brings the followers' logs up to date with the leader's, within bounds on memory, bandwidth and disk space.

pub(super) mod catch_up;
pub(super) mod commit_notice;
pub(super) mod full_disk;
pub(super) mod probe;
pub(super) mod read_quota;
pub(super) mod receipts;
pub(super) mod starved;
pub(super) mod verified_prefix;
