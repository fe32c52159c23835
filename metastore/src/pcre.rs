//! Rewrites PCRE patterns, which RabbitMQ takes, into the syntax of the `regex` and `fancy-regex` crates.
//!
//! Only what those crates reject or read differently is rewritten, and an invalid pattern stays invalid. Matching is by
//! character, where RabbitMQ's is by byte.

/// An element of a pattern or of a character class.
enum Atom {
    Literal(char),
    /// Already in the target syntax.
    Verbatim(String),
}

impl Atom {
    fn write(&self, out: &mut String) {
        match self {
            Atom::Literal(c) if c.is_ascii_alphanumeric() => out.push(*c),
            Atom::Literal(c) => out.push_str(&format!("\\x{{{:x}}}", u32::from(*c))),
            Atom::Verbatim(text) => out.push_str(text),
        }
    }
}

/// Compiles a pattern that a broker has stored, such as a policy's.
pub fn compile(pattern: &str) -> Result<fancy_regex::Regex, fancy_regex::Error> {
    fancy_regex::Regex::new(&translate(pattern))
}

/// Compiles a filter on names with `build`, which chooses the engine and its limits.
///
/// A filter that the engine takes as written keeps that meaning, in which `\w` also matches `é`, since scripts rely
/// on it. Any other filter is read as PCRE. An error refers to the text as written.
pub fn compile_filter<R, E>(filter: &str, build: impl Fn(&str) -> Result<R, E>) -> Result<R, E> {
    build(filter).or_else(|error| build(&translate(filter)).map_err(|_| error))
}

/// The equivalent of a PCRE pattern.
pub fn translate(pattern: &str) -> String {
    let mut input = Cursor(pattern);
    let mut out = String::new();
    while let Some(c) = input.take() {
        match c {
            '\\' => escape(&mut input).write(&mut out),
            '[' => class(&mut input, &mut out),
            '{' if !is_repetition(input.0) => out.push_str("\\{"),
            '(' if input.0.starts_with("?#") && input.until(")").is_some() => {}
            c => out.push(c),
        }
    }
    out
}

/// Whether what follows a `{` is `n}`, `n,}` or `n,m}`. Any other brace is a literal.
fn is_repetition(rest: &str) -> bool {
    let Some((bounds, _)) = rest.split_once('}') else { return false };
    let (least, most) = bounds.split_once(',').unwrap_or((bounds, ""));
    !least.is_empty() && least.chars().chain(most.chars()).all(|c| c.is_ascii_digit())
}

/// Reads what follows a backslash.
fn escape(input: &mut Cursor<'_>) -> Atom {
    let verbatim = |text: &str| Atom::Verbatim(text.to_owned());
    let octal = input.0.bytes().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
    if octal == 3 || input.0.starts_with('0') {
        return Atom::Literal(input.character_code(8, 3));
    }
    let Some(c) = input.take() else { return verbatim("\\") };
    match c {
        // These classes are ASCII only in PCRE.
        'd' => verbatim("[0-9]"),
        'D' => verbatim("[^0-9]"),
        'w' => verbatim("[0-9A-Za-z_]"),
        'W' => verbatim("[^0-9A-Za-z_]"),
        's' => verbatim(r"[\t-\r\x20]"),
        'S' => verbatim(r"[^\t-\r\x20]"),
        'h' => verbatim(r"[\t\x20]"),
        'H' => verbatim(r"[^\t\x20]"),
        'v' => verbatim(r"[\n-\r]"),
        'V' => verbatim(r"[^\n-\r]"),
        'N' => verbatim(r"[^\n]"),
        'Z' => verbatim(r"(?=\n?\z)"),
        'E' => verbatim(""),
        'Q' => {
            let mut out = String::new();
            let quoted = input.until("\\E").unwrap_or_else(|| std::mem::take(&mut input.0));
            quoted.chars().for_each(|c| Atom::Literal(c).write(&mut out));
            Atom::Verbatim(out)
        }
        'p' | 'P' | 'x' | 'u' | 'g' | 'k' if input.skip("{") => {
            Atom::Verbatim(format!("\\{c}{{{}}}", input.until("}").unwrap_or_default()))
        }
        'x' => Atom::Literal(input.character_code(16, 2)),
        'a' => Atom::Literal('\x07'),
        'e' => Atom::Literal('\x1b'),
        'f' => Atom::Literal('\x0c'),
        'n' => Atom::Literal('\n'),
        'r' => Atom::Literal('\r'),
        't' => Atom::Literal('\t'),
        c if c.is_ascii_alphanumeric() && !"ijmqyFIJMOTY".contains(c) => Atom::Verbatim(format!("\\{c}")),
        c => Atom::Literal(c),
    }
}

