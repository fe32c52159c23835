//! The fields of RabbitMQ's records as JSON.

use serde_json::{Number, Value};
use warren_proto::amqp091::{FieldTable, FieldValue, ShortStr};

use crate::erlang::Term;

/// Why a record becomes no definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Skip {
    #[error("built in")]
    BuiltIn,
    #[error("exclusive")]
    Exclusive,
    #[error("not UTF-8")]
    NotUtf8,
    #[error("unknown record layout")]
    Malformed,
}

pub type Result<T> = std::result::Result<T, Skip>;

/// Keys of shovel definitions whose value is an object. Erlang stores `{}` and `[]` alike.
const OBJECT_SUFFIXES: [&str; 4] = ["-args", "-properties", "-annotations", "-fields"];

pub fn text(term: &Term) -> Result<&str> {
    match term {
        Term::Binary(bytes) => std::str::from_utf8(bytes).map_err(|_| Skip::NotUtf8),
        Term::Atom(name) => Ok(name),
        Term::List(empty) if empty.is_empty() => Ok(""),
        _ => Err(Skip::Malformed),
    }
}

pub fn boolean(term: &Term) -> Result<bool> {
    term.as_atom().and_then(|name| name.parse().ok()).ok_or(Skip::Malformed)
}

/// A value that RabbitMQ parsed from JSON. Objects are maps or property lists.
pub fn json(term: &Term) -> Result<Value> {
    fn pair(item: &Term) -> Option<(&Term, &Term)> {
        if let [key, value] = item.as_tuple()? { Some((key, value)) } else { None }
    }
    let field = |(key, value): (&Term, &Term)| {
        let key = text(key)?;
        let is_object = key == "definition" || OBJECT_SUFFIXES.iter().any(|suffix| key.ends_with(suffix));
        Ok((key.to_owned(), if is_object { object(value)? } else { json(value)? }))
    };
    match term {
        Term::Int(number) => Number::from_i128(*number).map(Value::Number).ok_or(Skip::Malformed),
        Term::Float(bits) => Ok(f64::from_bits(*bits).into()),
        Term::Atom(name) => Ok(match &**name {
            "null" | "undefined" => Value::Null,
            name => boolean(term).map_or_else(|_| name.into(), Value::Bool),
        }),
        Term::Binary(_) => text(term).map(Value::from),
        Term::Map(pairs) => pairs.iter().map(|(key, value)| field((key, value))).collect(),
        Term::List(items) if items.first().and_then(pair).is_some() => {
            items.iter().map(|item| field(pair(item).ok_or(Skip::Malformed)?)).collect()
        }
        Term::List(items) => items.iter().map(json).collect(),
        Term::Tuple(_) | Term::Pid(..) | Term::Improper(..) | Term::Opaque(_) => Err(Skip::Malformed),
    }
}

/// Like [`json`], where an empty list means an empty object.
pub fn object(term: &Term) -> Result<Value> {
    if term.as_list() == Some(&[]) { Ok(serde_json::json!({})) } else { json(term) }
}

/// Converts AMQP field tables, noting the types that do not survive JSON.
#[derive(Default)]
pub struct Arguments {
    /// An integer becomes a `long`.
    pub widened: bool,
    /// A float, decimal, timestamp or byte array becomes another type.
    pub retyped: bool,
}

impl Arguments {
    pub fn table(&mut self, table: &Term) -> Result<Value> {
        let fields = table.as_list().ok_or(Skip::Malformed)?.iter().map(|field| match field.as_tuple() {
            Some([key, kind, value]) => Ok((text(key)?, self.value(kind, value)?)),
            _ => Err(Skip::Malformed),
        });
        fields.collect()
    }

    fn value(&mut self, kind: &Term, value: &Term) -> Result<Value> {
        match text(kind)? {
            "table" => return self.table(value),
            "array" => {
                let items = value.as_list().ok_or(Skip::Malformed)?.iter().map(|item| match item.as_tuple() {
                    Some([kind, value]) => self.value(kind, value),
                    _ => Err(Skip::Malformed),
                });
                return items.collect();
            }
            "decimal" => {
                let Some([Term::Int(scale @ 0..=255), Term::Int(digits)]) = value.as_tuple() else {
                    return Err(Skip::Malformed);
                };
                self.retyped = true;
                return Ok((*digits as f64 / 10_f64.powi(*scale as i32)).into());
            }
            "longstr" | "long" | "double" | "bool" | "void" => {}
            "byte" | "short" | "signedint" | "unsignedbyte" | "unsignedshort" | "unsignedint" => self.widened = true,
            "float" => {
                // Convert through the shortest decimal text, as Warren's export does, so that 0.1 stays 0.1.
                self.retyped = true;
                let &Term::Float(bits) = value else { return json(value) };
                return Ok((f64::from_bits(bits) as f32).to_string().parse::<f64>().map_or(Value::Null, Value::from));
            }
            "timestamp" | "binary" => self.retyped = true,
            _ => return Err(Skip::Malformed),
        }
        json(value)
    }
}

/// An AMQP field table with its types. `None` if a value does not fit its type.
pub fn typed_table(table: &Term) -> Option<FieldTable> {
    let fields = table.as_list()?.iter().map(|field| {
        let [name, kind, value] = field.as_tuple()? else { return None };
        Some((ShortStr::truncated(text(name).ok()?), typed_value(kind, value)?))
    });
    fields.collect()
}

fn typed_value(kind: &Term, value: &Term) -> Option<FieldValue> {
    Some(match (text(kind).ok()?, value) {
        ("byte", &Term::Int(number)) => FieldValue::I8(number.try_into().ok()?),
        ("unsignedbyte", &Term::Int(number)) => FieldValue::U8(number.try_into().ok()?),
        ("short", &Term::Int(number)) => FieldValue::I16(number.try_into().ok()?),
        ("unsignedshort", &Term::Int(number)) => FieldValue::U16(number.try_into().ok()?),
        ("signedint", &Term::Int(number)) => FieldValue::I32(number.try_into().ok()?),
        ("unsignedint", &Term::Int(number)) => FieldValue::U32(number.try_into().ok()?),
        ("long", &Term::Int(number)) => FieldValue::I64(number.try_into().ok()?),
        ("timestamp", &Term::Int(seconds)) => FieldValue::Timestamp(seconds.try_into().ok()?),
        ("float", &Term::Float(bits)) => FieldValue::F32(f64::from_bits(bits) as f32),
        ("double", &Term::Float(bits)) => FieldValue::F64(f64::from_bits(bits)),
        ("longstr", _) => FieldValue::text(text(value).ok()?),
        ("binary", Term::Binary(bytes)) => FieldValue::ByteArray(bytes::Bytes::copy_from_slice(bytes)),
        ("bool", _) => FieldValue::Bool(boolean(value).ok()?),
        ("void", _) => FieldValue::Void,
        ("table", _) => FieldValue::Table(typed_table(value)?),
        ("array", _) => {
            let items = value.as_list()?.iter().map(|item| match item.as_tuple()? {
                [kind, value] => typed_value(kind, value),
                _ => None,
            });
            FieldValue::Array(items.collect::<Option<_>>()?)
        }
        ("decimal", _) => {
            let &[Term::Int(scale), Term::Int(digits)] = value.as_tuple()? else { return None };
            FieldValue::Decimal { scale: scale.try_into().ok()?, value: digits.try_into().ok()? }
        }
        _ => return None,
    })
}
