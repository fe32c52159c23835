//! What counts as memory in use.

use procfs::process::Process;

use crate::config::settings::MemoryStrategy;
use crate::process::allocator;

/// The process's resident memory in bytes; `None` where the system does not say.
pub fn resident() -> Option<u64> {
    Some(Process::myself().ok()?.statm().ok()?.resident * procfs::page_size())
}

/// Bytes that the process has allocated and not freed; `None` where the allocator does not say.
fn allocated() -> Option<u64> {
    let stats = allocator::stats();
    stats.iter().find(|(name, bytes)| *name == "allocated" && *bytes > 0).map(|(_, bytes)| *bytes)
}

/// Returns freed memory to the system for a process that is larger than `target`.
///
/// The allocator bounds freed memory only by its age, so a faster node would keep more. A little stays, to be used
/// again.
pub fn trim(target: u64) {
    allocator::purge_above(target / 16);
}

/// What tells the memory in use by that strategy.
pub fn used(strategy: MemoryStrategy) -> fn() -> Option<u64> {
    match strategy {
        MemoryStrategy::Resident => resident,
        MemoryStrategy::Allocated => allocated,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_strategies_see_what_is_held() {
        let held = vec![1u8; 32 << 20];
        for strategy in [MemoryStrategy::Resident, MemoryStrategy::Allocated] {
            assert!(used(strategy)().unwrap() > held.len() as u64, "{strategy:?}");
        }
    }
}
