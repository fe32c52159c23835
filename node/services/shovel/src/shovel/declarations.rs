//! What a static shovel declares each time that it connects.

use serde_json::{Map, Value};
use warren_proto::amqp091::{ExchangeBind, ExchangeDeclare, FieldTable, Method, QueueBind, QueueDeclare, ShortStr};

use super::definition::{Shovel, Terminus};
use crate::end::End;
use crate::end::topology::{bind, durable_queue, short};
use crate::error::Result;
use crate::fields::{Fields, Parsed};
use crate::settings::StaticShovelError;

/// Reads a short form such as `queue NAME durable`, or a JSON object with `method` and that method's fields.
pub fn parse(text: &str) -> std::result::Result<Method, StaticShovelError> {
    if text.starts_with('{') {
        let object = serde_json::from_str(text).map_err(StaticShovelError::InvalidJson)?;
        return method(&object).map_err(StaticShovelError::InvalidMethod);
    }
    Ok(match text.split_whitespace().collect::<Vec<_>>()[..] {
        ["queue", name] => QueueDeclare { queue: short(name), ..Default::default() }.into(),
        ["queue", name, "durable"] => durable_queue(name, FieldTable::new()).into(),
        ["exchange", name, kind] => {
            ExchangeDeclare { exchange: short(name), kind: short(kind), durable: true, ..Default::default() }.into()
        }
        ["bind", exchange, key, queue] => bind(exchange, key, queue),
        _ => return Err(StaticShovelError::UnknownDeclaration),
    })
}

/// Absent fields have the defaults of AMQP 0-9-1.
fn method(object: &Value) -> Parsed<Method> {
    let mut all = Fields::new(object)?;
    let fields = &mut all;
    let name = |fields: &mut Fields, key: &str| short(&fields.name(key).unwrap_or_default());
    let flag = |fields: &mut Fields, key: &str| fields.flag(key).unwrap_or(false);
    // Accept and ignore `nowait`: the shovel always waits for the reply.
    fields.flag("nowait");
    fields.number("ticket", 0, u16::MAX.into());
    fields.require("method");
    let arguments = fields.table("arguments");
    let method = match fields.word("method", &["queue.declare", "queue.bind", "exchange.declare", "exchange.bind"]) {
        Some("queue.bind") => Method::from(QueueBind {
            queue: name(fields, "queue"),
            exchange: name(fields, "exchange"),
            routing_key: name(fields, "routing_key"),
            arguments,
            ..Default::default()
        }),
        Some("exchange.declare") => Method::from(ExchangeDeclare {
            exchange: name(fields, "exchange"),
            kind: short(fields.name("type").as_deref().unwrap_or("direct")),
            passive: flag(fields, "passive"),
            durable: flag(fields, "durable"),
            auto_delete: flag(fields, "auto_delete"),
            internal: flag(fields, "internal"),
            arguments,
            ..Default::default()
        }),
        Some("exchange.bind") => Method::from(ExchangeBind {
            destination: name(fields, "destination"),
            source: name(fields, "source"),
            routing_key: name(fields, "routing_key"),
            arguments,
            ..Default::default()
        }),
        _ => Method::from(QueueDeclare {
            queue: name(fields, "queue"),
            passive: flag(fields, "passive"),
            durable: flag(fields, "durable"),
            exclusive: flag(fields, "exclusive"),
            auto_delete: flag(fields, "auto_delete"),
            arguments,
            ..Default::default()
        }),
    };
    all.finish(method)
}

/// A shovel with the declarations of its two ends. An empty source queue is the one that was declared last.
pub fn shovel(mut definition: Map<String, Value>, source: Vec<Method>, destination: Vec<Method>) -> Parsed<Shovel> {
    let declares_queue = source.iter().any(|method| matches!(method, Method::QueueDeclare(_)));
    let unnamed = definition.get_mut("src-queue").filter(|queue| declares_queue && **queue == "");
    // Use a placeholder name while parsing, because `Shovel::parse` rejects an empty queue name.
    let is_unnamed = unnamed.map(|queue| *queue = "unnamed".into()).is_some();
    let mut shovel = Shovel::parse(&Value::Object(definition))?;
    if is_unnamed {
        shovel.source.terminus = Terminus::Queue(String::new());
    }
    (shovel.source.declarations, shovel.destination.declarations) = (source, destination);
    Ok(shovel)
}

/// Declares, and returns the terminus with its queue named. As on an AMQP 0-9-1 channel, an empty name stands for the
/// queue that was declared last; an end inside the node has no channel to remember it.
pub(super) async fn apply(end: &mut dyn End, methods: &[Method], terminus: Terminus) -> Result<Terminus> {
    let mut last = ShortStr::default();
    for mut method in methods.iter().cloned() {
        if let Method::QueueBind(bind) = &mut method
            && bind.queue.is_empty()
        {
            bind.queue = last.clone();
            if bind.routing_key.is_empty() {
                bind.routing_key = last.clone();
            }
        }
        let declares_queue = matches!(method, Method::QueueDeclare(_));
        let reply = end.apply(vec![method]).await?;
        if declares_queue {
            last = reply.queue;
        }
    }
    Ok(match terminus {
        Terminus::Queue(name) if name.is_empty() => Terminus::Queue(last.to_string()),
        named => named,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declaration_in_json_has_every_field_of_its_method() {
        let text = r#"{"method": "queue.declare", "queue": "a b", "durable": true, "arguments": {"x-expires": 9}}"#;
        assert_eq!(
            parse(text).unwrap(),
            Method::from(durable_queue("a b", FieldTable::new().with("x-expires", 9_i64)))
        );
        assert!(parse(r#"{"method": "queue.declare", "durabel": true}"#).unwrap_err().to_string().contains("durabel"));
        assert!(parse(r#"{"method": "queue.purge"}"#).unwrap_err().to_string().contains("one of"));
    }
}
