//! The feature flags that a cluster starts without, and that an operator enables during the run.

use std::sync::LazyLock;

use fastrand::Rng;
use warren_broker::feature_flags::catalogue::{self, KHEPRI_DB};

/// The flags of this release and of all earlier ones are required, so no cluster starts without them.
const LAST_REQUIRED_RELEASE: &str = "0.10.0";

/// The flags of the later releases, oldest first. They come from the broker's catalogue, so a new release takes part
/// by itself.
static RELEASES: LazyLock<Vec<&str>> = LazyLock::new(|| catalogue::releases_after(LAST_REQUIRED_RELEASE).collect());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Upgrade {
    /// The cluster starts on the legacy metadata store, and migrates.
    Khepri,
    /// The flags of some release and of all later ones.
    Releases(&'static [&'static str]),
}

impl Upgrade {
    /// Takes no number from `rng`, so that a new release changes nothing else of a seed's plan.
    pub fn draw_releases(rng: &Rng) -> Self {
        let oldest = Rng::with_seed(!rng.get_seed()).usize(..RELEASES.len());
        Upgrade::Releases(&RELEASES[oldest..])
    }

    /// The flag to leave out at the first start. The others depend on it, and so stay disabled too.
    pub fn flag(self) -> &'static str {
        self.flags()[0]
    }

    /// In the order in which they are enabled.
    pub fn flags(self) -> Vec<&'static str> {
        match self {
            Upgrade::Khepri => vec![KHEPRI_DB],
            Upgrade::Releases(flags) => flags.to_vec(),
        }
    }
}
