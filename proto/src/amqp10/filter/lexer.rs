//! Splits a SQL filter into tokens.

use data_encoding::HEXUPPER;

use super::FilterError;
use super::expression::Scalar;
use super::field::Field;

const MAX_CHARS: usize = 4096;
/// Also bounds the recursion of parsing and evaluating.
const MAX_TOKENS: usize = 200;
/// Longer ones first.
const SYMBOLS: [&str; 15] = ["<>", "!=", "<=", ">=", "=", "<", ">", "+", "-", "*", "/", "%", "(", ")", ","];
const KEYWORDS: &str =
    "AND OR NOT LIKE ESCAPE IN IS NULL TRUE FALSE UTC EXISTS LOWER UPPER LEFT RIGHT SUBSTRING DATE NAN INF";

#[derive(Debug)]
pub enum Token {
    /// A keyword, an operator or punctuation.
    Symbol(&'static str),
    Field(Field),
    Text(String),
    Literal(Scalar<'static>),
}

pub fn tokens(text: &str) -> Result<Vec<Token>, FilterError> {
    if text.chars().count() > MAX_CHARS {
        return Err(FilterError("longer than 4096 characters"));
    }
    let mut rest = text.trim_start();
    let mut tokens = Vec::new();
    while let Some(first) = rest.chars().next() {
        let input = &mut rest;
        tokens.push(match first {
            '\'' | '"' => Token::Text(quoted(input, first).ok_or(FilterError("unterminated string"))?),
            '0'..='9' => Token::Literal(number(input).ok_or(FilterError("invalid number"))?),
            _ if first == '[' || first.is_alphabetic() => word(input).ok_or(FilterError("invalid identifier"))?,
            _ => Token::Symbol(SYMBOLS.into_iter().find(|s| eat(input, s)).ok_or(FilterError("unexpected character"))?),
        });
        rest = rest.trim_start();
    }
    if tokens.len() <= MAX_TOKENS { Ok(tokens) } else { Err(FilterError("more than 200 tokens")) }
}

fn eat(input: &mut &str, prefix: &str) -> bool {
    input.strip_prefix(prefix).inspect(|rest| *input = rest).is_some()
}

/// Takes one character or more.
fn take_while<'a>(input: &mut &'a str, holds: fn(char) -> bool) -> Option<&'a str> {
    let taken;
    (taken, *input) = input.split_at(input.find(|c| !holds(c)).unwrap_or(input.len()));
    (!taken.is_empty()).then_some(taken)
}

/// Takes an opening delimiter and the text up to `close`, which is doubled to stand for itself.
fn quoted(input: &mut &str, close: char) -> Option<String> {
    let mut text = String::new();
    loop {
        let part;
        (part, *input) = input[1..].split_once(close)?;
        text += part;
        if !input.starts_with(close) {
            return Some(text);
        }
        text.push(close);
    }
}

fn number(input: &mut &str) -> Option<Scalar<'static>> {
    if eat(input, "0x") {
        let hex = take_while(input, |c| matches!(c, '0'..='9' | 'A'..='F'))?;
        return HEXUPPER.decode(hex.as_bytes()).ok().map(|bytes| Scalar::Bytes(bytes.into()));
    }
    let start = *input;
    let whole = take_while(input, |c| c.is_ascii_digit())?;
    if !eat(input, ".") {
        return whole.parse().ok().map(Scalar::Integer);
    }
    take_while(input, |c| c.is_ascii_digit())?;
    if eat(input, "E") {
        *input = input.strip_prefix(['+', '-']).unwrap_or(input);
        take_while(input, |c| c.is_ascii_digit())?;
    }
    start[..start.len() - input.len()].parse().ok().filter(|x: &f64| x.is_finite()).map(Scalar::Float)
}

fn name(input: &mut &str) -> Option<String> {
    if input.starts_with('[') {
        return quoted(input, ']').filter(|name| !name.contains(char::is_control)).map(|name| name.replace("[[", "["));
    }
    take_while(input, |c| c.is_alphanumeric() || c == '_').map(str::to_owned)
}

fn word(input: &mut &str) -> Option<Token> {
    let bare = !input.starts_with('[');
    let first = name(input)?;
    if bare && eat(input, ".") {
        return Field::qualified(&first, &name(input)?).map(Token::Field);
    }
    match KEYWORDS.split(' ').find(|keyword| bare && keyword.eq_ignore_ascii_case(&first)) {
        Some(keyword) => (keyword == first).then_some(Token::Symbol(keyword)),
        None => Some(Token::Field(Field::Application(first))),
    }
}
