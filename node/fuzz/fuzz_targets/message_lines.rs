//! JSON Lines of messages. What an import accepts is exported as a line that gives the same message again.

#![no_main]

// `line` imports `properties` from the management service, and that imports `field_json` from the broker.
extern crate self as warren_broker;
extern crate self as warren_management;

#[allow(dead_code)]
#[path = "../../cluster/src/field_json.rs"]
mod field_json;
#[allow(dead_code)]
#[path = "../../services/backup/src/format/line.rs"]
mod line;
#[allow(dead_code)]
#[path = "../../services/backup/src/format/page.rs"]
mod page;
#[path = "../../services/management/src/messages/properties.rs"]
pub mod properties;

mod messages {
    pub use crate::properties;
}

#[derive(Debug, Clone, Copy)]
enum Code {
    Invalid,
}

/// Replaces the management service's error.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    code: Code,
    message: String,
}

type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn new(code: Code, message: impl Into<String>) -> Self {
        Error { code, message: message.into() }
    }
}

fn through_a_line(item: &page::Item) -> Option<page::Item> {
    let text = serde_json::to_vec(&line::Line::of(item)).expect("a line is JSON");
    line::read(&mut &text[..], &mut 0, "q").ok()?
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut input = data;
    while let Ok(Some(item)) = line::read(&mut input, &mut 0, "q") {
        assert_eq!(through_a_line(&item).expect("an export can be imported").content, item.content);
    }
    // Base64 hides a head from the fuzzer, so the input is also taken as a stored message and as a stream's entry.
    for offset in [None, Some(0)] {
        let item = page::Item { content: data.to_vec().into(), offset, ..page::Item::default() };
        assert!(through_a_line(&item).is_none_or(|again| again.content == item.content));
    }
});
