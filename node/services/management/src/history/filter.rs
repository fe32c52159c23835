//! Which entries a reader wants.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_broker::events::Category;

use super::entry::{Entry, format_time};
use crate::{Code, Error, Result};

const DEFAULT_LIMIT: usize = 100;
/// The most entries that one request may ask for. This keeps a node's reply to a few MiB. Readers page with `until`.
const MAX_LIMIT: usize = 1000;

/// Conditions that an entry must all meet.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Filter {
    category: Option<String>,
    /// An event's name, or its first words.
    event: Option<String>,
    user: Option<String>,
    vhost: Option<String>,
    node: Option<String>,
    /// Text that the entry must contain, in lower case.
    search: Option<String>,
    /// The earliest time, inclusive, in the form of [`Entry::time`].
    since: Option<String>,
    /// The latest time, exclusive.
    until: Option<String>,
    pub(super) limit: usize,
}

impl Filter {
    /// Reads a filter from the parameters that have its fields' names. An empty one counts as absent.
    pub fn parse<'a>(parameter: impl Fn(&str) -> Option<&'a str>) -> Result<Self> {
        let text = |name: &str| parameter(name).filter(|text| !text.is_empty()).map(str::to_owned);
        let time = |name: &str| text(name).map(|text| parse_time(name, &text)).transpose();

        let category = text("category");
        let categories = Category::ALL.map(Category::name);
        if category.as_deref().is_some_and(|name| !categories.contains(&name)) {
            return Err(Error::new(Code::Invalid, format!("category must be one of {}", categories.join(", "))));
        }
        let limit = text("limit").map_or(Ok(DEFAULT_LIMIT), |text| text.parse::<usize>());
        let Ok(limit @ 1..=MAX_LIMIT) = limit else {
            return Err(Error::new(Code::Invalid, format!("limit must be from 1 to {MAX_LIMIT}")));
        };

        Ok(Filter {
            category,
            event: text("event"),
            user: text("user"),
            vhost: text("vhost"),
            node: text("node"),
            search: text("search").map(|text| text.to_lowercase()),
            since: time("since")?,
            until: time("until")?,
            limit,
        })
    }

    /// Narrows the filter to `category`. Returns `None` if the filter already selects a different one.
    pub fn within(self, category: Category) -> Option<Self> {
        self.selects_category(category).then_some(Filter { category: Some(category.name().to_owned()), ..self })
    }

    pub(super) fn selects_category(&self, category: Category) -> bool {
        self.category.as_deref().is_none_or(|name| name == category.name())
    }

    pub(super) fn selects_node(&self, node: &str) -> bool {
        self.node.as_deref().is_none_or(|name| name == node)
    }

    /// Checks all but the category, which selects the files to read.
    pub(super) fn matches(&self, entry: &Entry) -> bool {
        let begins_with =
            |words: &str| entry.event.strip_prefix(words).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
        self.selects_node(&entry.node)
            && (self.user.is_none() || self.user == entry.user)
            && self.vhost.as_deref().is_none_or(|vhost| concerns(entry, vhost))
            && self.event.as_deref().is_none_or(begins_with)
            && self.since.as_ref().is_none_or(|since| entry.time >= *since)
            && self.until.as_ref().is_none_or(|until| entry.time < *until)
            && self.search.as_deref().is_none_or(|text| mentions(entry, text))
    }

    /// As many of the newest entries as the limit allows, newest first.
    pub(super) fn latest(&self, mut entries: Vec<Entry>) -> Vec<Entry> {
        entries.sort_by(|a, b| b.time.cmp(&a.time));
        entries.truncate(self.limit);
        entries
    }
}

/// Whether an entry is about `vhost`. An operation on several virtual hosts lists them among its details.
fn concerns(entry: &Entry, vhost: &str) -> bool {
    let listed = entry.details.get("vhosts").and_then(Value::as_array);
    entry.vhost.as_deref() == Some(vhost) || listed.is_some_and(|listed| listed.iter().any(|name| name == vhost))
}

fn mentions(entry: &Entry, text: &str) -> bool {
    let has = |field: &String| field.to_lowercase().contains(text);
    [&entry.user, &entry.vhost, &entry.name].into_iter().flatten().chain([&entry.event]).any(has)
        || entry.details.values().any(|value| match value {
            Value::String(field) => has(field),
            other => has(&other.to_string()),
        })
}

/// Reads an RFC 3339 time, a date in UTC, or an age such as `15m`.
fn parse_time(name: &str, text: &str) -> Result<String> {
    let age_s =
        [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)].into_iter().find_map(|(unit, seconds): (char, i64)| {
            Some(i64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) * seconds)
        });
    if let Some(age_s) = age_s {
        let now_us = warren_env::time::since_epoch().as_micros() as i64;
        return Ok(format_time(now_us - age_s.saturating_mul(1_000_000)));
    }

    match text.parse::<Timestamp>().or_else(|_| format!("{text}T00:00:00Z").parse::<Timestamp>()) {
        Ok(time) => Ok(format_time(time.as_microsecond())),
        Err(_) => {
            let forms = "a time such as 2026-01-31T10:00:00Z, a date, or an age such as 30s, 15m, 2h or 7d";
            Err(Error::new(Code::Invalid, format!("{name} must be {forms}")))
        }
    }
}
