//! A row of the table of keys.

use std::time::Duration;

use serde_json::Value;

use super::{Draft, millis, more_than_zero, name, set};
use crate::config::pattern;
use crate::config::settings::Settings;
use crate::config::value::{self, ValueError};

/// Applies one value; `parts` are those that the pattern's `*` or `a|b` matched.
type Apply = fn(&mut Draft, parts: &[&str], text: &str) -> Result<(), ValueError>;

/// Where a key's value is stored.
type Field<T> = fn(&mut Settings) -> &mut T;

/// What a key takes, and where that goes. The methods of [`Untyped`] describe each.
#[derive(Clone, Copy)]
enum Type {
    Boolean(Field<bool>),
    Duration(Field<Duration>),
    Interval(Field<Duration>),
    Limit(Field<Option<u64>>),
    Name(Field<String>),
    Text(Field<String>),
    Parsed(Apply),
}

/// How `environment` shows a key.
#[derive(Clone, Copy)]
enum Shown {
    /// The text of its line, or of its default.
    AsWritten,
    /// The value of its field.
    Parsed,
    /// What a function makes of the settings.
    By(fn(&Settings) -> Value),
}

/// All that is known of a key. The settings, `environment` and the manual's reference follow from it.
#[derive(Clone, Copy)]
pub struct Key {
    /// Its name, in which `*` matches one part and `a|b` one of several.
    pub pattern: &'static str,
    /// Other patterns that are read in the same way, such as an older name.
    also: &'static [&'static str],
    /// Its default as a file would have it, or empty. The settings get it before any line is read.
    ///
    /// Where a row sets another field of the draft, a test compares the default with that field's.
    pub default: &'static str,
    /// For the manual: what holds without a line, if that is not a `default`.
    #[cfg_attr(not(test), allow(dead_code, reason = "a test writes the reference"))]
    pub unset: &'static str,
    /// For the manual, in Markdown.
    #[cfg_attr(not(test), allow(dead_code, reason = "a test writes the reference"))]
    pub meaning: &'static str,
    /// Why any line with this key has no effect.
    pub warning: Option<&'static str>,
    /// Whether an invalid value draws a warning instead of an error.
    pub is_lenient: bool,
    kind: Type,
    shown: Shown,
}

/// A row that becomes a [`Key`] once it has a type, so that no key can be accepted and then ignored.
#[derive(Clone, Copy)]
pub struct Untyped {
    pattern: &'static str,
    default: &'static str,
    meaning: &'static str,
}

/// Begins a row.
pub const fn key(pattern: &'static str, default: &'static str, meaning: &'static str) -> Untyped {
    Untyped { pattern, default, meaning }
}

impl Untyped {
    /// `true` or `false`.
    pub const fn boolean(self, field: Field<bool>) -> Key {
        self.of(Type::Boolean(field))
    }

    /// A duration, in milliseconds unless it has a unit.
    pub const fn duration(self, field: Field<Duration>) -> Key {
        self.of(Type::Duration(field))
    }

    /// A duration above zero.
    pub const fn interval(self, field: Field<Duration>) -> Key {
        self.of(Type::Interval(field))
    }

    /// A count, or `infinity` for `None`.
    pub const fn limit(self, field: Field<Option<u64>>) -> Key {
        self.of(Type::Limit(field))
    }

    /// A text of 1 to 255 bytes.
    pub const fn name(self, field: Field<String>) -> Key {
        self.of(Type::Name(field))
    }

    /// Any text.
    pub const fn text(self, field: Field<String>) -> Key {
        self.of(Type::Text(field))
    }

    /// Whatever a function checks and stores.
    pub const fn parsed(self, apply: Apply) -> Key {
        self.of(Type::Parsed(apply))
    }

    const fn of(self, kind: Type) -> Key {
        let Untyped { pattern, default, meaning } = self;
        let shown = Shown::AsWritten;
        Key { pattern, also: &[], default, unset: "", meaning, warning: None, is_lenient: false, kind, shown }
    }
}

impl Key {
    /// Adds other spellings.
    pub const fn also(self, also: &'static [&'static str]) -> Key {
        Key { also, ..self }
    }

    /// Describes a default that depends on other keys or on the machine, or that the component supplies.
    pub const fn unset(self, unset: &'static str) -> Key {
        assert!(self.default.is_empty(), "the manual shows the default itself");
        Key { unset, ..self }
    }

    /// Has every line with this key draw a warning that follows its name.
    pub const fn warns(self, warning: &'static str) -> Key {
        Key { warning: Some(warning), ..self }
    }

    /// Ignores an invalid value with a warning. This is for a key that an earlier release accepted with any value, so
    /// that no file stops a node at an upgrade.
    pub const fn lenient(self) -> Key {
        Key { is_lenient: true, ..self }
    }

    /// Has `environment` show the field, which also reflects variables and other spellings. Never for a secret.
    pub const fn shown_parsed(self) -> Key {
        assert!(!matches!(self.kind, Type::Parsed(_)), "only a row with a field can show it");
        Key { shown: Shown::Parsed, ..self }
    }

    /// The same for a row without a field of its own.
    pub const fn shown(self, show: fn(&Settings) -> Value) -> Key {
        Key { shown: Shown::By(show), ..self }
    }

    /// All of its spellings.
    pub fn patterns(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.pattern).chain(self.also.iter().copied())
    }

    /// The names that have its default, spelt out.
    pub fn names_with_default(&self) -> Vec<String> {
        if self.default.is_empty() { Vec::new() } else { pattern::expanded(self.pattern) }
    }

    /// Checks and stores a value. `parts` are those that the pattern's `*` or `a|b` matched.
    pub fn apply(&self, draft: &mut Draft, parts: &[&str], text: &str) -> Result<(), ValueError> {
        let settings = &mut draft.settings;
        match self.kind {
            Type::Boolean(field) => set(field(settings), value::boolean(text)),
            Type::Duration(field) => set(field(settings), value::milliseconds(text)),
            Type::Interval(field) => set(field(settings), more_than_zero(text)),
            Type::Limit(field) => set(field(settings), value::limit(text)),
            Type::Name(field) => name(field(settings), text),
            Type::Text(field) => set(field(settings), Ok(text.to_owned())),
            Type::Parsed(apply) => apply(draft, parts, text),
        }
    }

    /// Its entry in `environment`, unless it is shown as written. A list is named by what its keys begin with.
    ///
    /// The settings are mutable only because one function gives a field for both reading and writing.
    pub fn entry(&self, settings: &mut Settings) -> Option<(String, Value)> {
        let value = match (self.shown, self.kind) {
            (Shown::AsWritten, _) | (Shown::Parsed, Type::Parsed(_)) => return None,
            (Shown::By(show), _) => show(settings),
            (Shown::Parsed, Type::Boolean(field)) => Value::from(*field(settings)),
            (Shown::Parsed, Type::Duration(field) | Type::Interval(field)) => millis(*field(settings)),
            (Shown::Parsed, Type::Limit(field)) => field(settings).map_or("infinity".into(), Value::from),
            (Shown::Parsed, Type::Name(field) | Type::Text(field)) => field(settings).as_str().into(),
        };

        let parts: Vec<&str> = self.pattern.split('.').take_while(|part| !part.contains(['*', '|'])).collect();
        Some((parts.join("."), value))
    }
}
