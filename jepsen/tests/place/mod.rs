//! What tests of networks have in common.

use warren_jepsen::host::runs::RunIdLock;
use warren_jepsen::host::{Probes, clean};

/// Removes everything of a run at the end of a test, even if it fails.
pub struct Run(pub RunIdLock);

impl Drop for Run {
    fn drop(&mut self) {
        clean::remove(self.0.run).unwrap();
    }
}

/// The pairs of places between which nothing arrives.
pub fn failing(probes: &Probes) -> Vec<(usize, usize)> {
    probes.iter().filter(|(_, works)| !**works).map(|(pair, _)| *pair).collect()
}
