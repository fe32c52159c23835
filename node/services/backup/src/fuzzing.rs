//! What the fuzz targets in `node/fuzz` check of private code.

use prost::Message as _;

use crate::format::{line, page, pages};

/// Checks that a file of pages is accepted only if it is exactly the file that its summary describes.
pub fn page_file(data: &[u8]) {
    let [position, change, content @ ..] = data else { return };
    let _ = page::Page::decode(content).map(|page| page.is_readable());
    let mut summary = pages::Summary::default();
    let mut file = Vec::new();
    content.split(|byte| *byte == b'\n').for_each(|page| summary.write(&mut file, page).expect("a vector takes it"));
    assert!(!is_whole(content, summary));
    let at = usize::from(*position) % file.len();
    file[at] ^= change;
    assert_eq!(is_whole(&file, summary), *change == 0);
}

fn is_whole(file: &[u8], summary: pages::Summary) -> bool {
    let mut reader = pages::Reader::new(file, summary);
    std::iter::from_fn(|| reader.read().transpose()).all(|page| page.is_ok())
}

/// JSON Lines of messages. What an import accepts is exported as a line that gives the same message again.
pub fn message_lines(data: &[u8]) {
    let mut input = data;
    while let Ok(Some(item)) = line::read(&mut input, &mut 0, "q") {
        assert_eq!(through_a_line(&item).expect("an export can be imported").content, item.content);
    }
    // Base64 hides a head from the fuzzer, so the input is also taken as a stored message and as a stream's entry.
    for offset in [None, Some(0)] {
        let item = page::Item { content: data.to_vec().into(), offset, ..page::Item::default() };
        assert!(through_a_line(&item).is_none_or(|again| again.content == item.content));
    }
}

fn through_a_line(item: &page::Item) -> Option<page::Item> {
    let text = serde_json::to_vec(&line::Line::of(item)).expect("a line is JSON");
    line::read(&mut &text[..], &mut 0, "q").ok()?
}
