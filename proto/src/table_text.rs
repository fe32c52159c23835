//! Field values as text, for the protocols whose headers have no types.

use std::borrow::Cow;

use data_encoding::BASE64;
use serde_json::{Number, Value};

use crate::table::ValueRef;

impl<'a> ValueRef<'a> {
    /// The value as UTF-8 without a NUL. Tables and arrays become JSON, and bytes that are no such text become Base64.
    pub(crate) fn to_text(self) -> Cow<'a, str> {
        match self {
            ValueRef::ByteArray(bytes) if bytes.iter().any(u8::is_ascii_control) => BASE64.encode(bytes).into(),
            ValueRef::LongStr(bytes) | ValueRef::ByteArray(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) if !text.contains('\0') => text.into(),
                _ => BASE64.encode(bytes).into(),
            },
            ValueRef::Void => "".into(),
            ValueRef::Bool(value) => value.to_string().into(),
            ValueRef::I8(value) => value.to_string().into(),
            ValueRef::U8(value) => value.to_string().into(),
            ValueRef::I16(value) => value.to_string().into(),
            ValueRef::U16(value) => value.to_string().into(),
            ValueRef::I32(value) => value.to_string().into(),
            ValueRef::U32(value) => value.to_string().into(),
            ValueRef::I64(value) => value.to_string().into(),
            ValueRef::F32(value) => format!("{value:?}").into(),
            ValueRef::F64(value) => format!("{value:?}").into(),
            ValueRef::Timestamp(seconds) => seconds.to_string().into(),
            ValueRef::Decimal { scale, value } => decimal(value as i32, scale.into()).into(),
            ValueRef::Array(_) | ValueRef::Table(_) => self.to_json().to_string().into(),
        }
    }

    /// The value must be checked, which bounds the depth of the recursion.
    fn to_json(self) -> Value {
        match self {
            ValueRef::Void => Value::Null,
            ValueRef::Bool(value) => value.into(),
            ValueRef::LongStr(_) | ValueRef::ByteArray(_) => self.to_text().into(),
            ValueRef::Array(array) => array.iter().map_while(Result::ok).map(Self::to_json).collect(),
            ValueRef::Table(table) => {
                let fields = table.fields().map_while(Result::ok);
                fields.map(|(name, value)| (String::from_utf8_lossy(name), value.to_json())).collect()
            }
            // JSON has no number for NaN and the infinities.
            number => {
                let text = number.to_text();
                text.parse::<Number>().map_or_else(|_| text.into(), Value::Number)
            }
        }
    }
}

fn decimal(value: i32, scale: usize) -> String {
    let sign = if value < 0 { "-" } else { "" };
    let digits = format!("{:0width$}", value.unsigned_abs(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    if fraction.is_empty() { format!("{sign}{whole}") } else { format!("{sign}{whole}.{fraction}") }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use crate::table::{FieldTable, FieldValue, TableRef};

    #[test]
    fn every_value_has_a_text() {
        let list = vec![FieldValue::F32(0.1), FieldValue::F64(f64::NAN), FieldValue::Void, FieldValue::text("\"")];
        for (value, expected) in [
            (FieldValue::Bool(true), "true"),
            (FieldValue::F64(5.0), "5.0"),
            (FieldValue::Timestamp(1_700_000_000), "1700000000"),
            (FieldValue::Decimal { scale: 2, value: 150 }, "1.50"),
            (FieldValue::Decimal { scale: 3, value: -5_i32 as u32 }, "-0.005"),
            (FieldValue::Decimal { scale: 0, value: 7 }, "7"),
            (FieldValue::ByteArray(Bytes::from_static(b"text")), "text"),
            (FieldValue::ByteArray(Bytes::from_static(b"\xff\x01")), "/wE="),
            (FieldValue::ByteArray(Bytes::from_static(b"\x01\x02")), "AQI="),
            (FieldValue::text("a\0"), "YQA="),
            (FieldTable::new().with("k", FieldValue::Array(list)).into(), r#"{"k":[0.1,"NaN",null,"\""]}"#),
        ] {
            let table = FieldTable::new().with("v", value).to_bytes();
            assert_eq!(TableRef::new(&table).get("v").unwrap().to_text(), expected);
        }
    }
}
