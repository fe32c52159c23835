//! The `key = value` syntax of rabbitmq.conf: comments, single quotes, escaped dots, `$(NAME)` from the environment.

use super::problem::Origin;

/// Longest line that is read; longer ones are an error rather than a surprise in memory.
const MAX_LINE: usize = 64 * 1024;
/// Encloses a value that may span lines and hold quotes.
const TRIPLE_QUOTE: &str = "'''";

/// One assignment, with where it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The key, split at its unescaped dots.
    pub key: Vec<String>,
    /// The value, without quotes, comments and surrounding blanks.
    pub value: String,
    /// File and line.
    pub origin: Origin,
}

/// Whether the value of a key must not be shown.
pub fn is_secret(key: &str, value: &str) -> bool {
    let is_password = ["pass", "password", "passphrase", "secret", "secret_access_key", "acl_token"]
        .iter()
        .any(|word| key.ends_with(word));
    let is_key = key.contains(".signing_keys") && !value.starts_with('/');
    let has_credentials = value.contains("://") && value.contains(['@', '?']);
    is_password || is_key || has_credentials
}

impl Assignment {
    /// The key as it was written.
    pub fn name(&self) -> String {
        self.key.iter().map(|part| part.replace('.', "\\.")).collect::<Vec<_>>().join(".")
    }

    /// A line that says the same, but for passwords and keys.
    pub fn redacted(&self) -> String {
        let value = self.value.replace("$(", "\\$(");
        let value = match value.as_str() {
            _ if is_secret(&self.name(), &self.value) => "[redacted]".to_owned(),
            text if text.contains('\n') => format!("{TRIPLE_QUOTE}\n{text}\n{TRIPLE_QUOTE}"),
            text if text.is_empty() || text.trim() != text => format!("'{text}'"),
            text => text.replace('#', "\\#"),
        };
        format!("{} = {value}", self.name())
    }
}

/// What a line says.
#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    /// Nothing, or a comment.
    Blank,
    /// The parts of a key, and its value.
    Setting(Vec<String>, String),
    /// A path or pattern of files to read in its place.
    Include(String),
}

/// Why a line cannot be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SyntaxError {
    #[error("line is longer than {MAX_LINE} bytes")]
    LineTooLong,
    #[error("expected `key = value`, found `{line}`")]
    NoAssignment { line: String },
    #[error("is not UTF-8 text")]
    NotUtf8,
    #[error("key `{key}` ends in a backslash")]
    TrailingBackslash { key: String },
    #[error("key `{key}` contains an invalid character")]
    InvalidCharacter { key: String },
    #[error("key `{key}` has an empty part")]
    EmptyPart { key: String },
    #[error("value is longer than {MAX_LINE} bytes")]
    ValueTooLong,
    #[error("text follows the closing quote")]
    TextAfterQuote,
    #[error("the closing {TRIPLE_QUOTE} is missing")]
    UnclosedQuote,
    #[error("value is missing")]
    MissingValue,
    #[error("environment variable `{name}` is not set")]
    UnsetVariable { name: String },
    #[error("cannot read `{file}`: {source}")]
    UnreadableFile { file: String, source: std::io::Error },
}

/// Gives the value of `$(NAME)`.
type Substitute<'a> = &'a dyn Fn(&str) -> Result<String, SyntaxError>;

/// The lines of a file, with their numbers. A value in triple quotes continues its line until they close.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, String)> {
    let mut physical = (1..).zip(text.lines());
    std::iter::from_fn(move || {
        let (number, first) = physical.next()?;
        let value = first.split_once('=').filter(|(key, _)| !key.contains('#')).map_or("", |(_, value)| value);
        let mut is_open = value.trim().strip_prefix(TRIPLE_QUOTE).is_some_and(|rest| !rest.contains(TRIPLE_QUOTE));
        let mut line = first.to_owned();
        while is_open && let Some((_, next)) = physical.next() {
            line.extend(["\n", next]);
            is_open = !next.contains(TRIPLE_QUOTE);
        }
        Some((number, line))
    })
}

/// Parses one of the [`lines`].
pub fn parse_line(line: &str, substitute: Substitute<'_>) -> Result<Line, SyntaxError> {
    if line.len() > MAX_LINE {
        return Err(SyntaxError::LineTooLong);
    }
    // Files that were joined have a byte order mark on later lines too.
    let line = line.trim_start_matches('\u{feff}').trim();
    if line.is_empty() || line.starts_with('#') {
        return Ok(Line::Blank);
    }
    if let Some(("include", pattern)) = line.split_once([' ', '\t']) {
        return parse_value(pattern.trim(), substitute).map(Line::Include);
    }
    let Some((key, value)) = line.split_once('=') else {
        return Err(SyntaxError::NoAssignment { line: line.to_owned() });
    };
    let value = parse_value(value.trim(), substitute)?;
    if [key, &value].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
        return Err(SyntaxError::NotUtf8);
    }
    Ok(Line::Setting(parse_key(key.trim())?, value))
}

