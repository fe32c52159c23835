//! Counts bytes in memory against a limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Bytes in use, shared by clones. The limit is soft: users check [`is_spent`](Self::is_spent) before they take more,
/// so an item that is larger than the limit still passes.
#[derive(Debug, Clone)]
pub struct Meter {
    used: Arc<AtomicUsize>,
    limit: usize,
}

impl Meter {
    /// A meter with nothing in use.
    pub fn new(limit: usize) -> Self {
        Meter { used: Arc::default(), limit }
    }

    /// The sum of all charges.
    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// The limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Whether the limit is reached.
    pub fn is_spent(&self) -> bool {
        self.used() >= self.limit
    }

    /// Counts `bytes` until the charge is dropped.
    pub fn charge(&self, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { meter: self.clone(), bytes }
    }
}

/// Bytes that count against a [`Meter`].
#[derive(Debug)]
pub struct Charge {
    meter: Meter,
    bytes: usize,
}

impl Charge {
    /// The bytes counted.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The meter that it counts against.
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    /// Whether its meter's limit is reached.
    pub fn is_spent(&self) -> bool {
        self.meter.is_spent()
    }

    /// Counts `bytes` instead.
    pub fn set(&mut self, bytes: usize) {
        // The addition wraps, which subtracts where the charge shrinks.
        let used = self.meter.used.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        debug_assert!(used >= self.bytes, "a meter has counted less than one of its charges");
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn charges_count_until_they_are_dropped() {
        let meter = Meter::new(10);
        let mut first = meter.charge(4);
        let second = meter.charge(6);
        assert!(meter.is_spent());
        first.set(1);
        assert_eq!((meter.used(), meter.is_spent()), (7, false));
        drop((first, second));
        assert_eq!(meter.used(), 0);
    }
}
