//! Settings in Erlang's terms, read as a file and as arguments, and their translation.

#![no_main]

#[allow(dead_code, unused_imports)]
#[path = "../../src/config/erlang/mod.rs"]
mod erlang;
#[path = "../../src/config/pattern.rs"]
mod pattern;
#[allow(dead_code)]
#[path = "../../src/config/problem.rs"]
mod problem;
#[allow(dead_code)]
#[path = "../../src/config/section.rs"]
mod section;
#[allow(dead_code)]
#[path = "../../src/config/syntax.rs"]
mod syntax;

use problem::Origin;

/// Replaces the descriptions of the frontends, which need the broker.
mod frontends {
    use crate::erlang::Shape;
    use crate::section::Section;

    static SECTION: Section = Section {
        plugin: "rabbitmq_mqtt",
        prefix: "mqtt",
        enables_plugin: true,
        renamed: &[("tcp_listeners", "mqtt.listeners.tcp")],
        shapes: &[("mqtt.listeners.tcp", Shape::Listeners)],
    };

    pub fn sections() -> impl Iterator<Item = &'static Section> {
        std::iter::once(&SECTION)
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let mut settings = erlang::parse_file("advanced.config".as_ref(), &text).unwrap_or_default();
    settings.extend(erlang::arguments::parse(&text, &Origin::Environment("ARGS".to_owned())).unwrap_or_default().0);
    for setting in &settings {
        // With every key, and with keys of a fixed depth, which leave parts of a setting ignored.
        for keys in [&["**"][..], &["*", "*.*.*"]] {
            let translation = erlang::translate(setting, keys);
            for line in &translation.lines {
                let _ = (translation.replaces(line), line.redacted());
                if let Origin::Line(_, number) = line.origin {
                    assert!((1..=text.lines().count()).contains(&number));
                }
            }
        }
    }
});
