//! Log lines: for people in RabbitMQ's shape (`time [level] text key=value`), or as one JSON object a line.

use std::fmt::{self, Write as _};

use jiff::Timestamp;
use serde_json::{Value, json};
use tracing::field::{Field, Visit};
use tracing::{Event, Level};

use crate::config::log_style::{LevelWidth, LogStyle, Piece, TimeFormat};
use crate::process::output::escape_controls;

/// One event of the log. None of its forms has a line end.
pub struct Line<'s> {
    pub time: Timestamp,
    pub level: Level,
    fields: Fields,
    style: &'s LogStyle,
}

impl<'s> Line<'s> {
    pub fn new(event: &Event<'_>, style: &'s LogStyle) -> Self {
        let mut fields = Fields::default();
        event.record(&mut fields);
        if style.single_line {
            fields.message = fields.message.lines().map(str::trim_start).collect::<Vec<_>>().join(", ");
        }
        Line { time: Timestamp::now(), level: *event.metadata().level(), fields, style }
    }

    /// A line that the log itself adds.
    pub fn from_parts(level: Level, message: &str, fields: Vec<(&str, Value)>, style: &'s LogStyle) -> Self {
        let others = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Line { time: Timestamp::now(), level, fields: Fields { message: message.to_owned(), others }, style }
    }

    pub fn message(&self) -> &str {
        &self.fields.message
    }

    pub fn fields(&self) -> &[(String, Value)] {
        &self.fields.others
    }

    /// The message and the fields.
    pub fn text(&self) -> String {
        // Indent continuation lines, so that they cannot be mistaken for separate events.
        let mut out = escape_controls(&self.fields.message).replace('\n', "\n    ");
        for (name, value) in &self.fields.others {
            let _ = match value {
                Value::String(text) if !text.contains([' ', '"', '=']) && !text.contains(char::is_control) => {
                    write!(out, " {name}={text}")
                }
                value => write!(out, " {name}={}", escape_controls(&value.to_string())),
            };
        }
        out
    }

    /// The same after the time and the level, or in the style's template.
    pub fn plain(&self, node: &str, colours: bool) -> String {
        if let Some(template) = &self.style.template {
            let fill = |piece: &Piece| match piece {
                Piece::Text(text) => text.clone(),
                Piece::Variable(name) => self.variable(name, node),
            };
            return template.iter().map(fill).collect();
        }

        let time = self.time_text();
        let level = self.level_text();
        if colours && self.level <= Level::WARN {
            let colour = if self.level == Level::ERROR { 31 } else { 33 };
            format!("{time} \x1b[{colour}m[{level}]\x1b[0m {}", self.text())
        } else {
            format!("{time} [{level}] {}", self.text())
        }
    }

    pub fn json(&self, node: &str) -> String {
        let time: Value = match self.style.time {
            TimeFormat::EpochMicroseconds => self.time.as_microsecond().into(),
            TimeFormat::EpochSeconds => self.time.as_second().into(),
            TimeFormat::Rfc3339Space | TimeFormat::Rfc3339T | TimeFormat::Lager => self.time_text().into(),
        };
        let mut object = json!({"time": time, "level": self.level_text(), "msg": self.fields.message, "node": node});
        let verbosity_of = |wanted: &str| self.style.verbosity.iter().find(|(level, _)| level == wanted);
        if let Some(&(_, verbosity)) = verbosity_of(word(self.level)).or_else(|| verbosity_of("*")) {
            object["verbosity"] = verbosity.into();
        }
        for (name, value) in &self.fields.others {
            if object.get(name).is_none() {
                object[name] = value.clone();
            }
        }
        escape_controls(&mapped(&object, &self.style.field_map)).into_owned()
    }

    fn variable(&self, name: &str, node: &str) -> String {
        match name {
            "time" => self.time_text(),
            "level" => self.level_text(),
            "msg" => self.text(),
            "node" => node.to_owned(),
            "pid" => std::process::id().to_string(),
            _ => match self.fields.others.iter().find(|(field, _)| field == name) {
                // Write the value as JSON, so that a line break in it cannot start a new log line.
                Some((_, value)) => escape_controls(&value.to_string()).into_owned(),
                None => format!("<unknown {name}>"),
            },
        }
    }

    fn time_text(&self) -> String {
        let time = self.time;
        match self.style.time {
            TimeFormat::Rfc3339Space => timestamp(time).to_string(),
            TimeFormat::Rfc3339T => time.strftime("%Y-%m-%dT%H:%M:%S%.6f+00:00").to_string(),
            TimeFormat::EpochMicroseconds => time.as_microsecond().to_string(),
            TimeFormat::EpochSeconds => format!("{}.{:06}", time.as_second(), time.subsec_microsecond()),
            TimeFormat::Lager => time.strftime("%Y-%m-%d %H:%M:%S%.3f").to_string(),
        }
    }

    fn level_text(&self) -> String {
        let [three, four] = match self.level {
            Level::ERROR => ["err", "erro"],
            Level::WARN => ["wrn", "warn"],
            Level::INFO => ["inf", "info"],
            Level::DEBUG | Level::TRACE => ["dbg", "dbug"],
        };
        let name = match self.style.level_width {
            LevelWidth::Full => word(self.level),
            LevelWidth::Three => three,
            LevelWidth::Four => four,
        };
        if self.style.upper_case { name.to_uppercase() } else { name.to_owned() }
    }
}

/// Writes an object with the fields of a [map](LogStyle::field_map) first, in its order and under their new names.
fn mapped(object: &Value, map: &[(String, String)]) -> String {
    let named = map.iter().filter(|(_, new)| new != "-").filter_map(|(old, new)| Some((new, object.get(old)?)));
    let is_covered =
        |name: &String| map.iter().any(|(old, new)| old == name || new == name || (old == "*" && new == "-"));
    let rest = object.as_object().into_iter().flatten().filter(|(name, _)| !is_covered(name));

    let fields: Vec<String> = named.chain(rest).map(|(name, value)| format!("{}:{value}", json!(name))).collect();
    format!("{{{}}}", fields.join(","))
}

/// RabbitMQ's name for a level.
pub fn word(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warning",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// The fields of one event.
#[derive(Default)]
struct Fields {
    message: String,
    others: Vec<(String, Value)>,
}

impl Fields {
    fn put(&mut self, field: &Field, value: Value) {
        self.others.push((field.name().to_owned(), value));
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            let _ = write!(self.message, "{value:?}");
        } else {
            self.put(field, Value::from(format!("{value:?}")));
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.message.push_str(value);
        } else {
            self.put(field, Value::from(value));
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, Value::from(value));
    }
}

/// Formats a time as `2026-01-31 10:44:33.654123+00:00`.
fn timestamp(time: Timestamp) -> impl fmt::Display {
    time.strftime("%Y-%m-%d %H:%M:%S%.6f+00:00")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_dates_in_utc() {
        let text = |seconds| timestamp(Timestamp::new(seconds, 654_123_999).unwrap()).to_string();
        assert_eq!(text(0), "1970-01-01 00:00:00.654123+00:00");
        assert_eq!(text(951_782_400), "2000-02-29 00:00:00.654123+00:00");
        assert_eq!(text(1_769_856_273), "2026-01-31 10:44:33.654123+00:00");
        assert_eq!(text(4_107_542_399), "2100-02-28 23:59:59.654123+00:00");
    }
}
