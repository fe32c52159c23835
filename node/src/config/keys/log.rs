//! Keys for logs, events and statistics.

use warren_broker::stats::RatesMode;
use warren_management::history;

use super::{Key, name, set};
use crate::config::settings::{LogFormat, LogLevel, LogOutput};
use crate::config::value::{self, ValueError};
use crate::log_rotation::Schedule;

pub(super) const KEYS: &[Key] = &[
    ("event_exchange.vhost", "", |d, _, v| name(d.settings.event_vhost.get_or_insert_default(), v)),
    ("statistics.enabled", "true", |d, _, v| set(&mut d.settings.statistics.enabled, value::boolean(v))),
    ("collect_statistics_interval", "5000", |d, _, v| {
        set(&mut d.settings.statistics.interval_s, value::milliseconds(v).map(|time| time.as_secs().clamp(1, 3600)))
    }),
    ("management.rates_mode", "basic", |d, _, v| {
        let modes = [RatesMode::None, RatesMode::Basic, RatesMode::Detailed].map(|mode| (mode.name(), mode));
        set(&mut d.settings.statistics.rates_mode, value::word(v, &modes))
    }),
    ("management.disable_stats", "false", |d, _, v| {
        set(&mut d.settings.management.api.disable_stats, value::boolean(v))
    }),
    ("management.enable_queue_totals", "false", |d, _, v| {
        set(&mut d.settings.management.api.enable_queue_totals, value::boolean(v))
    }),
    ("log.console", "true", |d, _, v| set(&mut d.settings.log.console.enabled, value::boolean(v))),
    ("log.console.level", "", |d, _, v| level(&mut d.settings.log.console, v)),
    ("log.console.formatter", "", |d, _, v| formatter(&mut d.settings.log.console, v)),
    ("log.file", "false", |d, _, v| file(&mut d.settings.log.file.enabled, &mut d.settings.log.file_name, v)),
    ("log.file.level", "", |d, _, v| level(&mut d.settings.log.file, v)),
    ("log.file.formatter", "", |d, _, v| formatter(&mut d.settings.log.file, v)),
    ("log.file.rotation.size", "0", |d, _, v| set(&mut d.settings.log.rotation.size, value::bytes(v))),
    ("log.file.rotation.count", "5", |d, _, v| set(&mut d.settings.log.rotation.count, value::integer(v, 0..=100_000))),
    ("log.file.rotation.date", "", |d, _, v| set(&mut d.settings.log.rotation.schedule, schedule(v))),
    ("log.syslog", "false", |d, _, v| set(&mut d.settings.log.syslog.output.enabled, value::boolean(v))),
    ("log.syslog.level", "info", |d, _, v| level(&mut d.settings.log.syslog.output, v)),
    ("log.syslog.formatter", "plaintext", |d, _, v| formatter(&mut d.settings.log.syslog.output, v)),
    ("log.exchange", "false", |d, _, v| set(&mut d.settings.log.exchange.enabled, value::boolean(v))),
    ("log.exchange.level", "info", |d, _, v| level(&mut d.settings.log.exchange, v)),
    ("log.exchange.formatter", "plaintext", |d, _, v| formatter(&mut d.settings.log.exchange, v)),
    ("log.audit.file", "false", |d, _, v| {
        file(&mut d.settings.log.audit.enabled, &mut d.settings.log.audit.file_name, v)
    }),
    ("log.audit.rotation.size", "0", |d, _, v| set(&mut d.settings.log.audit.rotation.size, value::bytes(v))),
    ("log.audit.rotation.count", "5", |d, _, v| {
        set(&mut d.settings.log.audit.rotation.count, value::integer(v, 0..=100_000))
    }),
    ("log.audit.rotation.date", "", |d, _, v| set(&mut d.settings.log.audit.rotation.schedule, schedule(v))),
    ("history.max_size", "20MiB", |d, _, v| match value::bytes(v)? {
        ..history::MIN_SIZE => Err(ValueError::Must { rule: "be at least 256KiB" }),
        bytes => set(&mut d.settings.log.history_size, Ok(bytes)),
    }),
    ("log.dir", "", |d, _, v| {
        d.settings.log.dir = Some(v.into());
        d.settings.log.file.enabled = true;
        Ok(())
    }),
    ("log.connection|channel|queue|federation|upgrade|ra|mirroring|user|default.level", "", |d, key, v| {
        let category = key.first().copied().unwrap_or_default();
        let level = log_level(v)?;
        let categories = &mut d.settings.log.categories;
        categories.retain(|(name, _)| name != category);
        categories.push((category.to_owned(), level));
        Ok(())
    }),
];

/// The level words of RabbitMQ, mapped to those that Warren's lines have.
pub fn log_level(text: &str) -> Result<LogLevel, ValueError> {
    value::word(
        text,
        &[
            ("debug", LogLevel::Debug),
            ("info", LogLevel::Info),
            ("notice", LogLevel::Info),
            ("warning", LogLevel::Warning),
            ("error", LogLevel::Error),
            ("critical", LogLevel::Error),
            ("alert", LogLevel::Error),
            ("emergency", LogLevel::Error),
            ("none", LogLevel::None),
        ],
    )
}

/// A file is turned off, turned on with its default name, or named.
fn file(enabled: &mut bool, name: &mut Option<String>, text: &str) -> Result<(), ValueError> {
    *enabled = !matches!(text, "false" | "off");
    if *enabled {
        *name = (!matches!(text, "true" | "on")).then(|| text.to_owned());
    }
    Ok(())
}

fn schedule(text: &str) -> Result<Option<Schedule>, ValueError> {
    match text.trim_matches('"') {
        "" => Ok(None),
        text => Schedule::parse(text).map(Some).ok_or(ValueError::Expected { form: "a schedule such as `$D0`" }),
    }
}

fn level(output: &mut LogOutput, text: &str) -> Result<(), ValueError> {
    set(&mut output.level, log_level(text))
}

fn formatter(output: &mut LogOutput, text: &str) -> Result<(), ValueError> {
    let choices = [("plaintext", LogFormat::Plain), ("json", LogFormat::Json)];
    set(&mut output.format, value::word(text, &choices))
}
