//! The signing keys of OAuth 2.0, which Erlang terms can hold inline.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Map, Value};
use warren_terms::Term;

/// The value for `signing_keys.ID`: a path, or the key itself in PEM format or as a JWK.
pub fn value(term: &Term) -> Option<String> {
    let fields = match term.pair()? {
        ("pem_file", path) => return path.name().map(str::to_owned),
        ("pem", text) => return text.name().map(|text| text.trim().to_owned()),
        ("json", text) => serde_json::from_str(text.name()?).ok()?,
        ("map", map) => map.list()?.iter().map(field).collect::<Option<_>>()?,
        _ => return None,
    };
    standard(fields).map(|jwk| Value::Object(jwk).to_string())
}

fn field(entry: &Term) -> Option<(String, Value)> {
    let (name, value) = entry.pair()?;
    let list = || value.list()?.iter().map(|item| item.name().map(Value::from)).collect::<Option<Value>>();
    Some((name.to_owned(), value.name().map(Value::from).or_else(list)?))
}

/// UAA publishes a shared secret as the `value` of a key of type `MAC`, and may name algorithms as Java does.
fn standard(mut jwk: Map<String, Value>) -> Option<Map<String, Value>> {
    if jwk.get("kty")? == "MAC" {
        let secret = URL_SAFE_NO_PAD.encode(jwk.remove("value")?.as_str()?);
        jwk.extend([("kty".to_owned(), "oct".into()), ("k".to_owned(), secret.into())]);
    }
    if let Some(Value::String(algorithm)) = jwk.get_mut("alg") {
        if let Some(bits) = algorithm.strip_prefix("HMACSHA") {
            *algorithm = format!("HS{bits}");
        } else if let Some(bits) = algorithm.strip_prefix("SHA").and_then(|rest| rest.strip_suffix("withRSA")) {
            *algorithm = format!("RS{bits}");
        }
    }
    Some(jwk)
}
