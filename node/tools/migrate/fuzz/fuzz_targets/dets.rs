//! An arbitrary dets file yields no more than it holds. Seed the corpus with a fixture's `schema.DAT`.

#![no_main]

use libfuzzer_sys::fuzz_target;
use warren_migrate::erlang::dets;

fuzz_target!(|file: &[u8]| {
    let mut objects = 0;
    let repair = dets::scan(file, |_| objects += 1);
    assert!(4 * objects + repair.lost_bytes <= file.len());
});
