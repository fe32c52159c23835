//! Reduces the pages of an export to the selected messages, on the node that reads them.

use crate::Selection;
use crate::format::line;
use crate::format::page::{Item, Page};
use crate::protocol::answers::QueuePart;

/// The state of an export that selects messages. It keeps only counts, so its memory does not grow with the queue.
pub(super) struct Search {
    selection: Selection,
    /// The messages that have been selected so far.
    selected: u64,
    /// The compressed sub-batches and malformed messages, whose properties cannot be compared.
    unreadable: u64,
}

impl Search {
    pub(super) fn new(selection: Selection) -> Self {
        Search { selection, selected: 0, unreadable: 0 }
    }

    /// Whether the count is reached.
    pub(super) fn is_complete(&self) -> bool {
        self.selection.count.is_some_and(|count| self.selected >= count.get())
    }

    /// The selected messages of a page, which `part` then describes. A stream's chunks are split into messages.
    pub(super) fn reduce(&mut self, mut page: Page, part: &mut QueuePart, is_last: bool) -> Page {
        let mut messages = std::mem::take(&mut page.messages);
        messages.retain(|item| self.selects(item));
        for chunk in page.intact_chunks() {
            messages.extend(Item::of_chunk(&chunk).filter(|item| self.selects(item)));
        }

        part.messages = messages.len() as u64;
        part.found = Some(part.messages);
        if self.unreadable > 0 && (is_last || self.is_complete()) {
            let count = self.unreadable;
            part.notices.push(format!("{count} compressed sub-batches or malformed messages were not searched"));
        }
        Page { messages, ..Page::default() }
    }

    fn selects(&mut self, item: &Item) -> bool {
        if self.is_complete() {
            return false;
        }

        let conditions = &self.selection.conditions;
        let matches = if conditions.is_empty() {
            Some(true)
        } else {
            line::message(item).map(|message| conditions.matches(&message))
        };
        self.unreadable += u64::from(matches.is_none());
        self.selected += u64::from(matches == Some(true));
        matches == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use serde_json::json;
    use warren_management::messages::Conditions;
    use warren_proto::stream::{ChunkBuilder, Entry};

    use super::*;
    use crate::format::line::Line;

    /// A stream's page with a plain message and a compressed sub-batch.
    fn page() -> Page {
        let entries: [&[u8]; 2] = [b"\0\0\0\x03raw", b"\x90\0\x02\0\0\0\x20\0\0\0\x02gz"];
        let mut chunk = ChunkBuilder::default();
        entries.into_iter().for_each(|mut entry| chunk.push(Entry::read(&mut entry).unwrap(), b"", 0));
        Page { chunks: vec![chunk.finish(7, 0, 1).unwrap().stored().clone()], ..Page::default() }
    }

    #[test]
    fn a_compressed_sub_batch_that_cannot_be_searched_is_named_once_at_the_end() {
        let conditions = Conditions { message_id: Some("id".to_owned()), ..Conditions::default() };
        let mut search = Search::new(Selection { conditions, count: None });
        let mut part = QueuePart::default();
        for is_last in [false, true] {
            assert_eq!(search.reduce(page(), &mut part, is_last), Page::default());
        }
        assert_eq!(part.notices, ["2 compressed sub-batches or malformed messages were not searched"]);
    }

    #[test]
    fn a_count_alone_keeps_the_lines_of_a_stream_as_they_are() {
        let mut search = Search::new(Selection { count: NonZeroU64::new(2), ..Selection::default() });
        let reduced = search.reduce(page(), &mut QueuePart::default(), false);

        let chunk = page().intact_chunks().next().unwrap();
        let lines: Vec<Line> = reduced.messages.iter().map(Line::of).collect();
        assert_eq!(json!(lines), json!(Line::of_chunk(&chunk).collect::<Vec<_>>()));
        assert_eq!(json!(lines)[1]["compressed"], 2);
        assert!(search.is_complete());
    }
}
