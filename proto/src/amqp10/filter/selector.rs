//! JMS message selectors. RabbitMQ's JMS client parses the SQL itself, and sends its syntax tree as an Erlang term:
//! `price > 5` arrives as `{'>',{'ident',<<"price">>},5}.`

use warren_terms::{Term, Value};

use super::FilterError;
use super::expression::{Expression, Operator, Scalar, Subject};
use super::field::Field;
use super::like::Pattern;
use super::wildcards::Wildcards;
use crate::amqp10;
use crate::table::ValueRef;

const MAX_BYTES: usize = 64 << 10;
/// Bounds recursion. The client nests one level for each `AND` or `OR`.
const MAX_DEPTH: usize = 256;
/// Bounds the passes over the headers of each message. A `_` between two `%` costs as much as a pattern.
const MAX_PATTERNS: usize = 128;
const MAX_PATTERN_BYTES: usize = 4096;

/// Why a selector is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SelectorError {
    /// There is none.
    #[error("it is missing, empty or not a string")]
    Missing,
    /// Its text is too long.
    #[error("it is longer than {MAX_BYTES} bytes")]
    TooLong,
    /// Its `LIKE` patterns are too many or too long.
    #[error("it has more than {MAX_PATTERNS} patterns, or more than {MAX_PATTERN_BYTES} bytes of them")]
    TooManyPatterns,
    /// It is not an Erlang term; with what would have been valid.
    #[error("it is not an Erlang term: expected {0}")]
    Syntax(&'static str),
    /// It is a term, but no expression.
    #[error("it has an unknown operator, or operands that do not fit one")]
    Operator,
    /// A `LIKE` pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] FilterError),
}

/// A condition on a message's headers.
#[derive(Debug, Clone)]
pub struct Selector(Expression);

impl Selector {
    /// Compiles the text of a term.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        if text.len() > MAX_BYTES {
            return Err(SelectorError::TooLong);
        }
        let term =
            warren_terms::parse_to_depth(text, MAX_DEPTH).map_err(|error| SelectorError::Syntax(error.expected))?;
        Compiler::default().expression(&term.ok_or(SelectorError::Missing)?).map(Selector)
    }

    /// Whether a message satisfies it. `header` finds the message's headers by name.
    pub fn matches<'a>(&'a self, header: impl Fn(&str) -> Option<ValueRef<'a>>) -> bool {
        self.0.evaluate(&Headers(header), 0).truth() == Some(true)
    }
}

struct Headers<F>(F);

impl<'a, F: Fn(&str) -> Option<ValueRef<'a>>> Subject<'a> for Headers<F> {
    fn field(&self, field: &Field) -> Option<amqp10::Value<'a>> {
        let Field::Application(name) = field else { return None };
        match self.0(name)? {
            ValueRef::Bool(truth) => Some(amqp10::Value::Bool(truth)),
            ValueRef::LongStr(text) => Some(amqp10::Value::String(text)),
            other => other.as_int().map(amqp10::Value::Long).or(other.as_float().map(amqp10::Value::Double)),
        }
    }
}

#[derive(Default)]
struct Compiler {
    patterns: usize,
    pattern_bytes: usize,
}

impl Compiler {
    fn expression(&mut self, term: &Term) -> Result<Expression, SelectorError> {
        let Some([name, operands @ ..]) = term.tuple() else { return literal(term) };
        let name = name.atom().ok_or(SelectorError::Operator)?;
        match (binary_operator(name), operands) {
            (Some(operator), [a, b]) => Ok(Expression::binary(operator, self.expression(a)?, self.expression(b)?)),
            (Some(sign @ (Operator::Add | Operator::Subtract)), [number]) => {
                Ok(Expression::binary(sign, Expression::Literal(Scalar::Integer(0)), self.expression(number)?))
            }
            _ => match (name, operands) {
                ("ident", _) => identifier(term).map(Expression::Field),
                ("not", [inner]) => self.expression(inner).map(not),
                ("between", _) => self.between(operands),
                ("not_between", _) => self.between(operands).map(not),
                _ => self.predicate(name, operands),
            },
        }
    }

    fn between(&mut self, operands: &[Term]) -> Result<Expression, SelectorError> {
        let [value, low, high] = operands else { return Err(SelectorError::Operator) };
        Ok(Expression::Between(Box::new([self.expression(value)?, self.expression(low)?, self.expression(high)?])))
    }

