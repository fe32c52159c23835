//! The definition of a shovel.

use std::time::Duration;

use serde_json::Value;
use warren_client::Uri;
use warren_proto::amqp10::address::Address;
use warren_proto::amqp091::{FieldTable, Method};

use crate::end::Protocol;
use crate::fields::{Fields, Parsed};
use crate::problem::{Adjustment, Problem};
use crate::pump::AckMode;
use crate::rewrite::{SectionChanges, set_basic_property, set_property};
use crate::unroutable::OnUnroutable;

/// The key that says what becomes of a message without a route.
const UNROUTABLE: &str = "dest-unroutable";

const ALIASES: [(&str, &str); 5] = [
    ("delete-after", "src-delete-after"),
    ("prefetch-count", "src-prefetch-count"),
    ("add-forward-headers", "dest-add-forward-headers"),
    ("add-timestamp-header", "dest-add-timestamp-header"),
    ("publish-properties", "dest-publish-properties"),
];

#[derive(Clone, Copy, PartialEq)]
pub enum DeleteAfter {
    Never,
    QueueLength,
    Count(u64),
}

/// What is consumed from or published to.
#[derive(Clone)]
pub enum Terminus {
    Queue(String),
    /// At a destination, a part that is absent is the message's own.
    Exchange {
        name: Option<String>,
        key: Option<String>,
    },
    Address(String),
}

impl Terminus {
    /// The queue or exchange that an address of RabbitMQ's format stands for.
    pub fn resolved(&self) -> Terminus {
        let Terminus::Address(address) = self else { return self.clone() };
        match Address::parse(address) {
            Some(Address::Queue(name)) => Terminus::Queue(name.into()),
            Some(Address::Exchange(name, key)) => Terminus::Exchange { name: Some(name.into()), key: Some(key.into()) },
            None => self.clone(),
        }
    }

    /// Its keys in a definition, without their prefix, and their values.
    pub fn fields(&self) -> Vec<(&'static str, &String)> {
        match self {
            Terminus::Queue(name) => vec![("queue", name)],
            Terminus::Address(address) => vec![("address", address)],
            Terminus::Exchange { name, key } => {
                name.iter().map(|name| ("exchange", name)).chain(key.iter().map(|key| ("exchange-key", key))).collect()
            }
        }
    }
}

#[derive(Clone)]
pub struct Side {
    pub protocol: Protocol,
    pub uris: Vec<Uri>,
    pub terminus: Terminus,
    pub queue_arguments: FieldTable,
    pub predeclared: Option<bool>,
    /// Those of a static shovel.
    pub declarations: Vec<Method>,
}

impl Side {
    /// Whether one of its URIs has the broker and virtual host that `uri` has under `protocol`.
    pub fn has_address(&self, protocol: Protocol, uri: &Uri) -> bool {
        self.uris.iter().any(|own| self.protocol.address(own) == protocol.address(uri))
    }

    fn read(fields: &mut Fields, prefix: &str) -> Side {
        let key = |name: &str| format!("{prefix}-{name}");
        let protocol = match fields.word(&key("protocol"), &["amqp091", "amqp10", "local"]) {
            Some("amqp10") => Protocol::Amqp10,
            Some("local") => Protocol::Local,
            _ => Protocol::Amqp091,
        };
        let uris = fields.uris(&key("uri"));
        let (terminus, queue_arguments) = if protocol == Protocol::Amqp10 {
            fields.require(&key("address"));
            let address = fields.take(&key("address"), "a string", |value| value.as_str().map(str::to_owned));
            (Terminus::Address(address.unwrap_or_default()), FieldTable::new())
        } else {
            (queue_or_exchange(fields, prefix), fields.table(&key("queue-args")))
        };
        if matches!(terminus.resolved(), Terminus::Address(_)) && uris.iter().any(|uri| protocol.is_local(uri)) {
            fields.problem(Problem::InvalidLocalAddress { prefix: prefix.to_owned() });
        }
        Side {
            protocol,
            uris,
            terminus,
            queue_arguments,
            predeclared: fields.flag(&key("predeclared")),
            declarations: Vec::new(),
        }
    }
}

