//! Evaluates expressions in three-valued logic.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::field::Field;
use super::like::Pattern;
use crate::amqp10::{Sections, Value};

#[derive(Debug, Clone, PartialEq)]
pub enum Scalar<'a> {
    Unknown,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Bytes(Cow<'a, [u8]>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

#[derive(Debug, Clone)]
pub enum Expression {
    Literal(Scalar<'static>),
    Field(Field),
    Exists(Field),
    IsNull(Field),
    Now,
    Not(Box<Expression>),
    Binary(Operator, Box<[Expression; 2]>),
    Like(Box<Expression>, Pattern),
    In(Box<Expression>, Vec<Expression>),
    /// A value, and its lowest and highest bound.
    Between(Box<[Expression; 3]>),
}

/// A message whose fields an expression reads.
pub trait Subject<'a> {
    fn field(&self, field: &Field) -> Option<Value<'a>>;
}

impl<'a, 'm: 'a> Subject<'a> for Sections<'m> {
    fn field(&self, field: &Field) -> Option<Value<'a>> {
        field.get(self)
    }
}

impl Expression {
    pub fn binary(operator: Operator, left: Self, right: Self) -> Self {
        Self::Binary(operator, Box::new([left, right]))
    }

    pub fn evaluate<'a>(&'a self, message: &impl Subject<'a>, now_ms: u64) -> Scalar<'a> {
        let value = |expression: &'a Expression| expression.evaluate(message, now_ms);
        match self {
            Self::Literal(Scalar::Bytes(bytes)) => Scalar::Bytes(Cow::Borrowed(&bytes[..])),
            Self::Literal(scalar) => scalar.clone(),
            Self::Field(field) => message.field(field).unwrap_or_default().into(),
            Self::Exists(field) => Scalar::Bool(message.field(field).is_some()),
            Self::IsNull(field) => Scalar::Bool(message.field(field).unwrap_or_default() == Value::Null),
            Self::Now => Scalar::Integer(now_ms.into()),
            Self::Not(inner) => value(inner).truth().map_or(Scalar::Unknown, |truth| Scalar::Bool(!truth)),
            Self::Binary(operator, operands) => match (operator, value(&operands[0])) {
                (Operator::And, left @ Scalar::Bool(false)) | (Operator::Or, left @ Scalar::Bool(true)) => left,
                (_, left) => operator.apply(&left, &value(&operands[1])).unwrap_or(Scalar::Unknown),
            },
            Self::Like(subject, pattern) => match value(subject) {
                Scalar::Bytes(text) => Scalar::Bool(pattern.matches(&text)),
                _ => Scalar::Unknown,
            },
            Self::Between(operands) => {
                let subject = value(&operands[0]);
                let above = Operator::GreaterOrEqual.apply(&subject, &value(&operands[1]));
                let below = Operator::LessOrEqual.apply(&subject, &value(&operands[2]));
                above.zip(below).and_then(|(a, b)| Operator::And.apply(&a, &b)).unwrap_or(Scalar::Unknown)
            }
            Self::In(subject, members) => match value(subject) {
                Scalar::Unknown => Scalar::Unknown,
                subject => Scalar::Bool(members.iter().any(|member| subject.equals(&value(member)))),
            },
        }
    }
}

impl Operator {
    /// `None` is unknown.
    fn apply(self, a: &Scalar<'_>, b: &Scalar<'_>) -> Option<Scalar<'static>> {
        let ordered = |holds: fn(Ordering) -> bool| Some(Scalar::Bool(a.order(b).is_some_and(holds)));
        let arithmetic = |exact: fn(i128, i128) -> Option<i128>, real: fn(f64, f64) -> f64| match (a, b) {
            (Scalar::Integer(a), Scalar::Integer(b)) => exact(*a, *b).map(Scalar::Integer),
            _ => Some(Scalar::Float(real(a.real()?, b.real()?))),
        };
        match self {
            Self::And | Self::Or => {
                let decisive = self == Self::Or;
                let decided = [a.truth(), b.truth()].contains(&Some(decisive));
                if decided { Some(decisive) } else { a.truth().and(b.truth()) }.map(Scalar::Bool)
            }
            _ if *a == Scalar::Unknown || *b == Scalar::Unknown => None,
            Self::Equal => Some(Scalar::Bool(a.equals(b))),
            Self::NotEqual => Some(Scalar::Bool(!a.equals(b))),
            Self::Less => ordered(Ordering::is_lt),
            Self::LessOrEqual => ordered(Ordering::is_le),
            Self::Greater => ordered(Ordering::is_gt),
            Self::GreaterOrEqual => ordered(Ordering::is_ge),
            Self::Add => arithmetic(i128::checked_add, |a, b| a + b),
            Self::Subtract => arithmetic(i128::checked_sub, |a, b| a - b),
            Self::Multiply => arithmetic(i128::checked_mul, |a, b| a * b),
            Self::Divide => Some(Scalar::Float(a.real()? / b.real().filter(|divisor| *divisor != 0.0)?)),
            Self::Remainder => match (a, b) {
                (Scalar::Integer(a), Scalar::Integer(b)) => a.checked_rem(*b).map(Scalar::Integer),
                _ => None,
            },
        }
    }
}

impl Scalar<'_> {
    pub fn truth(&self) -> Option<bool> {
        if let Scalar::Bool(truth) = self { Some(*truth) } else { None }
    }

    pub fn into_owned(self) -> Scalar<'static> {
        match self {
            Scalar::Unknown => Scalar::Unknown,
            Scalar::Bool(truth) => Scalar::Bool(truth),
            Scalar::Integer(n) => Scalar::Integer(n),
            Scalar::Float(x) => Scalar::Float(x),
            Scalar::Bytes(bytes) => Scalar::Bytes(bytes.into_owned().into()),
        }
    }

    fn real(&self) -> Option<f64> {
        match *self {
            Scalar::Integer(n) => Some(n as f64),
            Scalar::Float(x) => Some(x),
            _ => None,
        }
    }

    fn order(&self, other: &Scalar<'_>) -> Option<Ordering> {
        match (self, other) {
            (Scalar::Integer(a), Scalar::Integer(b)) => Some(a.cmp(b)),
            (Scalar::Bytes(a), Scalar::Bytes(b)) => Some(a[..].cmp(b)),
            _ => self.real()?.partial_cmp(&other.real()?),
        }
    }

    fn equals(&self, other: &Scalar<'_>) -> bool {
        self.order(other) == Some(Ordering::Equal) || (self.truth().is_some() && self.truth() == other.truth())
    }
}

impl<'a> From<Value<'a>> for Scalar<'a> {
    fn from(value: Value<'a>) -> Self {
        match value {
            Value::Bool(truth) => Scalar::Bool(truth),
            Value::Float(x) => Scalar::Float(x.into()),
            Value::Double(x) => Scalar::Float(x),
            Value::Timestamp(ms) => Scalar::Integer(ms.into()),
            Value::Uuid(id) => Scalar::Bytes(id.to_vec().into()),
            Value::Binary(bytes) | Value::String(bytes) | Value::Symbol(bytes) | Value::Opaque(_, bytes) => {
                Scalar::Bytes(bytes.into())
            }
            other => other.as_int().map_or(Scalar::Unknown, Scalar::Integer),
        }
    }
}
