//! jemalloc for Rust and for RocksDB alike, set up for a small process rather than for many idle cores.
#![allow(unsafe_code, reason = "jemalloc reads its settings from an exported symbol")]

use std::ffi::{CStr, c_char};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Freed memory goes back to the system within a second, by a thread of jemalloc's own; few arenas, because the node
/// has few busy threads and each arena holds on to pages.
const SETTINGS: &[u8] =
    b"background_thread:true,narenas:4,dirty_decay_ms:1000,muzzy_decay_ms:0,metadata_thp:disabled\0";

/// jemalloc serves allocations of this size from an arena of their own, which follows the four of [`SETTINGS`].
const OVERSIZE: usize = 8 << 20;

/// Has large allocations go back to the system when they are freed. Otherwise the successive copies of a large message
/// are all resident together.
pub fn release_large_at_once() {
    // jemalloc creates the arena for large allocations on first use, so allocate once before configuring it.
    drop(std::hint::black_box(Vec::<u8>::with_capacity(OVERSIZE)));
    let mut decay_ms: isize = 0;
    // SAFETY: passes an ssize_t with its size, as the name requires.
    let result = unsafe {
        tikv_jemalloc_sys::mallctl(
            c"arena.4.dirty_decay_ms".as_ptr(),
            std::ptr::null_mut(),
            std::ptr::null_mut(),
            std::ptr::from_mut(&mut decay_ms).cast(),
            size_of::<isize>(),
        )
    };
    debug_assert_eq!(result, 0);
}

/// Returns freed pages to the system now, if they take more than `bytes`.
pub fn purge_above(bytes: u64) {
    let [_, (_, active), (_, resident), _, (_, metadata)] = stats();
    if resident.saturating_sub(active + metadata) <= bytes {
        return;
    }
    // SAFETY: the name takes and gives no value. Arena 4096 stands for all.
    let result = unsafe {
        tikv_jemalloc_sys::mallctl(
            c"arena.4096.purge".as_ptr(),
            std::ptr::null_mut(),
            std::ptr::null_mut(),
            std::ptr::null_mut(),
            0,
        )
    };
    debug_assert_eq!(result, 0);
}

/// What jemalloc says of itself, in bytes: allocated, active (whole pages of it), resident, retained (mapped without
/// memory), metadata (its own records). 0 where it does not say.
pub fn stats() -> [(&'static str, u64); 5] {
    // jemalloc caches its statistics. Advancing the epoch refreshes them.
    let mut epoch: u64 = 1;
    let size = size_of::<u64>();
    // SAFETY: `epoch` is a u64 in and out, as the name requires.
    unsafe {
        tikv_jemalloc_sys::mallctl(
            c"epoch".as_ptr(),
            std::ptr::null_mut(),
            std::ptr::null_mut(),
            std::ptr::from_mut(&mut epoch).cast(),
            size,
        );
    }
    [
        ("allocated", stat(c"stats.allocated")),
        ("active", stat(c"stats.active")),
        ("resident", stat(c"stats.resident")),
        ("retained", stat(c"stats.retained")),
        ("metadata", stat(c"stats.metadata")),
    ]
}

/// The number of allocations so far: a measure of work that does not depend on the machine's load. Threads report
/// theirs with some delay. Call [`stats`] first.
pub fn allocations() -> u64 {
    stat(c"stats.arenas.4096.small.nrequests") + stat(c"stats.arenas.4096.large.nrequests")
}

/// A value of type `size_t` or `uint64_t`.
fn stat(name: &CStr) -> u64 {
    let mut value: usize = 0;
    let mut size = size_of::<usize>();
    // SAFETY: reads a size_t into one, and no more than its size.
    let result = unsafe {
        tikv_jemalloc_sys::mallctl(
            name.as_ptr(),
            std::ptr::from_mut(&mut value).cast(),
            &mut size,
            std::ptr::null_mut(),
            0,
        )
    };
    if result == 0 { value as u64 } else { 0 }
}

/// A pointer that may be shared: to constant text.
#[repr(transparent)]
pub struct Settings(*const c_char);

// SAFETY: points to immutable static text.
unsafe impl Sync for Settings {}

/// Where jemalloc looks for its settings.
#[unsafe(export_name = "malloc_conf")]
#[used]
pub static MALLOC_CONF: Settings = Settings(SETTINGS.as_ptr().cast());

#[cfg(test)]
mod tests {
    #[test]
    fn what_is_allocated_shows() {
        let of = |kind: &str| super::stats().into_iter().find(|(name, _)| *name == kind).map(|(_, bytes)| bytes);
        let before = of("allocated").unwrap();
        let held = vec![1u8; 64 << 20];
        let after = of("allocated").unwrap();
        // Other tests allocate and free at the same time.
        assert!(before > 0 && after >= before + held.len() as u64 / 2, "{before} {after}");
        assert!(of("resident") >= of("active"));
    }
}
