//! Arguments by rabbitmqctl's rules: options before or after the command, `--flag value` or `--flag=value`,
//! `--no-flag`, columns separated by words or commas.
//!
//! [`parse`] turns the words after a [`Tool`]'s name into [`Arguments`]. What a command takes and does is in the
//! binary's table of commands, so this crate does not link the broker.

// Rebuilds this for another clone: see `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

mod error;
mod formatter;
mod tool;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

pub use error::UsageError;
pub use formatter::Formatter;
pub use tool::Tool;

/// Options of all commands.
#[derive(Clone, Debug)]
pub struct Globals {
    /// `--node`.
    pub node: Option<String>,
    /// `--vhost`.
    pub vhost: String,
    /// Every `--vhost` that was given, for a command that takes several.
    pub vhosts: Vec<String>,
    /// `--timeout`; `None`: the command's own.
    pub timeout: Option<Duration>,
    /// `--quiet`: no banner.
    pub quiet: bool,
    /// `--silent`: no banner, no header, no informational text.
    pub silent: bool,
    /// Whether tables have a header.
    pub headers: bool,
    /// `--formatter`.
    pub formatter: Option<Formatter>,
    /// `--dry-run`, or `--preview`.
    pub dry_run: bool,
    /// `--validate`.
    pub validate: bool,
    /// `--longnames`.
    pub long_names: bool,
    /// `--erlang-cookie`.
    pub secret: Option<String>,
    /// `--cookie-file`.
    pub secret_file: Option<PathBuf>,
    /// `--data-dir`.
    pub data_dir: Option<PathBuf>,
    /// `--address`: the node's peer address, instead of what its name leads to.
    pub address: Option<String>,
    /// `--help`.
    pub help: bool,
}

impl Default for Globals {
    fn default() -> Self {
        Globals {
            node: None,
            vhost: "/".to_owned(),
            vhosts: Vec::new(),
            timeout: None,
            quiet: false,
            silent: false,
            headers: true,
            formatter: None,
            dry_run: false,
            validate: false,
            long_names: false,
            secret: None,
            secret_file: None,
            data_dir: None,
            address: None,
            help: false,
        }
    }
}

/// A command line, read.
#[derive(Clone, Debug, Default)]
pub struct Arguments {
    /// Options of all commands.
    pub globals: Globals,
    /// The command.
    pub command: Option<String>,
    /// What follows it.
    pub words: Vec<String>,
    /// Options of single commands, by their long name.
    pub options: BTreeMap<&'static str, String>,
}

/// Options of single commands: long name, short name, whether a value follows.
const OPTIONS: &[(&str, Option<char>, bool)] = &[
    ("online", None, false),
    ("offline", None, false),
    ("enabled", Some('E'), false),
    ("implicitly-enabled", None, false),
    ("minimal", Some('m'), false),
    ("verbose", Some('v'), false),
    ("local", None, false),
    ("critical", None, false),
    ("if-empty", Some('e'), false),
    ("if-unused", Some('u'), false),
    ("force", None, false),
    ("restarting", None, false),
    ("stopping", None, false),
    ("only-down", None, false),
    ("accept-pause", None, false),
    ("accept-lost-consumers", None, false),
    ("close-blocked", None, false),
    ("wait-for-consumers", None, true),
    ("description", None, true),
    ("tags", None, true),
    ("default-queue-type", None, true),
    ("idempotent", None, false),
    ("no-wait", None, false),
    ("unit", None, true),
    ("within", None, true),
    ("global", None, false),
    ("hashing-algorithm", None, true),
    ("priority", None, true),
    ("apply-to", None, true),
    ("membership", None, true),
    ("partitions", None, true),
    ("binding-keys", None, true),
    ("max-length-bytes", None, true),
    ("max-age", None, true),
    ("stream-max-segment-size-bytes", None, true),
    ("leader-locator", None, true),
    ("initial-cluster-size", None, true),
    ("preferred-leader-node", None, true),
    ("vhost-pattern", None, true),
    ("queue-pattern", None, true),
    ("replicas", None, false),
    ("allow-fewer-replicas", None, false),
    ("errors-only", None, false),
    ("across-all-vhosts", None, false),
    ("by-source", None, false),
    ("i-accept-data-loss", None, false),
    ("format", None, true),
    ("skip-if-unchanged", None, false),
    ("update-arguments", None, false),
    ("user", None, true),
    ("limit", None, true),
    ("per-connection-delay", None, true),
    ("older-than", None, true),
    ("unacked-for", None, true),
    ("growing-for", None, true),
    ("dropped-within", None, true),
    ("all", None, false),
    ("address-family", None, true),
    ("cipher", None, true),
    ("hash", None, true),
    ("iterations", None, true),
    ("opt-in", None, false),
    ("experimental", None, false),
    ("used", None, false),
    ("disc", None, false),
    ("ram", None, false),
    ("pre-hashed-password", None, false),
    ("pid", Some('P'), true),
    ("number", Some('N'), true),
    ("duration", Some('d'), true),
    ("pattern", None, true),
    ("object-type", None, true),
    ("stream", None, true),
    ("reference", None, true),
    ("json", None, true),
    ("pem", None, true),
    ("pem-file", None, true),
    ("from", None, true),
    ("to", None, true),
    ("count", None, true),
    ("rate", None, true),
    ("reason", None, true),
    ("origin", None, true),
    ("header", None, true),
    ("message-id", None, true),
    ("correlation-id", None, true),
    ("category", None, true),
    ("event", None, true),
    ("in-vhost", None, true),
    ("on-node", None, true),
    ("search", None, true),
    ("since", None, true),
    ("until", None, true),
    ("discard", None, false),
    ("allow-skips", None, false),
    ("planned", None, false),
    ("drill", None, false),
    ("accept-uncovered", None, false),
    ("own-url", None, true),
];

