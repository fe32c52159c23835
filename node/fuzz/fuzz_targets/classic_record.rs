//! A block of the classic queues' store is rejected, or keeps a live message through compaction.

#![no_main]

#[allow(dead_code)]
#[path = "../../storage/classic/src/record.rs"]
mod record;

use record::OpenBlock;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Some(block) = OpenBlock::parse(data.to_vec().into()) else { return };
    let last = block.header.present.ilog2();
    let compacted = OpenBlock::parse(block.retain(1 << last)).expect("a compacted block can be read");
    let position = block.header.first + u64::from(last);
    assert_eq!(compacted.content(position), block.content(position));
});