fn queue_or_exchange(fields: &mut Fields, prefix: &str) -> Terminus {
    let [queue, name, key] = ["queue", "exchange", "exchange-key"].map(|key| fields.name(&format!("{prefix}-{key}")));
    // As in RabbitMQ, the routing key is ignored if a queue is given.
    let Some(queue) = queue else { return Terminus::Exchange { name, key } };
    if name.is_some() {
        fields.problem(Problem::ExchangeWithQueue { prefix: prefix.to_owned() });
    }
    if queue.is_empty() {
        fields.problem(Problem::EmptyQueue { prefix: prefix.to_owned() });
    }
    Terminus::Queue(queue)
}

#[derive(Clone)]
pub struct Shovel {
    /// The JSON from which this shovel was parsed.
    pub definition: Value,
    pub source: Side,
    pub destination: Side,
    pub ack_mode: AckMode,
    pub on_unroutable: OnUnroutable,
    /// Zero means never.
    pub reconnect_delay: Duration,
    pub prefetch: u16,
    pub delete_after: DeleteAfter,
    pub lifetime: Option<Duration>,
    pub consumer_name: Option<String>,
    pub consumer_arguments: FieldTable,
    pub forward_headers: bool,
    pub timestamp_header: bool,
    pub basic_properties: FieldTable,
    pub sections: SectionChanges,
    pub adjustments: Vec<Adjustment>,
}

impl Shovel {
    pub fn parse(value: &Value) -> Parsed<Shovel> {
        let mut fields = Fields::new(value)?;
        ALIASES.iter().for_each(|(old, key)| fields.alias(old, key));
        let no_ack = fields.peek("ack-mode").is_some_and(|mode| mode == "no-ack");
        // These two only protect the shovel from deletion.
        fields.flag("internal");
        fields.table("internal_owner");
        let mut shovel = Shovel {
            definition: value.clone(),
            source: Side::read(&mut fields, "src"),
            destination: Side::read(&mut fields, "dest"),
            ack_mode: fields.ack_mode(),
            on_unroutable: OnUnroutable::Keep,
            reconnect_delay: fields.reconnect_delay(),
            prefetch: fields.prefetch("src-prefetch-count"),
            delete_after: fields
                .take("src-delete-after", "never, queue-length or a count", delete_after)
                .unwrap_or(DeleteAfter::Never),
            lifetime: fields.seconds("src-delete-after-duration", 1),
            consumer_name: fields.name("src-consumer-name").filter(|name| !name.is_empty()),
            consumer_arguments: fields.table("src-consumer-args"),
            forward_headers: fields.flag("dest-add-forward-headers").unwrap_or(false),
            timestamp_header: fields.flag("dest-add-timestamp-header").unwrap_or(false),
            basic_properties: fields.table("dest-publish-properties"),
            sections: SectionChanges {
                annotations: fields.table("dest-message-annotations"),
                properties: fields.table("dest-properties"),
                application_properties: fields.table("dest-application-properties"),
            },
            adjustments: fields.take_adjustments(),
        };
        if no_ack && matches!(shovel.delete_after, DeleteAfter::Count(_)) {
            fields.problem(Problem::CountWithoutAcks);
        }
        shovel.on_unroutable = shovel.read_unroutable(&mut fields);
        shovel.check_source(&mut fields);
        shovel.skip_unknown_names();
        shovel.check_properties(&mut fields);
        fields.finish(shovel)
    }

    fn read_unroutable(&self, fields: &mut Fields) -> OnUnroutable {
        let is_to_queue = matches!(self.destination.terminus.resolved(), Terminus::Queue(_));
        let awaits_confirms = self.ack_mode == AckMode::OnConfirm;
        match fields.word(UNROUTABLE, &["keep", "drop"]) {
            Some("drop") if is_to_queue => fields.problem(Problem::DropWithQueue),
            Some("drop") => return OnUnroutable::Drop,
            Some(_) if !awaits_confirms => fields.problem(Problem::KeepWithoutConfirms),
            // The owner has chosen to let go of a message before it is known where it went.
            None if !awaits_confirms && self.destination.protocol != Protocol::Amqp10 => return OnUnroutable::Drop,
            Some(_) | None => {}
        }
        OnUnroutable::Keep
    }

