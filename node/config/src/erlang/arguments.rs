//! The arguments of the Erlang runtime, as in `RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS`.

use warren_terms::{Term, Value};

use super::{Origin, Problem, Setting};

/// The name of a [`Flag`] that stands for words in quotes before the first flag. They may hold secrets.
pub const QUOTED: &str = "text in quotes";

/// A flag of the runtime itself, such as `+S 4` or `-setcookie secret`.
#[derive(Debug, PartialEq, Eq)]
pub struct Flag {
    /// With its sign.
    pub name: String,
    /// The words up to the next flag.
    pub values: Vec<String>,
}

/// Splits the value of the variable `origin` into the settings of `-app key value ...` and the other flags.
/// `is_application` tells `-rabbit` from a flag such as `-setcookie`.
pub fn parse(
    text: &str,
    origin: &Origin,
    is_application: fn(&str) -> bool,
) -> Result<(Vec<Setting>, Vec<Flag>), Problem> {
    let wrong = |text: String| Problem::new(origin.clone(), text);
    let mut all: Vec<Flag> = Vec::new();
    for word in words(text).ok_or_else(|| wrong("a quote or bracket is not closed".to_owned()))? {
        let is_flag = word.strip_prefix(['-', '+']).is_some_and(|name| name.starts_with(char::is_alphabetic));
        match all.last_mut() {
            _ if is_flag => all.push(Flag { name: word.to_owned(), values: Vec::new() }),
            Some(flag) => flag.values.push(word.to_owned()),
            // A first word with spaces suggests that the whole value was quoted by mistake. Record that, because it
            // hides every setting inside.
            None if word.contains(char::is_whitespace) => {
                all.push(Flag { name: QUOTED.to_owned(), values: Vec::new() });
            }
            None => all.push(Flag { name: word.to_owned(), values: Vec::new() }),
        }
    }
    let mut settings = Vec::new();
    let mut flags = Vec::new();
    for flag in all {
        let Some(app) = flag.name.strip_prefix('-').filter(|app| is_application(app)) else {
            flags.push(flag);
            continue;
        };
        for pair in flag.values.chunks(2) {
            let [key, value] = pair else { return Err(wrong(format!("expected `-{app} key value`"))) };
            // Keep an unparsable value as opaque. The code that knows the key decides whether that is an error.
            let term = warren_terms::parse(value).ok().flatten().unwrap_or(Term { line: 1, value: Value::Opaque });
            let key = key.trim_matches('\'').to_owned();
            settings.push(Setting { app: app.to_owned(), key, term, source: origin.clone() });
        }
    }
    Ok((settings, flags))
}

/// Splits at blanks outside quotes and brackets. RabbitMQ's script passes quotes on, so they belong to the term.
fn words(text: &str) -> Option<Vec<&str>> {
    let mut depth = 0_usize;
    let mut quote = None;
    let mut escaped = false;
    let is_separator = |c: char| {
        match (quote, c) {
            _ if escaped => escaped = false,
            (_, '\\') => escaped = true,
            (Some(open), _) if c == open => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(c),
            (None, '[' | '{') => depth += 1,
            (None, ']' | '}') => depth = depth.saturating_sub(1),
            (None, _) => return depth == 0 && c.is_whitespace(),
        }
        false
    };
    let words = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    (depth == 0 && quote.is_none()).then_some(words)
}
