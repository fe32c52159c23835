//! Erlang's syntax for literal terms, as `file:consult/1` reads it. Errors never quote the text: it may hold passwords.
//!
//! [`parse`] reads a [`Term`], and `Display` writes one.

mod print;

use std::net::{Ipv4Addr, Ipv6Addr};

// Reading this variable makes cargo rebuild this code for each clone that shares the target directory. See
// `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

/// Bounds the recursion of the parser and of everything that walks a term. A static shovel's arguments lie at depth 16.
const MAX_DEPTH: usize = 64;

/// A term, with the line on which it begins.
#[derive(Clone, Debug, PartialEq)]
pub struct Term {
    /// Counted from one.
    pub line: usize,
    /// What it is.
    pub value: Value,
}

/// The kinds of terms that settings tell apart.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `name` or `'any text'`.
    Atom(String),
    /// A string or a binary.
    Text(String),
    /// An integer.
    Integer(i128),
    /// A finite number with a fraction.
    Float(f64),
    /// A list, or a map as the list of its pairs.
    List(Vec<Term>),
    /// A tuple.
    Tuple(Vec<Term>),
    /// What no setting can take, such as `fun module:name/1`.
    Opaque,
}

/// Where the text stops being a term.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {expected}")]
pub struct SyntaxError {
    /// Counted from one.
    pub line: usize,
    /// What would have been valid there.
    pub expected: &'static str,
}

impl Term {
    /// The name of an atom.
    pub fn atom(&self) -> Option<&str> {
        if let Value::Atom(name) = &self.value { Some(name) } else { None }
    }

    /// An atom, a string or a binary.
    pub fn name(&self) -> Option<&str> {
        if let Value::Atom(name) | Value::Text(name) = &self.value { Some(name) } else { None }
    }

    /// The elements of a list.
    pub fn list(&self) -> Option<&[Term]> {
        if let Value::List(items) = &self.value { Some(items) } else { None }
    }

    /// The elements of a tuple.
    pub fn tuple(&self) -> Option<&[Term]> {
        if let Value::Tuple(items) = &self.value { Some(items) } else { None }
    }

    /// `{name, Value}`.
    pub fn pair(&self) -> Option<(&str, &Term)> {
        let [name, value] = self.tuple()? else { return None };
        Some((name.name()?, value))
    }

    /// The term as the value of a `key = value` line, if it is a single value.
    pub fn scalar(&self) -> Option<String> {
        match &self.value {
            Value::Atom(text) | Value::Text(text) => Some(text.clone()),
            Value::Integer(number) => Some(number.to_string()),
            Value::Float(number) => Some(number.to_string()),
            Value::Tuple(items) => match self.pair() {
                Some(("encrypted", secret)) => secret.name().map(|secret| format!("encrypted:{secret}")),
                _ => integers(items)
                    .map(|bytes: [u8; 4]| Ipv4Addr::from(bytes).to_string())
                    .or_else(|| integers(items).map(|groups: [u16; 8]| Ipv6Addr::from(groups).to_string())),
            },
            Value::List(_) | Value::Opaque => None,
        }
    }
}

fn integers<T: TryFrom<i128>, const N: usize>(items: &[Term]) -> Option<[T; N]> {
    let integer = |item: &Term| if let Value::Integer(number) = item.value { number.try_into().ok() } else { None };
    items.iter().map(integer).collect::<Option<Vec<T>>>()?.try_into().ok()
}

/// Parses one term, with or without its full stop. `None` if there are only blanks and comments.
pub fn parse(text: &str) -> Result<Option<Term>, SyntaxError> {
    parse_to_depth(text, MAX_DEPTH)
}

/// [`parse`] with another bound on nesting.
pub fn parse_to_depth(text: &str, max_depth: usize) -> Result<Option<Term>, SyntaxError> {
    let mut parser = Parser { rest: text, line: 1, max_depth };
    if parser.peek().is_none() {
        return Ok(None);
    }
    let term = parser.term(0)?;
    parser.eat(".");
    match parser.peek() {
        None => Ok(Some(term)),
        Some(_) => Err(parser.expected("nothing after the first term")),
    }
}

struct Parser<'t> {
    rest: &'t str,
    max_depth: usize,
    line: usize,
}

impl<'t> Parser<'t> {
    fn expected(&self, expected: &'static str) -> SyntaxError {
        SyntaxError { line: self.line, expected }
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'t str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|c| !wanted(c)).unwrap_or(self.rest.len()));
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        self.line += usize::from(next == '\n');
        Some(next)
    }

    /// Skips blanks and comments, and shows the next character.
    fn peek(&mut self) -> Option<char> {
        loop {
            self.take_while(char::is_whitespace);
            if !self.rest.starts_with('%') {
                return self.rest.chars().next();
            }
            self.take_while(|c| c != '\n');
        }
    }

