//! Static shovels, in the form with `source` and `destination` and in the older one with `sources` and `destinations`.

use serde_json::{Map, Value as Json};

use warren_terms::{Term, Value};

use super::translation::{Place, Translation};

const SOURCE: &str = "source";
const DESTINATION: &str = "destination";

/// Translates one shovel to `shovel.static.NAME.*`.
pub fn translate(translation: &mut Translation<'_>, shovel: &Place, term: &Term) {
    let entries = translation.properties(shovel, term);
    let is_legacy = entries.iter().all(|(name, _)| name != SOURCE);
    let mut source = Vec::new();
    let mut destination = Vec::new();
    for (name, value) in entries {
        let place = shovel.join(&name);
        match (name.as_str(), is_legacy) {
            ("ack_mode" | "reconnect_delay", _) => translation.scalar(&place, &value),
            (SOURCE, _) | ("sources", true) => source.extend(translation.properties(&place, &value)),
            (DESTINATION, false) | ("destinations", true) => destination.extend(translation.properties(&place, &value)),
            ("queue" | "prefetch_count" | "delete_after", true) => source.push((name, value)),
            ("publish_fields" | "publish_properties" | "add_forward_headers" | "add_timestamp_header", true) => {
                destination.push((name, value));
            }
            _ => translation.ignore(&place, &value),
        }
    }
    // Mark both ends as predeclared, because RabbitMQ declares only what a static shovel's `declarations` list.
    translation.set(&shovel.join(SOURCE).join("predeclared"), term, "true");
    translation.set(&shovel.join(DESTINATION).join("predeclared"), term, "true");
    for (side, entries) in [(SOURCE, source), (DESTINATION, destination)] {
        for (name, value) in entries {
            entry(translation, &shovel.join(side), side, &name, &value);
        }
    }
}

fn entry(translation: &mut Translation<'_>, end: &Place, side: &str, name: &str, term: &Term) {
    let place = end.join(name);
    match (side, name, term.list()) {
        (_, "uris" | "brokers", Some(uris)) => {
            for (uri, number) in uris.iter().zip(1_usize..) {
                translation.scalar(&end.renamed(name, &["uris", &number.to_string()]), uri);
            }
        }
        (_, "declarations", Some(methods)) => {
            for (method, number) in methods.iter().zip(1_usize..) {
                let place = end.renamed(name, &["declare", &number.to_string()]);
                translation.expect(&place, method, declaration(method), "a method such as `{'queue.declare', [...]}`");
            }
        }
        (_, "uris" | "brokers" | "declarations", None) => translation.refuse(&place, term, "expected a list"),
        (_, "broker", _) => translation.scalar(&end.renamed(name, &["uris", "1"]), term),
        (_, "protocol", _)
        | (SOURCE, "queue" | "prefetch_count" | "delete_after", _)
        | (DESTINATION, "add_forward_headers" | "add_timestamp_header", _) => translation.scalar(&place, term),
        (SOURCE, "source_address", _) | (DESTINATION, "target_address", _) => {
            translation.scalar(&end.renamed(name, &["address"]), term);
        }
        (DESTINATION, "dest_exchange", _) => translation.scalar(&end.renamed(name, &["exchange"]), term),
        (DESTINATION, "dest_routing_key", _) => translation.scalar(&end.renamed(name, &["routing_key"]), term),
        (DESTINATION, "publish_fields", _) => {
            for (field, value) in translation.properties(&place, term) {
                let place = end.renamed(&format!("{name}.{field}"), &[&field]);
                match field.as_str() {
                    "exchange" | "routing_key" => translation.scalar(&place, &value),
                    _ => translation.ignore(&place, &value),
                }
            }
        }
        (SOURCE, "consumer_args", _)
        | (DESTINATION, "publish_properties" | "properties" | "application_properties" | "message_annotations", _) => {
            let fields = table(term).map(|fields| Json::Object(fields).to_string());
            translation.expect(&place, term, fields, "a list of `{name, value}` or `{name, type, value}`");
        }
        _ => translation.ignore(&place, term),
    }
}

/// `'queue.declare'` or `{'queue.declare', Fields}`, as a JSON object.
fn declaration(term: &Term) -> Option<String> {
    let (method, mut fields) = match term.pair() {
        Some((method, fields)) => (method, table(fields)?),
        None => (term.atom()?, Map::new()),
    };
    fields.insert("method".to_owned(), method.into());
    Some(Json::Object(fields).to_string())
}

/// A property list, or a field table of `{Name, Type, Value}`. The first entry of a name counts.
fn table(term: &Term) -> Option<Map<String, Json>> {
    let mut fields = Map::new();
    for item in term.list()? {
        let (name, value) = match item.tuple() {
            Some([name, kind, value]) => (name, typed(kind, value)?),
            Some([name, value]) => (name, untyped(value)?),
            Some(_) => return None,
            None => (item, Json::Bool(true)),
        };
        fields.entry(name.name()?).or_insert(value);
    }
    Some(fields)
}

fn typed(kind: &Term, value: &Term) -> Option<Json> {
    if kind.atom()? != "array" {
        return untyped(value);
    }
    let element = |item: &Term| if let Some([kind, value]) = item.tuple() { typed(kind, value) } else { None };
    value.list()?.iter().map(element).collect()
}

fn untyped(term: &Term) -> Option<Json> {
    match &term.value {
        Value::Atom(name) => Some(name.parse().map_or_else(|_| name.as_str().into(), Json::Bool)),
        Value::Text(text) => Some(text.as_str().into()),
        Value::Integer(number) => i64::try_from(*number).ok().map(Json::from),
        Value::Float(number) => Some((*number).into()),
        Value::List(_) => table(term).map(Json::Object),
        Value::Tuple(_) | Value::Opaque => None,
    }
}
