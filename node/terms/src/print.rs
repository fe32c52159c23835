//! Writes a term on one line, in a form that [`parse`](crate::parse) reads.

use std::fmt::{self, Display, Formatter, Write};

use crate::{Term, Value};

impl Display for Term {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match &self.value {
            Value::Atom(name) if is_bare(name) => f.write_str(name),
            Value::Atom(name) => quoted(f, '\'', name),
            Value::Text(text) => quoted(f, '"', text),
            Value::Integer(number) => write!(f, "{number}"),
            Value::Float(number) if number.fract() == 0.0 => write!(f, "{number:.1}"),
            Value::Float(number) => write!(f, "{number}"),
            Value::List(items) => sequence(f, '[', items, ']'),
            Value::Tuple(items) => sequence(f, '{', items, '}'),
            Value::Opaque => f.write_str("fun opaque:term/0"),
        }
    }
}

fn is_bare(atom: &str) -> bool {
    atom.starts_with(|c: char| c.is_ascii_lowercase())
        && atom.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !["and", "fun", "not", "or"].contains(&atom)
}

fn quoted(f: &mut Formatter<'_>, quote: char, text: &str) -> fmt::Result {
    f.write_char(quote)?;
    for c in text.chars() {
        match c {
            _ if c == quote || c == '\\' => write!(f, "\\{c}")?,
            _ if c.is_ascii_control() || c == char::REPLACEMENT_CHARACTER => write!(f, "\\x{{{:x}}}", u32::from(c))?,
            _ => f.write_char(c)?,
        }
    }
    f.write_char(quote)
}

fn sequence(f: &mut Formatter<'_>, open: char, items: &[Term], close: char) -> fmt::Result {
    f.write_char(open)?;
    for (index, item) in items.iter().enumerate() {
        write!(f, "{}{item}", if index == 0 { "" } else { ", " })?;
    }
    f.write_char(close)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_term_is_written_as_it_is_read() {
        let text = r#"{'or', [a_1, 'B\'', "", "ä\\.\"\x{a}\x{fffd}", -1, 2.0, 0.5, {}]}"#;
        assert_eq!(crate::parse(text).unwrap().unwrap().to_string(), text);
    }
}