    /// Takes `text` if it comes next, without skipping anything.
    fn eat_here(&mut self, text: &str) -> bool {
        self.rest.strip_prefix(text).map(|rest| self.rest = rest).is_some()
    }

    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.eat_here(token)
    }

    fn term(&mut self, depth: usize) -> Result<Term, SyntaxError> {
        if depth > self.max_depth {
            return Err(self.expected("fewer levels of nesting"));
        }
        let first = self.peek();
        let line = self.line;
        let element = |parser: &mut Self| parser.term(depth + 1);
        let value = match first {
            Some('[') if self.eat("[") => Value::List(self.sequence("]", "`,` or `]`", element)?),
            Some('{') if self.eat("{") => Value::Tuple(self.sequence("}", "`,` or `}`", element)?),
            Some('#') if self.eat("#") && self.eat("{") => {
                Value::List(self.sequence("}", "`,` or `}`", |parser| parser.map_entry(depth + 1))?)
            }
            Some('<') if self.eat("<<") => {
                let segments = self.sequence(">>", "`,` or `>>`", Self::segment)?;
                // Accept a binary that is not UTF-8 as opaque. Binary data, such as a certificate in DER, is valid
                // Erlang and may belong to an ignored setting.
                String::from_utf8(segments.concat()).map_or(Value::Opaque, Value::Text)
            }
            Some('"') => Value::Text(self.string().and_then(|bytes| self.utf8(bytes))?),
            Some('\'') => Value::Atom(self.quoted('\'').and_then(|bytes| self.utf8(bytes))?),
            Some('0'..='9' | '-' | '+' | '$') => self.number()?,
            Some(first) if first.is_lowercase() => self.word()?,
            Some(']' | '}') => return Err(self.expected("a value; a list or tuple cannot end with a comma")),
            _ => {
                return Err(
                    self.expected("a value such as `atom`, `5`, `\"text\"`, `<<\"text\">>`, `[...]` or `{...}`")
                );
            }
        };
        Ok(Term { line, value })
    }

    /// Elements between commas, up to `close`.
    fn sequence<T>(
        &mut self,
        close: &str,
        expected: &'static str,
        element: impl Fn(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<Vec<T>, SyntaxError> {
        let mut items = Vec::new();
        while !self.eat(close) {
            if !items.is_empty() && !self.eat(",") {
                return Err(self.expected(expected));
            }
            items.push(element(self)?);
        }
        Ok(items)
    }

    fn map_entry(&mut self, depth: usize) -> Result<Term, SyntaxError> {
        let key = self.term(depth)?;
        if !self.eat("=>") {
            return Err(self.expected("`=>`"));
        }
        Ok(Term { line: key.line, value: Value::Tuple(vec![key, self.term(depth)?]) })
    }

    fn segment(&mut self) -> Result<Vec<u8>, SyntaxError> {
        if self.peek() == Some('"') {
            let bytes = self.string()?;
            if self.eat("/") && !self.eat("utf8") {
                return Err(self.expected("`utf8`"));
            }
            return Ok(bytes);
        }
        let byte = if let Value::Integer(number) = self.number()? { u8::try_from(number).ok() } else { None };
        byte.map(|byte| vec![byte]).ok_or_else(|| self.expected("a string or a byte"))
    }

    fn word(&mut self) -> Result<Value, SyntaxError> {
        let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == '@';
        let word = self.take_while(is_part);
        if word != "fun" {
            return Ok(Value::Atom(word.to_owned()));
        }
        self.peek();
        match self.take_while(|c| is_part(c) || ":/'".contains(c)).contains('/') {
            true => Ok(Value::Opaque),
            false => Err(self.expected("`fun module:name/arity`")),
        }
    }

    fn number(&mut self) -> Result<Value, SyntaxError> {
        let sign: i128 = if self.eat("-") { -1 } else { 1 };
        self.eat("+");
        if self.eat("$") {
            let code = match self.next() {
                Some('\\') => self.escape(),
                character => character.map(u32::from),
            };
            return code.map(|code| Value::Integer(sign * i128::from(code))).ok_or(self.expected("a character"));
        }
        let digits = |parser: &mut Self| parser.take_while(|c| c.is_ascii_digit() || c == '_').replace('_', "");
        let whole = digits(self);
        let has_fraction =
            self.rest.strip_prefix('.').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
        let value = if whole.is_empty() {
            None
        } else if self.eat_here("#") {
            let number = self.take_while(|c| c.is_ascii_alphanumeric() || c == '_').replace('_', "");
            let radix = whole.parse().ok().filter(|radix| (2..=36).contains(radix));
            radix.and_then(|radix| i128::from_str_radix(&number, radix).ok()).map(|n| Value::Integer(sign * n))
        } else if has_fraction {
            let rest = self.take_while(|c| c.is_ascii_digit() || "._eE+-".contains(c));
            // Leave out a trailing full stop, which ends the term and is not part of the number.
            let number = format!("{whole}{}", rest.trim_end_matches('.').replace('_', "")).parse::<f64>().ok();
            number.filter(|number| number.is_finite()).map(|number| Value::Float(sign as f64 * number))
        } else {
            whole.parse::<i128>().ok().map(|number| Value::Integer(sign * number))
        };
        value.ok_or(self.expected("a number"))
    }

    /// Adjacent strings are one.
    fn string(&mut self) -> Result<Vec<u8>, SyntaxError> {
        let mut bytes = Vec::new();
        while self.peek() == Some('"') {
            // Refuse a triple-quoted string. It would be misread as three adjacent strings, and keep its indentation
            // and line ends.
            if self.rest.starts_with("\"\"\"") {
                return Err(self.expected("a string in one pair of quotes, not three"));
            }
            bytes.extend(self.quoted('"')?);
        }
        Ok(bytes)
    }

    /// RabbitMQ reads these files byte by byte, so text keeps its UTF-8, and an escape below 256 is one byte.
    fn quoted(&mut self, quote: char) -> Result<Vec<u8>, SyntaxError> {
        let unclosed = self.expected("a closing quote for the one on this line");
        self.next();
        let mut bytes = Vec::new();
        loop {
            let character = match self.next() {
                None => return Err(unclosed),
                Some(character) if character == quote => return Ok(bytes),
                Some(char::REPLACEMENT_CHARACTER) => return Err(self.expected("UTF-8 text")),
                Some('\\') => {
                    let code = self.escape().ok_or(self.expected("an escape sequence"))?;
                    if let Ok(byte) = u8::try_from(code) {
                        bytes.push(byte);
                        continue;
                    }
                    char::from_u32(code).ok_or(self.expected("a Unicode character"))?
                }
                Some(character) => character,
            };
            bytes.extend(character.encode_utf8(&mut [0; 4]).bytes());
        }
    }

    /// The code of what follows a backslash.
    fn escape(&mut self) -> Option<u32> {
        Some(match self.next()? {
            'b' => 8,
            'd' => 127,
            'e' => 27,
            'f' => 12,
            'n' => 10,
            'r' => 13,
            's' => 32,
            't' => 9,
            'v' => 11,
            '^' => u32::from(self.next()?) % 32,
            'x' if self.eat_here("{") => {
                let code = u32::from_str_radix(self.take_while(|c| c.is_ascii_hexdigit()), 16).ok();
                code.filter(|_| self.eat_here("}"))?
            }
            'x' => self.next()?.to_digit(16)? * 16 + self.next()?.to_digit(16)?,
            first @ '0'..='7' => {
                let more = self.rest.bytes().take(2).take_while(|byte| (b'0'..=b'7').contains(byte)).count();
                (0..more).try_fold(first.to_digit(8)?, |code, _| Some(code * 8 + self.next()?.to_digit(8)?))?
            }
            other => other.into(),
        })
    }

    fn utf8(&self, bytes: Vec<u8>) -> Result<String, SyntaxError> {
        String::from_utf8(bytes).map_err(|_| self.expected("UTF-8 text"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_values_are_read_as_erlang_reads_them() {
        for (text, value) in [
            ("rabbit@host_1.", "rabbit@host_1"),
            (r"'tlsv1.3'", "tlsv1.3"),
            (r#""50% \"off\"" % note"#, "50% \"off\""),
            (r#""a" "b""#, "ab"),
            (r#""^a\\.b\.c\s\101\x41\x{20ac}""#, r"^a\.b.c AA€"),
            (r#"<< "größe"/utf8, 33, "\xc3\xa4" >>"#, "größe!ä"),
            ("<<>>", ""),
            ("1_000", "1000"),
            ("-16#ff", "-255"),
            ("$a", "97"),
            ("0.40.", "0.4"),
            ("1.5e3", "1500"),
            ("{127,0,0,1}", "127.0.0.1"),
            ("{0,0,0,0,0,0,0,1}", "::1"),
            (r#"{encrypted, <<"AA==">>}"#, "encrypted:AA=="),
        ] {
            assert_eq!(parse(text).unwrap().unwrap().scalar().as_deref(), Some(value), "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, line) in [
            ("[a,\n b,\n]", 3),
            ("[{a, 1}\n {b, 2}]", 2),
            ("% note\n[\"a\nb,\nc]", 2),
            ("[].\n[].", 2),
            ("[\n60 * 1000]", 2),
            ("[Variable]", 1),
            ("[a | b]", 1),
            ("#{a := 1}", 1),
            ("\"\"\"\n a\n \"\"\"", 1),
            ("[“a”]", 1),
            ("\"gr\u{fffd}e\"", 1),
            ("[10MB]", 1),
            ("[{a, [", 1),
        ] {
            assert_eq!(parse(text).map_err(|error| error.line), Err(line), "{text}");
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        assert!(parse(&nested(MAX_DEPTH)).is_ok());
        for text in [nested(100_000), "{".repeat(100_000), "#{a=>".repeat(100_000)] {
            assert!(parse(&text).unwrap_err().expected.contains("nesting"));
        }
    }
}