    /// The operators that test an identifier.
    fn predicate(&mut self, name: &str, operands: &[Term]) -> Result<Expression, SelectorError> {
        let (subject, operands) = operands.split_first().ok_or(SelectorError::Operator)?;
        let value = || identifier(subject).map(Expression::Field).or_else(|_| literal(subject)).map(Box::new);
        let test = match (name, operands) {
            ("is_null" | "not_null", []) => Expression::IsNull(identifier(subject)?),
            ("like" | "not_like", [pattern, escape]) => Expression::Like(value()?, self.pattern(pattern, escape)?),
            ("in" | "not_in", [Term { value: Value::List(members), .. }]) => {
                Expression::In(value()?, members.iter().map(literal).collect::<Result<_, _>>()?)
            }
            _ => return Err(SelectorError::Operator),
        };
        Ok(if name.starts_with("not_") { not(test) } else { test })
    }

    fn pattern(&mut self, pattern: &Term, escape: &Term) -> Result<Pattern, SelectorError> {
        let Value::Text(pattern) = &pattern.value else { return Err(SelectorError::Operator) };
        let escape = match &escape.value {
            Value::Atom(name) if name == "no_escape" => None,
            Value::Text(text) => Some(text.parse().map_err(|_| FilterError("an escape must be one character"))?),
            _ => return Err(SelectorError::Operator),
        };
        let wildcards = Wildcards::parse(pattern, escape)?;
        self.patterns += 1 + wildcards.floating_wildcards();
        self.pattern_bytes += pattern.len();
        if self.patterns > MAX_PATTERNS || self.pattern_bytes > MAX_PATTERN_BYTES {
            return Err(SelectorError::TooManyPatterns);
        }
        Ok(Pattern::Wildcards(wildcards))
    }
}

fn not(inner: Expression) -> Expression {
    Expression::Not(Box::new(inner))
}

fn identifier(term: &Term) -> Result<Field, SelectorError> {
    match term.pair() {
        Some(("ident", Term { value: Value::Text(name), .. })) => Ok(Field::Application(name.clone())),
        _ => Err(SelectorError::Operator),
    }
}

fn literal(term: &Term) -> Result<Expression, SelectorError> {
    Ok(Expression::Literal(match &term.value {
        Value::Atom(name) => Scalar::Bool(name.parse().map_err(|_| SelectorError::Operator)?),
        Value::Text(text) => Scalar::Bytes(text.clone().into_bytes().into()),
        Value::Integer(number) => Scalar::Integer(*number),
        Value::Float(number) => Scalar::Float(*number),
        _ => return Err(SelectorError::Operator),
    }))
}

fn binary_operator(name: &str) -> Option<Operator> {
    Some(match name {
        "or" => Operator::Or,
        "and" => Operator::And,
        "=" => Operator::Equal,
        "<>" => Operator::NotEqual,
        "<" => Operator::Less,
        "<=" => Operator::LessOrEqual,
        ">" => Operator::Greater,
        ">=" => Operator::GreaterOrEqual,
        "+" => Operator::Add,
        "-" => Operator::Subtract,
        "*" => Operator::Multiply,
        "/" => Operator::Divide,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(opening: &str, depth: usize) -> String {
        format!("{}true{}.", opening.repeat(depth), "}".repeat(depth))
    }

    #[test]
    fn the_deepest_selectors_fit_a_threads_stack() {
        for (opening, matches) in [("{'or',false,", true), ("{'not',", true), ("{between,1,2,", false)] {
            assert_eq!(Selector::parse(&nested(opening, MAX_DEPTH)).unwrap().matches(|_| None), matches);
            assert!(matches!(Selector::parse(&nested(opening, MAX_DEPTH + 1)), Err(SelectorError::Syntax(_))));
        }
    }

    #[test]
    fn an_invalid_selector_is_refused_with_its_cause() {
        let patterns = nested(r#"{'or',{like,{ident,<<"a">>},<<"a">>,no_escape},"#, MAX_PATTERNS + 1);
        for (text, error) in [
            ("", SelectorError::Missing),
            ("{}", SelectorError::Operator),
            ("{'xor',true,true}", SelectorError::Operator),
            ("{'and',true}", SelectorError::Operator),
            (&patterns, SelectorError::TooManyPatterns),
            (&" ".repeat(MAX_BYTES + 1), SelectorError::TooLong),
        ] {
            assert_eq!(Selector::parse(text).unwrap_err(), error);
        }
    }
}
