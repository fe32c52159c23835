//! The definitions of one virtual host: a cluster's document without users, and without `vhost` fields.

use serde_json::{Map, Value, json};
use warren_broker::definitions::{Document, export};
use warren_broker::{Broker, identity};

use crate::{Actor, Code, Error, Result, vhosts};

const SECTIONS: [&str; 5] = ["parameters", "policies", "queues", "exchanges", "bindings"];

/// One consistent version of a virtual host's definitions, as JSON.
pub async fn export(broker: &Broker, actor: &Actor, vhost: &str) -> Result<String> {
    actor.require_administrator()?;
    let (info, view) = (vhosts::get(broker, vhost)?, broker.metadata().projections().load());
    let mut document = json!({
        "rabbit_version": identity::CLIENT_VERSION,
        "rabbitmq_version": identity::CLIENT_VERSION,
        "product_name": identity::PRODUCT,
        "product_version": identity::VERSION,
        "rabbitmq_definition_format": "single_virtual_host",
        "original_vhost_name": vhost,
        "explanation": format!("Definitions of virtual host '{vhost}'"),
        "description": info.description,
        "metadata": info.metadata,
        "limits": info.limits,
    });
    let cipher = broker.uri_cipher().clone();
    let build = move || {
        let mut text = String::new();
        let collect = |chunk: String| {
            text.push_str(&chunk);
            true
        };
        export::export_only(&view, &cipher, Some(&info.name), collect).map_err(Error::internal)?;
        move_sections(serde_json::from_str(&text).map_err(Error::internal)?, &mut document, &|object| {
            drop(object.remove("vhost"))
        });
        Ok(document.to_string())
    };
    tokio::task::spawn_blocking(build).await.map_err(Error::internal)?
}

/// Reads a document for import into `vhost`, whichever virtual hosts it names.
pub fn parse(text: &[u8], vhost: &str) -> Result<Document> {
    let given = serde_json::from_slice(text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text));
    let given = given.map_err(|error| Error::new(Code::Invalid, format!("the definitions cannot be read: {error}")))?;
    let mut document = json!({});
    move_sections(given, &mut document, &|object| drop(object.insert("vhost".to_owned(), vhost.into())));
    Document::parse(document.to_string().as_bytes()).map_err(|fault| Error::new(Code::Invalid, fault.to_string()))
}

fn move_sections(mut from: Map<String, Value>, to: &mut Value, edit: &dyn Fn(&mut Map<String, Value>)) {
    for name in SECTIONS {
        to[name] = from.remove(name).unwrap_or_else(|| json!([]));
        to[name].as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut).for_each(edit);
    }
}
