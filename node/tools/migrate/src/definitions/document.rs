//! RabbitMQ's definitions format, read and written one object at a time.

use std::fmt;
use std::io::{self, Write};

use serde::Deserializer;
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::defaults::Origin;
use super::{Definitions, Key, Kind, normalize};
use crate::error::{Error, Result};

/// Reads the definitions of a whole cluster, which `origin` sent.
pub fn parse(bytes: &[u8], origin: &str) -> Result<Definitions> {
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let parsed = reader.deserialize_map(Document).and_then(|definitions| reader.end().map(|()| definitions));
    parsed.map_err(|error| Error::Document { origin: origin.to_owned(), line: error.line(), column: error.column() })
}

/// Whether a document is from a RabbitMQ whose quorum queues deliver two high-priority messages for each normal one.
pub fn has_fair_priorities(bytes: &[u8]) -> bool {
    is_from_rabbitmq(bytes, &["4.0.", "4.1.", "4.2."])
}

/// Whether a document was exported by RabbitMQ before 4.3, whose programs may rely on rules that have changed since.
pub fn has_older_rules(bytes: &[u8]) -> bool {
    is_from_rabbitmq(bytes, &["3.", "4.0.", "4.1.", "4.2."])
}

/// The broker that exported a document.
pub fn origin(bytes: &[u8]) -> Origin {
    match serde_json::from_slice::<Exporter>(bytes) {
        Ok(exporter) if exporter.is_warren() => Origin::Warren,
        Ok(exporter) if exporter.rabbitmq_version.starts_with("3.") => Origin::RabbitMq3,
        _ => Origin::RabbitMq4,
    }
}

fn is_from_rabbitmq(bytes: &[u8], versions: &[&str]) -> bool {
    serde_json::from_slice::<Exporter>(bytes).is_ok_and(|exporter| {
        !exporter.is_warren() && versions.iter().any(|series| exporter.rabbitmq_version.starts_with(series))
    })
}

#[derive(serde::Deserialize)]
struct Exporter {
    rabbitmq_version: String,
    product_name: Option<String>,
}

impl Exporter {
    fn is_warren(&self) -> bool {
        self.product_name.as_deref() == Some("Warren")
    }
}

/// Writes objects, which are sorted by kind, one to a line.
pub fn write<'a>(objects: impl IntoIterator<Item = (&'a Key, &'a Value)>, out: &mut dyn Write) -> io::Result<()> {
    let mut objects = objects.into_iter().peekable();
    write!(out, "{{\n  \"rabbitmq_definition_format\": \"cluster\"")?;
    for (kind, section) in Kind::SECTIONS {
        write!(out, ",\n  \"{section}\": [")?;
        let mut separator = "";
        while let Some((key, body)) = objects.next_if(|(key, _)| key.kind == kind) {
            let mut object = key.with(body);
            if kind == Kind::Vhost {
                // Write these fields both at the top level and under `metadata`, because RabbitMQ versions read them
                // from different places.
                object["metadata"] = body.clone();
            }
            write!(out, "{separator}\n    {object}")?;
            separator = ",";
        }
        write!(out, "\n  ]")?;
    }
    debug_assert!(objects.next().is_none(), "objects are sorted by kind");
    writeln!(out, "\n}}")
}

struct Document;

impl<'de> Visitor<'de> for Document {
    type Value = Definitions;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("definitions")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Definitions, A::Error> {
        let mut definitions = Definitions::new();
        let mut missing = Vec::from(Kind::SECTIONS);
        while let Some(name) = map.next_key::<String>()? {
            match missing.iter().position(|(_, section)| *section == name) {
                Some(at) => map.next_value_seed(Section(missing.remove(at).0, &mut definitions))?,
                None => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        // Require every section. Otherwise any JSON object, such as a proxy's error, would read as "everything was
        // deleted".
        missing.first().map_or(Ok(definitions), |(_, section)| Err(A::Error::missing_field(section)))
    }
}

struct Section<'a>(Kind, &'a mut Definitions);

impl<'de> DeserializeSeed<'de> for Section<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Section<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of objects")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut objects: A) -> Result<(), A::Error> {
        while let Some(object) = objects.next_element()? {
            normalize::insert(self.1, self.0, object).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}