    fn check_source(&self, fields: &mut Fields) {
        if matches!(self.source.terminus, Terminus::Exchange { name: None, .. }) {
            fields.problem(Problem::NoSource);
        }
        if self.source.protocol != Protocol::Amqp10 {
            return;
        }
        if self.delete_after == DeleteAfter::QueueLength {
            fields.problem(Problem::QueueLengthUnsupported);
        }
        for (name, _) in
            self.consumer_arguments.iter().filter(|(name, _)| !["x-priority", "x-stream-offset"].contains(name))
        {
            fields.problem(Problem::UnsupportedConsumerArgument { name: name.to_owned() });
        }
    }

    /// Leaves out the properties that AMQP 1.0 lacks, and the annotations whose names it reserves.
    fn skip_unknown_names(&mut self) {
        for (name, value) in std::mem::take(&mut self.sections.properties).iter() {
            // A value that is no string stays and is refused, as in RabbitMQ.
            if value.as_str().is_some() && set_property(&mut Default::default(), name, value).is_none() {
                self.adjustments.push(Adjustment::UnknownProperty { name: name.to_owned() });
            } else {
                self.sections.properties.push(name, value.clone());
            }
        }

        for (name, value) in std::mem::take(&mut self.sections.annotations).iter() {
            if name.starts_with("x-") {
                self.sections.annotations.push(name, value.clone());
            } else {
                self.adjustments.push(Adjustment::ReservedAnnotation { name: name.to_owned() });
            }
        }
    }

    fn check_properties(&self, fields: &mut Fields) {
        for (name, value) in self.basic_properties.iter() {
            if set_basic_property(&mut Default::default(), name, value).is_none() {
                fields.problem(Problem::InvalidPublishProperty { name: name.to_owned() });
            }
        }
        for (name, value) in self.sections.properties.iter() {
            if set_property(&mut Default::default(), name, value).is_none() {
                fields.problem(Problem::InvalidProperty { name: name.to_owned() });
            }
        }
    }
}

fn delete_after(value: &Value) -> Option<DeleteAfter> {
    match value.as_str() {
        Some("never") => Some(DeleteAfter::Never),
        Some("queue-length") => Some(DeleteAfter::QueueLength),
        _ => value.as_u64().map(DeleteAfter::Count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_takes_precedence_over_an_exchange_key() {
        let definition = serde_json::json!({
            "src-uri": "amqp://", "src-queue": "a", "src-exchange-key": "k",
            "dest-uri": "amqp://", "dest-queue": "b", "dest-exchange-key": "k",
        });
        let shovel = Shovel::parse(&definition).unwrap();
        assert_eq!(shovel.source.terminus.fields(), [("queue", &"a".to_owned())]);
        assert_eq!(shovel.destination.terminus.fields(), [("queue", &"b".to_owned())]);
    }

    #[test]
    fn an_unroutable_message_is_dropped_only_by_its_owners_choice() {
        let parse = |keys: &[(&str, &str)]| {
            let mut definition = serde_json::json!({"src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://"});
            keys.iter().for_each(|(key, value)| definition[*key] = (*value).into());
            Shovel::parse(&definition).ok().map(|shovel| shovel.on_unroutable)
        };
        assert_eq!(parse(&[]), Some(OnUnroutable::Keep));
        assert_eq!(parse(&[(UNROUTABLE, "drop")]), Some(OnUnroutable::Drop));
        assert_eq!(parse(&[("ack-mode", "on-publish")]), Some(OnUnroutable::Drop));
        assert_eq!(parse(&[(UNROUTABLE, "keep"), ("ack-mode", "on-publish")]), None);
        assert_eq!(parse(&[(UNROUTABLE, "drop"), ("dest-queue", "b")]), None);
    }

    #[test]
    fn what_cannot_apply_is_skipped_or_lowered() {
        let mut definition = serde_json::json!({
            "src-uri": "amqp://", "src-queue": "a", "dest-uri": "amqp://", "dest-queue": "b",
            "src-prefetch-count": 100_000,
            "dest-properties": {"region": "eu", "subject": "s"},
            "dest-message-annotations": {"plain": "a", "x-kept": "b"},
        });
        let shovel = Shovel::parse(&definition).unwrap();
        assert_eq!(shovel.prefetch, u16::MAX);
        assert_eq!(shovel.sections.properties, FieldTable::new().with("subject", "s"));
        assert_eq!(shovel.sections.annotations, FieldTable::new().with("x-kept", "b"));
        assert_eq!(shovel.adjustments.len(), 3);

        definition["dest-properties"]["subject"] = 5.into();
        assert!(Shovel::parse(&definition).is_err());
    }
}