/// Rewrites what follows a `[`. PCRE has neither nested classes nor set operators, and a `-` that cannot make a range
/// is a literal.
fn class(input: &mut Cursor<'_>, out: &mut String) {
    out.push_str(if input.skip("^") { "[^" } else { "[" });
    while let Some(member) = class_member(input) {
        member.write(out);
        let is_character = match &member {
            Atom::Literal(_) => true,
            Atom::Verbatim(text) => text.starts_with("\\x") || text.starts_with("\\u"),
        };
        if is_character && !input.0.starts_with("-]") && input.skip("-") {
            match class_member(input) {
                Some(Atom::Verbatim(set)) if set.starts_with('[') => out.extend([r"\-", &set]),
                Some(end) => {
                    out.push('-');
                    end.write(out);
                }
                None => {}
            }
        }
        if input.skip("]") {
            return out.push(']');
        }
    }
}

fn class_member(input: &mut Cursor<'_>) -> Option<Atom> {
    let is_named = |rest: &str| rest.trim_start_matches(|c: char| c.is_ascii_lowercase() || c == '^').starts_with(":]");
    Some(match input.take()? {
        '\\' if input.skip("b") => Atom::Literal('\x08'),
        '\\' => escape(input),
        '[' if input.0.strip_prefix(':').is_some_and(is_named) => Atom::Verbatim(format!("[{}]", input.until("]")?)),
        c => Atom::Literal(c),
    })
}

/// The unread part of a pattern.
struct Cursor<'a>(&'a str);

impl<'a> Cursor<'a> {
    fn take(&mut self) -> Option<char> {
        let c = self.0.chars().next()?;
        self.0 = &self.0[c.len_utf8()..];
        Some(c)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.0.strip_prefix(prefix).inspect(|rest| self.0 = rest).is_some()
    }

    /// Consumes the text before `end`, and `end`.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (before, rest) = self.0.split_once(end)?;
        self.0 = rest;
        Some(before)
    }

    fn character_code(&mut self, radix: u32, max_digits: usize) -> char {
        let (digits, rest) = self.0.split_at(self.0.chars().take(max_digits).take_while(|c| c.is_digit(radix)).count());
        self.0 = rest;
        u32::from_str_radix(digits, radix).ok().and_then(char::from_u32).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use crate::projections::ResourcePattern;

    #[test]
    fn patterns_match_as_in_pcre_with_either_engine() {
        for (pattern, matched, unmatched) in [
            (r"^shop[\w-.]+$", "shop-a.b", "shop/a"),
            (r"^[a-c-e]$", "-", "d"),
            (r"^[+--]$", ",", "."),
            (r"^[]a]$", "]", "b"),
            (r"^[^\W_]$", "a", "_"),
            (r"^[[a]$", "[", "]"),
            (r"^[a&&b]$", "&", "c"),
            (r"^[[:digit:]-]+$", "1-", "d"),
            (r"^[\x41-\x43]\101$", "BA", "-A"),
            (r"^{x}a{$", "{x}a{", "xa"),
            (r"^a{,2}b{2}$", "a{,2}bb", "aabb"),
            (r"^\Qa.b\E\Z", "a.b", "axb"),
            (r"^\<a\>\_\i$", "<a>_i", "a_i"),
            (r"^\w$", "e", "é"),
            (r"^a\h(?#[)b", "a b", "aab"),
            (r"^(a|b)\1", "aa", "ab"),
            (r"(?i)^AMQ\.", "amq.x", "amqx"),
        ] {
            for pattern in [pattern.to_owned(), format!("(?!z){pattern}")] {
                let compiled = ResourcePattern::new(&pattern);
                assert!(compiled.matches(matched) && !compiled.matches(unmatched), "{pattern}");
            }
        }
    }

    #[test]
    fn invalid_patterns_stay_invalid() {
        for pattern in ["*", "[", "[]", "[a-", "[z-a]", "(", "a\\", "(?#", r"\p{"] {
            assert!(ResourcePattern::fault(pattern).is_some(), "{pattern}");
        }
    }

    #[test]
    fn a_filter_is_translated_only_if_its_engine_refuses_it() {
        let matches = |filter, name| super::compile_filter(filter, regex::Regex::new).unwrap().is_match(name);
        assert!(matches(r"^jobs[\w-.]+$", "jobs-eu.1") && !matches(r"^jobs[\w-.]+$", "jobs/1"));
        assert!(matches(r"^\w$", "é"));
        assert!(super::compile_filter("[", regex::Regex::new).is_err());
    }
}
