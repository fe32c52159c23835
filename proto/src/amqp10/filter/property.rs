//! Property filters (section 4).

use super::FilterError;
use super::expression::{Expression, Operator, Scalar};
use super::field::Field;
use super::like::Pattern;
use crate::amqp10::{Map, Value};

const MAX_ENTRIES: usize = 16;

/// The conjunction of all entries. `field` checks an entry's key and type.
pub fn compile(wanted: Map<'_>, field: fn(&str, Value<'_>) -> Option<Field>) -> Result<Expression, FilterError> {
    if !(1..=MAX_ENTRIES).contains(&wanted.iter().count()) {
        return Err(FilterError("a property filter needs 1 to 16 entries"));
    }
    wanted.iter().try_fold(Expression::Literal(Scalar::Bool(true)), |all, (name, value)| {
        let field = name.as_str().and_then(|name| field(name, value));
        let field = field.ok_or(FilterError("unknown property, or a value of the wrong type"))?;
        Ok(Expression::binary(Operator::And, all, condition(field, value)?))
    })
}

pub fn standard(name: &str, value: Value<'_>) -> Option<Field> {
    let fits = match name {
        "message-id" | "correlation-id" => {
            matches!(value, Value::Ulong(_) | Value::Uuid(_) | Value::Binary(_) | Value::String(_))
        }
        "user-id" => matches!(value, Value::Binary(_)),
        "absolute-expiry-time" | "creation-time" => matches!(value, Value::Timestamp(_)),
        "group-sequence" => value.as_int().is_some(),
        _ => value.as_str().is_some(),
    };
    Field::property(name).filter(|_| fits || value == Value::Null)
}

pub fn application(name: &str, value: Value<'_>) -> Option<Field> {
    (value == Value::Null || Scalar::from(value) != Scalar::Unknown).then(|| Field::Application(name.to_owned()))
}

fn condition(field: Field, value: Value<'_>) -> Result<Expression, FilterError> {
    let like = |field, pattern| Ok(Expression::Like(Box::new(Expression::Field(field)), pattern));
    let wanted = match value {
        Value::Null => return Ok(Expression::Exists(field)),
        Value::String([b'&', b'p', b':', prefix @ ..]) => return like(field, Pattern::Prefix(prefix.to_vec())),
        Value::String([b'&', b's', b':', suffix @ ..]) => return like(field, Pattern::Suffix(suffix.to_vec())),
        Value::String(text @ [b'&', b'&', ..]) => Value::String(&text[1..]),
        Value::String([b'&', ..]) => return Err(FilterError("unknown string modifier")),
        other => other,
    };
    Ok(Expression::binary(
        Operator::Equal,
        Expression::Field(field),
        Expression::Literal(Scalar::from(wanted).into_owned()),
    ))
}