/// Splits a key at its dots; `\.` is a dot inside a part.
fn parse_key(key: &str) -> Result<Vec<String>, SyntaxError> {
    let mut parts = vec![String::new()];
    let mut chars = key.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some(escaped) => last(&mut parts).push(escaped),
                None => return Err(SyntaxError::TrailingBackslash { key: key.to_owned() }),
            },
            '.' => parts.push(String::new()),
            c if c.is_whitespace() || c == '#' || c == '\'' => {
                return Err(SyntaxError::InvalidCharacter { key: key.to_owned() });
            }
            c => last(&mut parts).push(c),
        }
    }
    if parts.iter().any(String::is_empty) {
        return Err(SyntaxError::EmptyPart { key: key.to_owned() });
    }
    Ok(parts)
}

fn last(parts: &mut Vec<String>) -> &mut String {
    if parts.is_empty() {
        parts.push(String::new());
    }
    let end = parts.len() - 1;
    &mut parts[end]
}

/// Unquotes a value, drops its comment, and fills in `$(NAME)`. What is filled in is taken as it is: a `#` or quote in
/// a password means itself.
fn parse_value(text: &str, substitute: Substitute<'_>) -> Result<String, SyntaxError> {
    let text = unquote(text)?;
    let mut value = String::new();
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once("$(")
        && let Some((name, after)) = after.split_once(')')
    {
        match before.strip_suffix('\\') {
            Some(before) => value.extend([before, "$(", name, ")"]),
            None => value.extend([before, &substitute(name.trim())?]),
        }
        if value.len() > MAX_LINE {
            return Err(SyntaxError::ValueTooLong);
        }
        rest = after;
    }
    Ok(value + rest)
}

/// Quotes count only around a whole value.
fn unquote(text: &str) -> Result<String, SyntaxError> {
    let quoted = match text.strip_prefix(TRIPLE_QUOTE) {
        Some(text) => Some(text.split_once(TRIPLE_QUOTE).ok_or(SyntaxError::UnclosedQuote)?),
        None => text.strip_prefix('\'').and_then(|text| text.split_once('\'')),
    };
    if let Some((quoted, rest)) = quoted {
        return match rest.trim_start().chars().next() {
            None | Some('#') => Ok(quoted.trim_matches('\n').to_owned()),
            Some(_) => Err(SyntaxError::TextAfterQuote),
        };
    }
    let comment = text.match_indices('#').map(|(at, _)| at).find(|at| !text[..*at].ends_with('\\'));
    match text[..comment.unwrap_or(text.len())].trim_end() {
        "" => Err(SyntaxError::MissingValue),
        value => Ok(value.replace("\\#", "#")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(line: &str) -> Result<(Vec<String>, String), SyntaxError> {
        let variable = |name: &str| {
            if name == "SEED" {
                Ok("w#1 ".to_owned())
            } else {
                Err(SyntaxError::UnsetVariable { name: name.to_owned() })
            }
        };
        match parse_line(line, &variable)? {
            Line::Setting(key, value) => Ok((key, value)),
            Line::Blank | Line::Include(_) => Ok(Default::default()),
        }
    }

    fn value(line: &str) -> String {
        one(line).unwrap().1
    }

    #[test]
    fn comments_and_blank_lines_are_nothing() {
        assert_eq!(one("   ").unwrap().0.len(), 0);
        assert_eq!(one("  # heartbeat = 1").unwrap().0.len(), 0);
        assert_eq!(one("# $(UNSET)").unwrap().0.len(), 0);
    }

    #[test]
    fn keys_split_at_dots_but_not_at_escaped_ones() {
        assert_eq!(one("a.b\\.c.d = 1").unwrap().0, ["a", "b.c", "d"]);
        assert!(one("a..b = 1").is_err());
        assert!(one("a b = 1").is_err());
    }

    #[test]
    fn a_comment_ends_a_value_unless_quoted() {
        assert_eq!(value("k = v # note"), "v");
        assert_eq!(value("k = 'v # kept' # note"), "v # kept");
        assert_eq!(value("k = ' padded '"), " padded ");
        assert_eq!(value("k = a\\#b"), "a#b");
        assert_eq!(value("k = a=b"), "a=b");
    }

    #[test]
    fn a_value_in_triple_quotes_spans_lines() {
        let text = "# a = '''\nb = '''\r\n'x' # y\r\nz\r\n''' # note\nc = '''w'''\nd = 1";
        let values: Vec<_> = lines(text).map(|(number, line)| format!("{number}:{}", value(&line))).collect();
        assert_eq!(values, ["1:", "2:'x' # y\nz", "6:w", "7:1"]);
        assert!(matches!(one("a = '''\nb = 1"), Err(SyntaxError::UnclosedQuote)));
    }

    #[test]
    fn the_environment_is_filled_in_literally() {
        assert_eq!(value("k = x$(SEED)"), "xw#1 ");
        assert!(one("k = $(UNSET)").unwrap_err().to_string().contains("UNSET"));
        assert_eq!(value(r"k = \$(SEED)"), "$(SEED)");
    }

    #[test]
    fn a_line_without_a_value_is_an_error() {
        assert!(one("heartbeat").is_err());
        assert!(one("heartbeat =").is_err());
        assert_eq!(value("k = ''"), "");
        assert!(one("k = 'a'b").is_err());
    }

    #[test]
    fn an_unquoted_value_is_taken_as_typed() {
        for text in ["rock'n'roll", "it's", "'open", r"^a\\b\.c\$", "a$(b", "\"quoted\""] {
            assert_eq!(value(&format!("k = {text} # note")), text);
        }
    }
}
