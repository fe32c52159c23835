//! How much memory a node may use, and how much disk must be free.

use std::time::Duration;

/// The memory use above which a node raises its memory alarm.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MemoryLimit {
    /// A share of the available memory, from 0 to 1.
    Relative(f64),
    /// A number of bytes.
    Absolute(u64),
}

impl MemoryLimit {
    /// The limit in bytes for a node with `available` bytes of memory.
    pub fn bytes(self, available: u64) -> u64 {
        match self {
            MemoryLimit::Relative(share) => share_of(available, share),
            MemoryLimit::Absolute(bytes) => bytes,
        }
    }
}

/// The free space below which a node raises its disk alarm.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum DiskLimit {
    /// A tenth of the volume, and at most 1 GB. That leaves room for repairs, and most of a small volume for messages.
    OfVolume,
    /// A multiple of the available memory.
    OfMemory(f64),
    /// A number of bytes.
    Absolute(u64),
}

impl DiskLimit {
    /// The limit in bytes for a node with that much `memory` and a `volume` of that size. Finding the available memory
    /// reads several files, so it is done only if it is needed.
    pub fn bytes(self, memory: impl FnOnce() -> u64, volume: u64) -> u64 {
        match self {
            DiskLimit::OfVolume => (volume / 10).min(1_000_000_000),
            DiskLimit::OfMemory(times) => share_of(memory(), times),
            DiskLimit::Absolute(bytes) => bytes,
        }
    }
}

fn share_of(all: u64, share: f64) -> u64 {
    (all as f64 * share) as u64
}

/// The configuration of a node's alarms.
#[derive(Debug, Clone)]
pub struct AlarmSettings {
    /// The watermark that a node starts with (`vm_memory_high_watermark`).
    pub memory: MemoryLimit,
    /// The longest interval between memory checks (`memory_monitor_interval`).
    pub memory_interval: Duration,
    /// Overrides the machine's memory size (`total_memory_available_override_value`).
    pub total_memory: Option<u64>,
    /// Overrides the memory budget, which is otherwise derived from the watermark (`memory_budget`).
    pub budget: Option<u64>,
    /// Measures the bytes in use, with the configured strategy (`vm_memory_calculation_strategy`).
    pub memory_used: fn() -> Option<u64>,
    /// Measures the resident size in bytes, whatever the strategy.
    pub memory_resident: fn() -> Option<u64>,
    /// Gives freed memory back to the system, for a process whose resident size exceeds the argument. May block.
    pub trim_memory: fn(u64),
    /// The free space that a node starts with as its limit (`disk_free_limit`).
    pub disk: DiskLimit,
}

impl AlarmSettings {
    /// The configured watermark in bytes.
    pub fn watermark(&self) -> u64 {
        self.memory.bytes(super::memory::available(self.total_memory))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_shares_of_memory_or_bytes() {
        assert_eq!(MemoryLimit::Relative(0.6).bytes(1000), 600);
        assert_eq!(MemoryLimit::Relative(0.0).bytes(1000), 0);
        assert_eq!(MemoryLimit::Absolute(7).bytes(1000), 7);
        assert_eq!(DiskLimit::OfMemory(1.5).bytes(|| 1000, 0), 1500);
        assert_eq!(DiskLimit::OfMemory(f64::MAX).bytes(|| u64::MAX, 0), u64::MAX);
        assert_eq!(DiskLimit::Absolute(7).bytes(|| 1000, 0), 7);
    }

    #[test]
    fn the_default_disk_limit_leaves_most_of_a_small_volume() {
        assert_eq!(DiskLimit::OfVolume.bytes(|| 0, 200_000_000), 20_000_000);
        assert_eq!(DiskLimit::OfVolume.bytes(|| 0, 500_000_000_000), 1_000_000_000);
    }
}
