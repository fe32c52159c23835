//! Keys for logs, events and statistics.

use warren_broker::stats::RatesMode;

use super::{Apply, name, set};
use crate::config::settings::{LogFormat, LogLevel, LogOutput};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[(&str, Apply)] = &[
    ("event_exchange.vhost", |d, _, v| name(d.settings.event_vhost.get_or_insert_default(), v)),
    ("statistics.enabled", |d, _, v| set(&mut d.settings.statistics.enabled, value::boolean(v))),
    ("collect_statistics_interval", |d, _, v| {
        set(&mut d.settings.statistics.interval_s, value::milliseconds(v).map(|time| time.as_secs().clamp(1, 3600)))
    }),
    ("management.rates_mode", |d, _, v| {
        let modes = [RatesMode::None, RatesMode::Basic, RatesMode::Detailed].map(|mode| (mode.name(), mode));
        set(&mut d.settings.statistics.rates_mode, value::word(v, &modes))
    }),
    ("management.disable_stats", |d, _, v| set(&mut d.settings.management.api.disable_stats, value::boolean(v))),
    ("management.enable_queue_totals", |d, _, v| {
        set(&mut d.settings.management.api.enable_queue_totals, value::boolean(v))
    }),
    ("log.console", |d, _, v| set(&mut d.settings.log.console.enabled, value::boolean(v))),
    ("log.console.level", |d, _, v| level(&mut d.settings.log.console, v)),
    ("log.console.formatter", |d, _, v| formatter(&mut d.settings.log.console, v)),
    ("log.file", |d, _, v| match v {
        "false" | "off" => set(&mut d.settings.log.file.enabled, Ok(false)),
        name => {
            d.settings.log.file.enabled = true;
            d.settings.log.file_name = (!matches!(name, "true" | "on")).then(|| name.to_owned());
            Ok(())
        }
    }),
    ("log.file.level", |d, _, v| level(&mut d.settings.log.file, v)),
    ("log.file.formatter", |d, _, v| formatter(&mut d.settings.log.file, v)),
    ("log.file.rotation.size", |d, _, v| set(&mut d.settings.log.rotation.size, value::bytes(v))),
    ("log.file.rotation.count", |d, _, v| set(&mut d.settings.log.rotation.count, value::integer(v, 0..=100_000))),
    ("log.file.rotation.date", |d, _, v| {
        d.settings.log.rotation.schedule = match v.trim_matches('"') {
            "" => None,
            text => Some(
                crate::log_rotation::Schedule::parse(text)
                    .ok_or(ValueError::Expected { form: "a schedule such as `$D0`" })?,
            ),
        };
        Ok(())
    }),
    ("log.dir", |d, _, v| {
        d.settings.log.dir = Some(v.into());
        d.settings.log.file.enabled = true;
        Ok(())
    }),
    ("log.connection|channel|queue|federation|upgrade|ra|mirroring|user|default.level", |d, key, v| {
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

fn level(output: &mut LogOutput, text: &str) -> Result<(), ValueError> {
    set(&mut output.level, log_level(text))
}

fn formatter(output: &mut LogOutput, text: &str) -> Result<(), ValueError> {
    let choices = [("plaintext", LogFormat::Plain), ("json", LogFormat::Json)];
    set(&mut output.format, value::word(text, &choices))
}
