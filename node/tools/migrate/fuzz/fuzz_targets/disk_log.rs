//! A log with an arbitrary tail keeps the item before it, and loses no more than the tail.

#![no_main]

use libfuzzer_sys::fuzz_target;
use warren_migrate::erlang::{Term, disk_log};

fuzz_target!(|tail: &[u8]| {
    let first = Term::atom("first");
    let file = [&disk_log::OPEN[..], &disk_log::item(&first), tail].concat();
    let mut items = Vec::new();
    if let Ok(lost) = disk_log::scan(&file, |item| items.push(item)) {
        assert_eq!(items[0], first);
        assert!(if items.len() == 1 { lost == tail.len() } else { lost < tail.len() });
    }
});