/// Whether a value follows a command's option.
pub fn takes_value(option: &str) -> bool {
    OPTIONS.iter().any(|(long, _, value)| *long == option && *value)
}

/// Reads the words after the tool's name.
pub fn parse(words: impl IntoIterator<Item = String>) -> Result<Arguments, UsageError> {
    let mut arguments = Arguments::default();
    let mut bad = Vec::new();
    let mut rest = words.into_iter();
    let mut only_words = false;
    while let Some(word) = rest.next() {
        if only_words || word == "-" || !word.starts_with('-') {
            match arguments.command {
                None => arguments.command = Some(word),
                Some(_) => arguments.words.push(word),
            }
            continue;
        }
        if word == "--" {
            only_words = true;
            continue;
        }
        if word == "--version" && arguments.command.is_none() {
            arguments.command = Some("version".to_owned());
            continue;
        }
        let (name, attached) = match word.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (word.clone(), None),
        };
        let mut value = || {
            attached.clone().or_else(|| rest.next()).ok_or_else(|| UsageError::MissingValue { option: name.clone() })
        };
        if !global(&mut arguments.globals, &name, attached.as_deref(), &mut value)? {
            match OPTIONS.iter().find(|(long, short, _)| is_option(&name, long, *short)) {
                Some((long, _, true)) => {
                    let mut value = value()?;
                    // Join the values of a repeated condition with a NUL, which no argument can contain. Keeping only
                    // the last would select other messages than were meant.
                    let is_condition = matches!(*long, "header" | "message-id" | "correlation-id");
                    if let Some(earlier) = arguments.options.get(long).filter(|_| is_condition) {
                        value = format!("{earlier}\0{value}");
                    }
                    arguments.options.insert(long, value);
                }
                Some((long, _, false)) => {
                    let on = attached.as_deref() != Some("false");
                    if on {
                        arguments.options.insert(long, "true".to_owned());
                    }
                }
                None => bad.push(name),
            }
        }
    }
    if bad.is_empty() { Ok(arguments) } else { Err(UsageError::UnknownOptions { options: bad }) }
}

fn is_option(word: &str, long: &str, short: Option<char>) -> bool {
    let stripped = word.strip_prefix("--").is_some_and(|name| name.replace('_', "-") == long);
    stripped || short.is_some_and(|short| word.strip_prefix('-') == Some(short.encode_utf8(&mut [0; 4])))
}

