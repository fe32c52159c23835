//! Keys for logs and the history.

use serde_json::{Value, json};
use warren_management::history;

use super::{Draft, Key, key, set};
use crate::config::settings::{LogFormat, LogLevel, LogOutput};
use crate::config::value::{self, ValueError};
use crate::logging::rotation::Schedule;

pub(super) const KEYS: &[Key] = &[
    key("log.console", "true", "logs to standard output")
        .boolean(|s| &mut s.log.console.enabled)
        .shown(|s| summary(&s.log.console)),
    key("log.file", "false", "a name or path, or `true` for `NODE.log`")
        .parsed(|d, _, v| file(&mut d.settings.log.file.enabled, &mut d.settings.log.file_name, v))
        .shown(|s| summary(&s.log.file)),
    key("log.file.rotation.size", "0", "rotates the log file at this size; 0 for never")
        .parsed(|d, _, v| set(&mut d.settings.log.rotation.size, value::bytes(v))),
    key(
        "log.file.rotation.date",
        "",
        "rotates it on a schedule in UTC: `$H30` hourly, `$D0` daily, `$W0D23` weekly, `$M1D0` monthly",
    )
    .parsed(|d, _, v| set(&mut d.settings.log.rotation.schedule, schedule(v))),
    key("log.file.rotation.count", "5", "archives to keep, uncompressed; `FILE.0` is the newest")
        .parsed(|d, _, v| set(&mut d.settings.log.rotation.count, value::integer(v, 0..=100_000))),
    key("log.dir", "", "the file's directory; also enables the file").parsed(|d, _, v| {
        d.settings.log.dir = Some(v.into());
        d.settings.log.file.enabled = true;
        Ok(())
    }),
    key("log.console|file.level", "", "`debug`, `info`, `warning`, `error` or `none`").parsed(level).unset("`info`"),
    key("log.syslog|exchange.level", "info", "the same for those outputs").parsed(level),
    key("log.console|file.formatter", "", "or `json`").parsed(formatter).unset("`plaintext`"),
    key("log.syslog|exchange.formatter", "plaintext", "or `json`").parsed(formatter),
    key(
        "log.connection|channel|queue|federation|upgrade|ra|mirroring|user|default.level",
        "",
        "the level of a category; `ra` is Raft, `federation` includes shovels, and nothing logs in `upgrade` or \
         `mirroring`",
    )
    .parsed(|d, key, v| {
        let category = key.first().copied().unwrap_or_default();
        let level = log_level(v)?;
        let categories = &mut d.settings.log.categories;
        categories.retain(|(name, _)| name != category);
        categories.push((category.to_owned(), level));
        Ok(())
    }),
    key("log.exchange", "false", "publishes the log to [`amq.rabbitmq.log`](../guides/logging.md#the-log-exchange)")
        .boolean(|s| &mut s.log.exchange.enabled),
    key("log.syslog", "false", "sends the log to a [syslog server](../guides/logging.md#syslog)")
        .boolean(|s| &mut s.log.syslog.output.enabled),
    key(
        "history.max_size",
        "20MiB",
        "disk space for this node's [history](../guides/history.md), without its drops; at least 256KiB",
    )
    .parsed(|d, _, v| match value::bytes(v)? {
        ..history::MIN_SIZE => Err(ValueError::Must { rule: "be at least 256KiB" }),
        bytes => set(&mut d.settings.log.history_size, Ok(bytes)),
    }),
    key(
        "log.audit.file",
        "false",
        "a [copy of the history](../guides/history.md#the-audit-file): a name or path, or `true` for \
         `NODE.audit.jsonl`",
    )
    .parsed(|d, _, v| file(&mut d.settings.log.audit.enabled, &mut d.settings.log.audit.file_name, v)),
    key("log.audit.rotation.size", "0", "as `log.file.rotation.size`, for that copy")
        .parsed(|d, _, v| set(&mut d.settings.log.audit.rotation.size, value::bytes(v))),
    key("log.audit.rotation.date", "", "as `log.file.rotation.date`, for that copy")
        .parsed(|d, _, v| set(&mut d.settings.log.audit.rotation.schedule, schedule(v))),
    key("log.audit.rotation.count", "5", "as `log.file.rotation.count`, for that copy")
        .parsed(|d, _, v| set(&mut d.settings.log.audit.rotation.count, value::integer(v, 0..=100_000))),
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

fn level(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    set(&mut draft.settings.log.output(key[0]).level, log_level(text))
}

fn formatter(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let choices = [("plaintext", LogFormat::Plain), ("json", LogFormat::Json)];
    set(&mut draft.settings.log.output(key[0]).format, value::word(text, &choices))
}

fn summary(output: &LogOutput) -> Value {
    json!({
        "enabled": output.enabled,
        "level": format!("{:?}", output.level).to_lowercase(),
        "formatter": if output.format == LogFormat::Json { "json" } else { "plaintext" },
    })
}
