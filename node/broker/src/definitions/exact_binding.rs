//! Keeps what JSON loses of a binding: the types of its arguments, and a key that is not UTF-8.
//!
//! Both are part of a binding's identity, so a client could not remove a binding that came back in another form. Such a
//! binding has further fields in a document, which RabbitMQ ignores.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use warren_metastore::field_json;
use warren_metastore::records::Binding;
use warren_proto::table::FieldTable;

/// The field `warren_arguments`: the encoded table in base64, unless its JSON form says the same.
pub fn arguments(binding: &Binding) -> Option<String> {
    let imported = field_json::table(&field_json::encoded(&binding.arguments));
    let is_same = imported.is_ok_and(|table| table.sorted().to_bytes()[..] == binding.arguments[..]);
    (!is_same).then(|| STANDARD.encode(&binding.arguments))
}

/// The field `warren_routing_key`: the key in base64, unless it is a text.
pub fn routing_key(binding: &Binding) -> Option<String> {
    std::str::from_utf8(&binding.key).is_err().then(|| STANDARD.encode(&binding.key))
}

/// The table in `exact`, if `shown` is its JSON form. Otherwise somebody has edited the document.
pub(super) fn read_arguments(exact: &str, shown: &Value) -> Option<FieldTable> {
    let table = FieldTable::decode_bare(&STANDARD.decode(exact).ok()?).ok()?;
    (field_json::check_depth(&table).is_ok() && is_alike(&field_json::object(&table), shown)).then_some(table)
}

/// The key in `exact`, if `shown` is its form as a text.
pub(super) fn read_routing_key(exact: &str, shown: &str) -> Option<Vec<u8>> {
    STANDARD.decode(exact).ok().filter(|key| String::from_utf8_lossy(key) == shown)
}

/// Equality, except that writing and reading JSON may change the last bits of a fraction.
fn is_alike(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() => {
            a.as_f64().zip(b.as_f64()).is_some_and(|(a, b)| (a - b).abs() <= a.abs() * 8.0 * f64::EPSILON)
        }
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_alike(a, b)),
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(name, a)| b.get(name).is_some_and(|b| is_alike(a, b)))
        }
        _ => a == b,
    }
}
