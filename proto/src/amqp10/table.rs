//! Conversions between AMQP 1.0 values and [field values](crate::table).

use bytes::{Bytes, BytesMut};
use uuid::Uuid;

use super::composite::Symbol;
use super::encode::{Encode, write_list, write_map};
use super::value::{Map, Value};
use crate::amqp091::ShortStr;
use crate::table::{FieldTable, FieldValue, TableRef, ValueRef};

/// A longer long string is converted to binary without being inspected.
const MAX_TEXT: usize = 4096;

/// What a conversion does with a nested value or key that field tables cannot hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unrepresentable {
    /// Leaves it out.
    Skip,
    /// Fails as a whole.
    Fail,
}

impl Unrepresentable {
    fn collect<T, C: FromIterator<T>>(self, items: impl Iterator<Item = Option<T>>) -> Option<C> {
        items.filter(|item| item.is_some() || self == Unrepresentable::Fail).collect()
    }
}

impl<'a> Value<'a> {
    /// A scalar as a field value. Timestamps are cut to seconds.
    pub fn as_field_ref(self) -> Option<ValueRef<'a>> {
        Some(match self {
            Value::Null => ValueRef::Void,
            Value::Bool(v) => ValueRef::Bool(v),
            Value::Ubyte(v) => ValueRef::U8(v),
            Value::Ushort(v) => ValueRef::U16(v),
            Value::Uint(v) => ValueRef::U32(v),
            Value::Ulong(v) => ValueRef::I64(v.try_into().ok()?),
            Value::Byte(v) => ValueRef::I8(v),
            Value::Short(v) => ValueRef::I16(v),
            Value::Int(v) => ValueRef::I32(v),
            Value::Long(v) => ValueRef::I64(v),
            Value::Float(v) => ValueRef::F32(v),
            Value::Double(v) => ValueRef::F64(v),
            Value::Timestamp(ms) => ValueRef::Timestamp(u64::try_from(ms).ok()? / 1000),
            Value::Binary(v) | Value::String(v) | Value::Symbol(v) => ValueRef::LongStr(v),
            Value::Uuid(_) | Value::Described(_) | Value::Opaque(..) => return None,
            Value::List(_) | Value::Map(_) | Value::Array(_) => return None,
        })
    }

    /// A [checked](Self::check) value as a field value; `None` if there is no such type.
    pub fn to_field(self, nested: Unrepresentable) -> Option<FieldValue> {
        match self {
            Value::List(list) => nested.collect(list.iter().map(|v| v.to_field(nested))).map(FieldValue::Array),
            Value::Array(array) => nested.collect(array.iter().map(|v| v.to_field(nested))).map(FieldValue::Array),
            Value::Map(map) => map.to_table(nested).map(FieldValue::Table),
            scalar => scalar.as_field_ref()?.to_value().ok(),
        }
    }

    /// A [checked](Self::check) value as a message's header. What field tables have no type for becomes text, and a
    /// described value loses its descriptor.
    pub(crate) fn to_header(self) -> FieldValue {
        match self {
            Value::List(list) => FieldValue::Array(list.iter().map(Value::to_header).collect()),
            Value::Array(array) => FieldValue::Array(array.iter().map(Value::to_header).collect()),
            Value::Map(map) => {
                FieldValue::Table(map.iter().map(|(key, value)| (key.to_name(), value.to_header())).collect())
            }
            Value::Described(mut bytes) => {
                let content = Value::read(&mut bytes).and_then(|_descriptor| Value::read(&mut bytes));
                content.map_or(FieldValue::Void, Value::to_header)
            }
            Value::Uuid(id) => FieldValue::text(Uuid::from_bytes(id).urn().to_string()),
            Value::Ulong(number) if i64::try_from(number).is_err() => FieldValue::text(number.to_string()),
            Value::Timestamp(ms @ ..0) => FieldValue::text(ms.div_euclid(1000).to_string()),
            Value::Opaque(code, bytes) => opaque_text(code, bytes)
                .map_or_else(|| FieldValue::ByteArray(Bytes::copy_from_slice(bytes)), FieldValue::text),
            scalar => scalar.to_field(Unrepresentable::Skip).unwrap_or(FieldValue::Void),
        }
    }

    /// The key of a map as the name of a field.
    fn to_name(self) -> ShortStr {
        if let Some(name) = self.as_str() {
            return ShortStr::truncated(name);
        }
        let encoded = FieldTable::new().with("", self.to_header()).to_bytes();
        TableRef::new(&encoded).get("").map(|key| ShortStr::truncated(&key.to_text())).unwrap_or_default()
    }
}

