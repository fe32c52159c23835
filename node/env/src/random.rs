//! Random bytes for secrets, and random numbers for identifiers and choices.

use std::io;

/// Fills `bytes` from the system's generator, which is fit for keys and nonces.
pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    #[cfg(feature = "simulation")]
    if let Some(host) = crate::simulation::Host::current() {
        host.rng().fill(bytes);
        return Ok(());
    }
    getrandom::fill(bytes).map_err(|error| io::Error::other(error.to_string()))
}

/// An identifier: a number that is not zero, and that no other process is likely to draw. It is not fit for a secret.
pub fn id() -> u64 {
    let mut bytes = [0; 8];
    match fill(&mut bytes).map(|()| u64::from_le_bytes(bytes)) {
        Ok(id @ 1..) => id,
        // Fall back on `fastrand`, which is seeded from the time and the thread, if the system gives no random bytes or
        // the id is 0.
        _ => fastrand::u64(1..),
    }
}

/// A fast generator for shuffles and jitter.
pub fn rng() -> fastrand::Rng {
    fastrand::Rng::with_seed(id())
}
