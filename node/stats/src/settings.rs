//! How much a node counts, and how often it samples.

use super::INTERVAL_S;

/// Which message statistics the HTTP API shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RatesMode {
    /// None.
    None,
    /// The statistics of each object.
    Basic,
    /// Also those between channels, exchanges and queues.
    Detailed,
}

impl RatesMode {
    /// Its word in the configuration and the API.
    pub fn name(self) -> &'static str {
        match self {
            RatesMode::None => "none",
            RatesMode::Basic => "basic",
            RatesMode::Detailed => "detailed",
        }
    }
}

/// The settings of statistics.
#[derive(Debug, Clone, Copy)]
pub struct StatsSettings {
    /// Whether messages are counted and history is kept.
    pub enabled: bool,
    /// What the API shows of them.
    pub rates_mode: RatesMode,
    /// Seconds between samples; above 0.
    pub interval_s: u64,
}

impl Default for StatsSettings {
    fn default() -> Self {
        StatsSettings { enabled: true, rates_mode: RatesMode::Basic, interval_s: INTERVAL_S }
    }
}
