//! Conversions between AMQP 1.0 values and [field values](crate::table).

use bytes::BytesMut;

use super::composite::Symbol;
use super::encode::{Encode, write_list, write_map};
use super::value::{Map, Value};
use crate::amqp091::ShortStr;
use crate::table::{FieldTable, FieldValue, ValueRef};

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
