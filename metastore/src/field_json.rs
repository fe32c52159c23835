//! AMQP field tables as JSON, as RabbitMQ's tools and definitions files have them. JSON has fewer types: when it is
//! read back, every integer gets the AMQP type `l`, every other number `d`, and every string `S`.

use serde_json::{Map, Value};
use warren_proto::table::{FieldTable, FieldValue};

/// The deepest level at which arguments, client properties and parameters may have a value. A table's own fields are at
/// level 1.
pub const MAX_DEPTH: usize = 32;
/// The placeholder for values deeper than [`MAX_DEPTH`], which earlier versions could store. JSON parsers would refuse
/// a whole document that is nested too deeply.
const OMITTED: &str = "(nested too deeply)";

/// A value is nested deeper than [`MAX_DEPTH`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("tables and arrays are nested deeper than {MAX_DEPTH}")]
pub struct TooDeep;

/// Why JSON cannot become a table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotATable {
    /// It is some other value.
    #[error("{0} is not an object")]
    NotAnObject(Value),
    /// A field's name does not fit.
    #[error("the name '{name}' is longer than 255 bytes")]
    NameTooLong {
        /// The name.
        name: String,
    },
    /// An integer does not fit.
    #[error("{0} is no 64-bit number")]
    NumberTooLarge(serde_json::Number),
    /// It is nested too deeply.
    #[error(transparent)]
    TooDeep(#[from] TooDeep),
}

/// Refuses a table that could not be listed, exported and imported as it is.
pub fn check_depth(table: &FieldTable) -> Result<(), TooDeep> {
    fn fits(field: &FieldValue, depth: usize) -> bool {
        depth <= MAX_DEPTH
            && match field {
                FieldValue::Table(table) => table.iter().all(|(_, field)| fits(field, depth + 1)),
                FieldValue::Array(items) => items.iter().all(|item| fits(item, depth + 1)),
                _ => true,
            }
    }
    if table.iter().all(|(_, field)| fits(field, 1)) { Ok(()) } else { Err(TooDeep) }
}

/// The value with a marker in place of what lies below [`MAX_DEPTH`].
pub fn clipped(mut value: Value) -> Value {
    fn clip(value: &mut Value, depth: usize) {
        match value {
            Value::Object(fields) if depth < MAX_DEPTH || fields.is_empty() => {
                fields.values_mut().for_each(|field| clip(field, depth + 1))
            }
            Value::Array(items) if depth < MAX_DEPTH || items.is_empty() => {
                items.iter_mut().for_each(|item| clip(item, depth + 1))
            }
            Value::Object(_) | Value::Array(_) => *value = OMITTED.into(),
            _ => {}
        }
    }
    clip(&mut value, 0);
    value
}

/// Converts an encoded table without a length prefix, as the metadata stores it. An invalid table becomes null.
pub fn encoded(bytes: &[u8]) -> Value {
    FieldTable::decode_bare(bytes).map_or(Value::Null, |table| object(&table))
}

/// A table, [`clipped`].
pub fn object(table: &FieldTable) -> Value {
    clipped(whole(table))
}

fn whole(table: &FieldTable) -> Value {
    let fields: Map<String, Value> = table.iter().map(|(name, field)| (name.to_owned(), value(field))).collect();
    Value::Object(fields)
}

/// One value.
pub fn value(field: &FieldValue) -> Value {
    match field {
        FieldValue::Bool(flag) => Value::Bool(*flag),
        FieldValue::LongStr(_) => field.as_str().map_or(Value::Null, Value::from),
        FieldValue::ByteArray(bytes) => std::str::from_utf8(bytes).map_or(Value::Null, Value::from),
        FieldValue::Table(table) => whole(table),
        FieldValue::Array(items) => items.iter().map(value).collect(),
        FieldValue::Timestamp(seconds) => Value::from(*seconds),
        FieldValue::Decimal { scale, value } => Value::from(f64::from(*value) / 10f64.powi(i32::from(*scale))),
        // Converted through its shortest text, since widening would turn 0.1 into 0.10000000149.
        FieldValue::F32(number) => number.to_string().parse::<f64>().map_or(Value::Null, Value::from),
        FieldValue::F64(number) => Value::from(*number),
        FieldValue::Void => Value::Null,
        integer => integer.as_int().map_or(Value::Null, Value::from),
    }
}

/// Converts a JSON object to a table. Null and an empty array give an empty table, since some tools write `[]` for "no
/// arguments".
pub fn table(from: &Value) -> Result<FieldTable, NotATable> {
    table_at(from, 0)
}

fn table_at(from: &Value, depth: usize) -> Result<FieldTable, NotATable> {
    let fields = match from {
        Value::Object(fields) => fields,
        Value::Null => return Ok(FieldTable::new()),
        Value::Array(items) if items.is_empty() => return Ok(FieldTable::new()),
        other => return Err(NotATable::NotAnObject(other.clone())),
    };
    let mut table = FieldTable::new();
    for (name, value) in fields {
        if name.len() > 255 {
            return Err(NotATable::NameTooLong { name: name.clone() });
        }
        table.push(name, field(value, depth + 1)?);
    }
    Ok(table)
}

fn field(from: &Value, depth: usize) -> Result<FieldValue, NotATable> {
    if depth > MAX_DEPTH {
        return Err(TooDeep.into());
    }
    Ok(match from {
        Value::Null => FieldValue::Void,
        Value::Bool(flag) => FieldValue::Bool(*flag),
        Value::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(number), _) => FieldValue::I64(number),
            (None, Some(float)) if number.is_f64() => FieldValue::F64(float),
            _ => return Err(NotATable::NumberTooLarge(number.clone())),
        },
        Value::String(text) => FieldValue::text(text.as_str()),
        Value::Array(items) => {
            FieldValue::Array(items.iter().map(|item| field(item, depth + 1)).collect::<Result<_, _>>()?)
        }
        Value::Object(_) => FieldValue::Table(table_at(from, depth)?),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_that_is_accepted_comes_back_and_a_deeper_one_is_still_shown() {
        for depth in [MAX_DEPTH, MAX_DEPTH + 1, 126] {
            let nest = |inner, _| FieldTable::new().with("d", FieldValue::Table(inner));
            let deep = (1..depth).fold(FieldTable::new().with("d", FieldValue::I64(1)), nest);
            let shown = object(&deep);
            let fits = depth == MAX_DEPTH;
            assert_eq!((check_depth(&deep).is_ok(), table(&shown).unwrap() == deep), (fits, fits));
            assert_eq!(shown.to_string().contains(OMITTED), !fits);
        }
    }

    #[test]
    fn what_json_can_say_comes_back_as_it_was() {
        let arguments = json!({
            "n": -7, "f": 0.5, "b": true, "t": "text", "a": ["x", 1, {"k": "v"}], "o": {"x": {"y": []}}, "none": null,
            "big": i64::MAX
        });
        assert_eq!(object(&table(&arguments).unwrap()), arguments);
        assert!(table(&json!([])).unwrap().is_empty());
        assert!(table(&json!(null)).unwrap().is_empty());
    }

    #[test]
    fn what_no_table_can_hold_is_refused() {
        let mut deep = json!(1);
        for _ in 0..40 {
            deep = json!({"d": deep});
        }
        for wrong in [json!("x"), json!([1]), json!({"n": u64::MAX}), deep, json!({"k".repeat(256): 1})] {
            assert!(table(&wrong).is_err(), "{wrong}");
        }
    }
}
