//! Messages published with AMQP 1.0. The content holds the sections before the body; the body holds the encoded body
//! sections and the footer.

use std::collections::HashSet;

use bytes::{Bytes, BytesMut};

use super::annotations::MODIFIED;
use super::head::{DEAD_LETTERED, DURABLE, Fields, PROTOCOL_AMQP10};
use super::{Content, Format, Message};
use crate::amqp10::{Encode, Encoded, Header, Sections, Symbol, Value, descriptor, write_descriptor};
use crate::amqp091::Property;
use crate::table::{FieldValue, ValueRef};

/// The message annotation with further routing keys.
pub const CC_ANNOTATION: &str = "x-cc";

impl Message {
    /// A message published with AMQP 1.0, from its [parsed](Sections::parse) sections and the bytes of their `body`.
    /// Its head is built in `arena`.
    pub fn from_amqp10(
        arena: &mut BytesMut,
        exchange: &str,
        routing_key: &[u8],
        sections: &Sections<'_>,
        body: Bytes,
    ) -> Self {
        write_content(sections, arena);
        let content = arena.split();
        let fields = Fields {
            format: Format::Annotated,
            protocol: PROTOCOL_AMQP10,
            flags: if sections.header.durable == Some(true) { DURABLE } else { 0 },
            exchange: exchange.as_bytes(),
            routing_key,
            content: &content,
            annotations: &[],
        };
        let (head, layout) = fields.encode(arena);
        Message { head, layout, body }
    }

    /// The sections before the body, if it was published with AMQP 1.0.
    pub fn sections(&self) -> Option<Sections<'_>> {
        let Content::Amqp10(content) = self.content() else { return None };
        let mut sections = Sections::locate(content).ok()?;
        sections.header.durable = Some(self.is_persistent());
        Some(sections)
    }

    /// The dead-lettered form of an AMQP 1.0 message: readdressed and without its time to live. `None` for others.
    pub fn dead_lettered_amqp10(&self, exchange: &str, routing_key: &[u8], keep_cc: bool) -> Option<Self> {
        let mut sections = self.sections()?;
        let kept = sections.annotations.named().filter(|(name, _)| keep_cc || *name != CC_ANNOTATION);
        let annotations = Encoded::map(|map| kept.for_each(|(name, value)| map.entry(Symbol(name), value)));
        (sections.annotations, sections.header.ttl) = (annotations.as_map(), None);
        let fields = Fields { exchange: exchange.as_bytes(), routing_key, ..self.fields() };
        Some(self.with_sections(&sections, Fields { flags: fields.flags | DEAD_LETTERED, ..fields }))
    }

    /// The message with the annotations of `modified` outcomes: names with encoded AMQP 1.0 values. An AMQP 0-9-1
    /// message gets them as headers.
    pub fn modified<'a>(&self, annotations: impl IntoIterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let added = annotations.into_iter().filter_map(|(name, mut value)| {
            Some((std::str::from_utf8(name).ok()?, Value::read(&mut value).ok().filter(|v| v.check().is_ok())?))
        });
        let Some(mut sections) = self.sections() else {
            let short = added.filter(|(name, _)| u8::try_from(name.len()).is_ok());
            return self.with_modified_headers(short);
        };
        let mut all: Vec<(&str, Value<'_>)> = added.collect();
        all.extend(sections.annotations.named());
        let mut seen = HashSet::new();
        all.retain(|(name, _)| seen.insert(*name));
        let merged = Encoded::map(|map| all.iter().for_each(|(name, value)| map.entry(Symbol(name), value)));
        sections.annotations = merged.as_map();
        self.with_sections(&sections, self.fields())
    }

    /// Adds AMQP 1.0 values as headers. A header cannot hold a symbol, a UUID or a timestamp's milliseconds, so such
    /// values are also kept in [`MODIFIED`] for AMQP 1.0 consumers.
    fn with_modified_headers<'a>(&self, added: impl Iterator<Item = (&'a str, Value<'a>)>) -> Self {
        let mut annotations = self.annotations().to_table().unwrap_or_default();
        let mut originals = annotations.get(MODIFIED).and_then(FieldValue::as_table).cloned().unwrap_or_default();
        let mut headers = Vec::new();
        for (name, value) in added {
            let header = value.to_header();
            let original = Encoded::new(value).into_bytes();
            originals.remove(name);
            if Encoded::new(&header).into_bytes() != original {
                originals.push(name, FieldValue::ByteArray(original));
            }
            headers.push((name, header));
        }
        let message = self.with_headers(&headers);

        // Leave a legacy message in its format. It records its deaths in headers, which an annotated one does not.
        if self.format() == Format::Legacy {
            return message;
        }
        annotations.remove(MODIFIED);
        if !originals.is_empty() {
            annotations.push(MODIFIED, originals);
        }
        message.with_annotations(&annotations)
    }

    /// The counterpart of an AMQP 0-9-1 property that exchanges can hash, if it was published with AMQP 1.0.
    pub fn amqp10_property(&self, property: Property) -> Option<ValueRef<'_>> {
        let properties = self.sections()?.properties();
        let value = match property {
            Property::MessageId => properties.message_id,
            Property::CorrelationId => properties.correlation_id,
            Property::Timestamp => properties.creation_time,
            _ => Value::Null,
        };
        match value {
            Value::Null => None,
            Value::Uuid(id) => Some(ValueRef::I64(uuid::Uuid::from_bytes(id).as_u64_pair().1 as i64)),
            other => other.as_field_ref(),
        }
    }

    /// A scalar message annotation or application property.
    pub(super) fn amqp10_header(&self, name: &str) -> Option<ValueRef<'_>> {
        let sections = self.sections()?;
        sections.annotations.get(name).or_else(|| sections.application_properties.get(name))?.as_field_ref()
    }

    fn with_sections(&self, sections: &Sections<'_>, fields: Fields<'_>) -> Self {
        let mut content = BytesMut::new();
        write_content(sections, &mut content);
        self.with_fields(Fields { content: &content, ..fields })
    }
}

/// Durability is a flag of the head, so most messages store no header.
fn write_content(sections: &Sections<'_>, out: &mut BytesMut) {
    let header = Header { priority: sections.header.priority, ttl: sections.header.ttl, ..Header::default() };
    if header != Header::default() {
        header.encode(out);
    }
    if !sections.annotations.is_empty() {
        write_descriptor(out, descriptor::MESSAGE_ANNOTATIONS);
        sections.annotations.encode(out);
    }
    out.extend_from_slice(sections.bare);
}
