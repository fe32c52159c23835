//! A backup's file of pages: one that is accepted is the one that its summary describes.

#![no_main]

#[allow(dead_code)]
#[path = "../../services/backup/src/format/page.rs"]
mod page;
#[allow(dead_code)]
#[path = "../../services/backup/src/format/pages.rs"]
mod pages;

use prost::Message as _;

fn is_whole(file: &[u8], summary: pages::Summary) -> bool {
    let mut reader = pages::Reader::new(file, summary);
    std::iter::from_fn(|| reader.read().transpose()).all(|page| page.is_ok())
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [position, change, content @ ..] = data else { return };
    let _ = page::Page::decode(content).map(|page| page.is_readable());
    let (mut summary, mut file) = (pages::Summary::default(), Vec::new());
    content.split(|byte| *byte == b'\n').for_each(|page| summary.write(&mut file, page).expect("a vector takes it"));
    assert!(!is_whole(content, summary));
    let at = usize::from(*position) % file.len();
    file[at] ^= change;
    assert_eq!(is_whole(&file, summary), *change == 0);
});
