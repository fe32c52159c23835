//! The options below `log.OUTPUT.formatter`.

use super::keys::{Draft, Key, key};
use super::value::{self, ValueError};

/// How a line shows its time, always in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimeFormat {
    #[default]
    Rfc3339Space,
    Rfc3339T,
    EpochMicroseconds,
    EpochSeconds,
    /// With milliseconds, and without an offset.
    Lager,
}

/// How long the name of a level is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LevelWidth {
    #[default]
    Full,
    Three,
    Four,
}

/// A piece of a plain line's template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    Text(String),
    Variable(String),
}

/// The details of one output's lines.
#[derive(Clone, Debug, Default)]
pub struct LogStyle {
    pub time: TimeFormat,
    pub level_width: LevelWidth,
    pub upper_case: bool,
    /// Whether the lines of a message are joined.
    pub single_line: bool,
    /// `None` for the output's usual form.
    pub template: Option<Vec<Piece>>,
    /// The first fields of a JSON line, each with its new name. The name `-` drops it, and `*` stands for the rest.
    pub field_map: Vec<(String, String)>,
    /// The field `verbosity` by level, where `*` stands for the other levels.
    pub verbosity: Vec<(String, i64)>,
}

pub(super) const KEYS: &[Key] = &[key(
    "log.console|file|syslog|exchange.formatter.time_format|level_format|single_line",
    "",
    "see [Formats](../guides/logging.md#formats)",
)
.parsed(apply)
.also(&[
    "log.console|file|syslog|exchange.formatter.plaintext.format",
    "log.console|file|syslog|exchange.formatter.json.field_map|verbosity_map",
])];

fn apply(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    let style = &mut draft.settings.log.output(key[0]).style;

    // An invalid value is only a warning, because release 0.3 booted with any value here.
    draft.no_effect = set_option(style, key.get(1).copied(), text).err();
    Ok(())
}

/// Fails with what was expected. The key of the template is the one without an `option`.
fn set_option(style: &mut LogStyle, option: Option<&str>, text: &str) -> Result<(), &'static str> {
    match option {
        Some("time_format") => {
            let expected = "expected rfc3339_space, rfc3339_T, epoch_usecs, epoch_secs or lager_default";
            style.time = time_format(text).ok_or(expected)?;
        }
        Some("level_format") => {
            (style.level_width, style.upper_case) =
                level_format(text).ok_or("expected lc, uc, lc3, uc3, lc4 or uc4")?;
        }
        Some("single_line") => style.single_line = value::boolean(text).map_err(|_| "expected on or off")?,
        Some("field_map") => style.field_map = field_map(text).ok_or("expected fields such as `time:ts msg *:-`")?,
        Some(_) => style.verbosity = verbosity_map(text).ok_or("expected levels such as `debug:2 info:1 *:0`")?,
        None => style.template = Some(template(text)),
    }
    Ok(())
}

fn time_format(text: &str) -> Option<TimeFormat> {
    let choices = [
        ("rfc3339_space", TimeFormat::Rfc3339Space),
        ("rfc3339_T", TimeFormat::Rfc3339T),
        ("epoch_usecs", TimeFormat::EpochMicroseconds),
        ("epoch_secs", TimeFormat::EpochSeconds),
        ("lager_default", TimeFormat::Lager),
    ];
    value::word(text, &choices).ok()
}

/// The width, and whether it is in upper case.
fn level_format(text: &str) -> Option<(LevelWidth, bool)> {
    let choices = [
        ("lc", (LevelWidth::Full, false)),
        ("uc", (LevelWidth::Full, true)),
        ("lc3", (LevelWidth::Three, false)),
        ("uc3", (LevelWidth::Three, true)),
        ("lc4", (LevelWidth::Four, false)),
        ("uc4", (LevelWidth::Four, true)),
    ];
    value::word(text, &choices).ok()
}

/// Splits a text such as `$time [$level] $msg`.
fn template(text: &str) -> Vec<Piece> {
    let mut parts = text.split('$');
    let mut pieces = vec![Piece::Text(parts.next().unwrap_or_default().to_owned())];
    for part in parts {
        let end = part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len());
        let (name, rest) = part.split_at(end);
        pieces.push(if name.is_empty() { Piece::Text("$".to_owned()) } else { Piece::Variable(name.to_owned()) });
        pieces.push(Piece::Text(rest.to_owned()));
    }
    pieces
}

fn field_map(text: &str) -> Option<Vec<(String, String)>> {
    let entry = |word: &str| {
        let (old, new) = word.split_once(':').unwrap_or((word, word));
        let is_valid = !old.is_empty() && !new.is_empty() && (old != "*" || matches!(new, "*" | "-"));
        is_valid.then(|| (old.to_owned(), new.to_owned()))
    };
    text.split_whitespace().map(entry).collect()
}

fn verbosity_map(text: &str) -> Option<Vec<(String, i64)>> {
    let entry = |word: &str| {
        let (level, number) = word.split_once(':')?;
        let is_level = level == "*" || super::keys::log_level(level).is_ok();
        is_level.then_some((level.to_owned(), number.parse::<i64>().ok()?))
    };
    text.split_whitespace().map(entry).collect()
}