/// Whether `name` is an option of all commands, which is then applied.
fn global(
    globals: &mut Globals,
    name: &str,
    attached: Option<&str>,
    value: &mut dyn FnMut() -> Result<String, UsageError>,
) -> Result<bool, UsageError> {
    let on = attached != Some("false");
    match name.replace('_', "-").as_str() {
        "-n" | "--node" => globals.node = Some(value()?),
        "-p" | "--vhost" => {
            globals.vhost = value()?;
            globals.vhosts.push(globals.vhost.clone());
        }
        "-t" | "--timeout" => globals.timeout = timeout(&value()?)?,
        "-q" | "--quiet" => globals.quiet = on,
        "--no-quiet" => globals.quiet = false,
        "-s" | "--silent" => globals.silent = on,
        "--no-silent" => globals.silent = false,
        "--no-table-headers" => globals.headers = !on,
        "--table-headers" => {
            // Unlike the other switches, this one takes its value from the next word if none is attached.
            globals.headers = match attached {
                Some(text) => text != "false",
                None => value()? != "false",
            };
        }
        "--formatter" => globals.formatter = Some(Formatter::parse(&value()?)?),
        "--dry-run" | "--preview" => globals.dry_run = on,
        "--validate" => globals.validate = on,
        "-l" | "--longnames" => globals.long_names = on,
        "--erlang-cookie" => globals.secret = Some(value()?),
        "--cookie-file" => globals.secret_file = Some(value()?.into()),
        "--data-dir" => globals.data_dir = Some(value()?.into()),
        "--address" => globals.address = Some(value()?),
        "--help" | "-?" | "-h" => globals.help = true,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Whole seconds, or `infinity`.
fn timeout(text: &str) -> Result<Option<Duration>, UsageError> {
    // A century is as good as infinity, and can be added to a clock.
    const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);
    match text {
        "infinity" => Ok(Some(FOREVER)),
        _ => match text.parse::<u64>() {
            Ok(seconds) => Ok(Some(Duration::from_secs(seconds).min(FOREVER))),
            Err(_) => Err(UsageError::InvalidTimeout { text: text.to_owned() }),
        },
    }
}

/// Columns, as separate words or joined by commas; those that do not exist are an error that names them.
pub fn columns(words: &[String], known: &[&str], default: &[&str]) -> Result<Vec<String>, UsageError> {
    let asked: Vec<String> = words
        .iter()
        .flat_map(|word| word.split([',', ' ']))
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect();
    let unknown: Vec<String> = asked.iter().filter(|name| !known.contains(&name.as_str())).cloned().collect();
    if !unknown.is_empty() {
        return Err(UsageError::UnknownColumns { columns: unknown });
    }
    if asked.is_empty() {
        return Ok(default.iter().map(|name| (*name).to_owned()).collect());
    }
    let mut columns = Vec::with_capacity(asked.len());
    for name in asked {
        if !columns.contains(&name) {
            columns.push(name);
        }
    }
    Ok(columns)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Arguments, UsageError> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn options_stand_anywhere() {
        for line in ["-n a@b -q list_queues -p v name", "list_queues --vhost=v name --node a@b --quiet"] {
            let found = read(line).unwrap();
            assert_eq!(found.command.as_deref(), Some("list_queues"));
            assert_eq!(found.words, ["name"]);
            assert_eq!(found.globals.node.as_deref(), Some("a@b"));
            assert_eq!(found.globals.vhost, "v");
            assert!(found.globals.quiet);
        }
    }

    #[test]
    fn unknown_options_are_all_named() {
        let why = read("list_queues --nope -z").unwrap_err().to_string();
        assert!(why.contains("--nope") && why.contains("-z"), "{why}");
        assert!(read("status -t soon").is_err());
        assert!(read("status --node").is_err());
        assert!(read("status --formatter yaml").is_err());
    }

    #[test]
    fn headers_can_be_dropped_in_each_spelling() {
        for line in
            ["x --no-table-headers", "x --table-headers false", "x --table-headers=false", "x --no_table_headers"]
        {
            assert!(!read(line).unwrap().globals.headers, "{line}");
        }
    }

    #[test]
    fn words_after_two_dashes_are_no_options() {
        assert_eq!(read("add_user -- -u -p").unwrap().words, ["-u", "-p"]);
        assert_eq!(read("delete_queue q -e --if-unused").unwrap().options.len(), 2);
    }

    #[test]
    fn columns_keep_their_order_and_must_exist() {
        let words = ["messages,name".to_owned(), "type".to_owned(), "name".to_owned()];
        assert_eq!(columns(&words, &["name", "messages", "type"], &["name"]).unwrap(), ["messages", "name", "type"]);
        assert_eq!(columns(&[], &["name"], &["name"]).unwrap(), ["name"]);
        let why = columns(&["bogus".to_owned()], &["name"], &["name"]).unwrap_err().to_string();
        assert!(why.contains("bogus"));
    }
}