/// The text of a char, or of a finite decimal in IEEE 754's encoding with a binary integer, such as `150e-2`.
fn opaque_text(code: u8, bytes: &[u8]) -> Option<String> {
    let bits = bytes.iter().fold(0_u128, |bits, byte| bits << 8 | u128::from(*byte));
    let (width, exponent_width, bias): (u32, u32, i32) = match code {
        0x73 => return char::from_u32(bits as u32).map(String::from),
        0x74 => (32, 8, 101),
        0x84 => (64, 10, 398),
        0x94 => (128, 14, 6176),
        _ => return None,
    };
    let field = |from: u32, length: u32| bits >> from & ((1_u128 << length) - 1);

    // Two set bits behind the sign move the exponent by two bits, and put 100 before the stored digits.
    let digits_width = width - 1 - exponent_width;
    let (exponent, digits) = match field(width - 5, 4) {
        0b1111 => return None,
        0b1100.. => (field(digits_width - 2, exponent_width), 1 << digits_width | field(0, digits_width - 2)),
        _ => (field(digits_width, exponent_width), field(0, digits_width)),
    };
    let sign = if field(width - 1, 1) == 1 { "-" } else { "" };
    Some(format!("{sign}{digits}e{}", exponent as i32 - bias))
}

impl Map<'_> {
    /// A [checked](Value::check) map as a field table.
    pub fn to_table(self, nested: Unrepresentable) -> Option<FieldTable> {
        nested.collect(self.iter().map(|(key, v)| Some((ShortStr::try_from(key.as_str()?).ok()?, v.to_field(nested)?))))
    }
}

impl Encode for FieldValue {
    fn encode(&self, out: &mut BytesMut) {
        let is_text = |v: &[u8]| v.len() <= MAX_TEXT && !v.contains(&0) && std::str::from_utf8(v).is_ok();
        let value = match self {
            FieldValue::Void => Value::Null,
            FieldValue::Bool(v) => Value::Bool(*v),
            FieldValue::I8(v) => Value::Byte(*v),
            FieldValue::U8(v) => Value::Ubyte(*v),
            FieldValue::I16(v) => Value::Short(*v),
            FieldValue::U16(v) => Value::Ushort(*v),
            FieldValue::I32(v) => Value::Int(*v),
            FieldValue::U32(v) => Value::Uint(*v),
            FieldValue::I64(v) => Value::Long(*v),
            FieldValue::F32(v) => Value::Float(*v),
            FieldValue::F64(v) => Value::Double(*v),
            FieldValue::Decimal { scale, value } => {
                Value::Double(f64::from(*value as i32) / 10f64.powi((*scale).into()))
            }
            FieldValue::Timestamp(s) => Value::from_seconds(*s),
            FieldValue::LongStr(v) if is_text(v) => Value::String(v),
            FieldValue::LongStr(v) | FieldValue::ByteArray(v) => Value::Binary(v),
            FieldValue::Array(values) => return write_list(out, values),
            FieldValue::Table(table) => {
                return write_map(out, |map| table.iter().for_each(|(key, value)| map.entry(Symbol(key), value)));
            }
        };
        value.encode(out);
    }
}

impl Value<'_> {
    /// The timestamp for so many seconds since 1970.
    pub(crate) fn from_seconds(seconds: u64) -> Self {
        Value::Timestamp(seconds.saturating_mul(1000).try_into().unwrap_or(i64::MAX))
    }
}
