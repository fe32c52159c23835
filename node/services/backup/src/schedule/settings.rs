//! The keys `backup.*`.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::{Address, S3Settings};

/// What to back up to, and how often. The rows of the keys supply the defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// Each run makes a folder in it. Without one there is no schedule.
    pub destination: Option<Address>,
    /// Counted from the Unix epoch.
    pub interval: Duration,
    /// Shifts the beginnings of the intervals.
    pub offset: Duration,
    /// The number of clean backups that pruning leaves.
    pub keep: usize,
    /// Megabytes per second.
    pub rate: Option<NonZeroU32>,
    /// How to reach a bucket.
    pub s3: S3Settings,
}
