//! Headers exchanges: binding arguments against message headers.

use std::sync::Arc;

use warren_proto::amqp091::{FieldValue, PropertiesRef, Property, TableRef, ValueRef};
use warren_proto::message::Message;

use super::destinations::Destination;
use crate::records::BindingChange;
use crate::tree::ordered_map::OrderedMap;

/// Where a message's headers are found by name.
pub trait HeaderLookup {
    /// The header of this name.
    fn header(&self, name: &str) -> Option<ValueRef<'_>>;

    /// Like [`Self::header`], for a name that need not be UTF-8.
    fn raw_header(&self, name: &[u8]) -> Option<ValueRef<'_>> {
        self.header(std::str::from_utf8(name).ok()?)
    }

    /// Whether there is such a header, even if its value has no type of a field table.
    fn has_header(&self, name: &str) -> bool {
        self.header(name).is_some()
    }

    /// The timestamp or a text property, for exchanges that hash one.
    fn property(&self, _property: Property) -> Option<ValueRef<'_>> {
        None
    }

    /// The [exact key](warren_proto::mqtt::topic) of an MQTT topic that has a dot within a level.
    fn dotted_mqtt_key(&self) -> Option<&[u8]> {
        None
    }
}

impl HeaderLookup for PropertiesRef<'_> {
    fn header(&self, name: &str) -> Option<ValueRef<'_>> {
        self.headers()?.get(name)
    }

    fn raw_header(&self, name: &[u8]) -> Option<ValueRef<'_>> {
        self.headers()?.get_raw(name)
    }

    fn property(&self, property: Property) -> Option<ValueRef<'_>> {
        property_value(self, property)
    }
}

impl HeaderLookup for Message {
    fn has_header(&self, name: &str) -> bool {
        let in_sections = || {
            self.sections().and_then(|all| all.annotations.get(name).or_else(|| all.application_properties.get(name)))
        };
        Message::header(self, name).is_some() || in_sections().is_some()
    }

    fn header(&self, name: &str) -> Option<ValueRef<'_>> {
        Message::header(self, name)
    }

    fn raw_header(&self, name: &[u8]) -> Option<ValueRef<'_>> {
        match std::str::from_utf8(name) {
            Ok(name) => Message::header(self, name),
            Err(_) => self.headers()?.get_raw(name),
        }
    }

    fn property(&self, property: Property) -> Option<ValueRef<'_>> {
        property_value(&self.properties(), property).or_else(|| self.amqp10_property(property))
    }

    fn dotted_mqtt_key(&self) -> Option<&[u8]> {
        Message::dotted_mqtt_key(self)
    }
}

fn property_value<'a>(properties: &PropertiesRef<'a>, property: Property) -> Option<ValueRef<'a>> {
    match property {
        Property::Timestamp => properties.timestamp().map(ValueRef::Timestamp),
        _ => properties.bytes(property).map(ValueRef::LongStr),
    }
}

impl HeaderLookup for TableRef<'_> {
    fn header(&self, name: &str) -> Option<ValueRef<'_>> {
        self.get(name)
    }

    fn raw_header(&self, name: &[u8]) -> Option<ValueRef<'_>> {
        self.get_raw(name)
    }
}

/// A destination and a binding key.
type Place = (Destination, Arc<[u8]>);

/// The bindings, by destination and key; each holds one matcher for each table of arguments.
#[derive(Clone, Debug)]
pub(super) struct Headers<C = Matcher>(OrderedMap<Place, ByArguments<C>>);

type ByArguments<C> = OrderedMap<Arc<[u8]>, Arc<C>>;

/// What a binding's arguments ask of a message's headers.
pub(super) trait Condition {
    fn of(arguments: &[u8]) -> Self;
    fn matches(&self, headers: &dyn HeaderLookup) -> bool;
}

impl<C> Default for Headers<C> {
    fn default() -> Self {
        Headers(OrderedMap::default())
    }
}

impl<C: Condition> Headers<C> {
    pub(super) fn change(&mut self, destination: Destination, change: &BindingChange) {
        let place = (destination, change.of.key.clone());
        // Remove the entry first. Inserting under an equal key would keep the old key, which holds the outdated
        // destination.
        let mut matchers = self.0.remove(&place).unwrap_or_default();
        if change.is_bound {
            change.removed.iter().for_each(|table| drop(matchers.remove(table)));
            change.added.iter().for_each(|table| drop(matchers.insert(Arc::clone(table), Arc::new(C::of(table)))));
            self.0.insert(place, matchers);
        }
    }

    pub(super) fn for_each_match<'a>(
        &'a self,
        headers: Option<&dyn HeaderLookup>,
        found: &mut impl FnMut(&'a Destination),
    ) {
        let headers = headers.unwrap_or(&NoHeaders);
        for ((destination, _), matchers) in self.0.iter() {
            if matchers.values().any(|matcher| matcher.matches(headers)) {
                found(destination);
            }
        }
    }
}

struct NoHeaders;

impl HeaderLookup for NoHeaders {
    fn header(&self, _: &str) -> Option<ValueRef<'_>> {
        None
    }
}

/// One binding's arguments, ready to compare.
#[derive(Clone, Debug)]
pub(super) struct Matcher {
    /// One field that agrees is enough.
    any: bool,
    fields: Box<[(Box<[u8]>, FieldValue)]>,
}

impl Condition for Matcher {
    /// Arguments that cannot be read match nothing: a declare refuses them, an import may not.
    fn of(arguments: &[u8]) -> Self {
        let nothing = Matcher { any: true, fields: Box::default() };
        let Ok(table) = TableRef::new(arguments).to_table() else {
            return nothing;
        };
        let mode = table.get("x-match").and_then(|mode| mode.as_str()).unwrap_or("all");
        let (any, with_x) = match mode {
            "all" => (false, false),
            "any" => (true, false),
            "all-with-x" => (false, true),
            "any-with-x" => (true, true),
            _ => return nothing,
        };
        let ignored = |name: &str| {
            if with_x { name == "x-match" } else { name.starts_with("x-") }
        };
        let tested = table.into_iter().filter(|(name, _)| !ignored(name));
        Matcher { any, fields: tested.map(|(name, value)| (name.as_bytes().into(), value)).collect() }
    }

    /// With no field to test, `all` matches every message and `any` none.
    fn matches(&self, headers: &dyn HeaderLookup) -> bool {
        let agrees = |(name, expected): &(Box<[u8]>, FieldValue)| match headers.raw_header(name) {
            Some(value) => is_match(expected, value),
            None => false,
        };
        if self.any { self.fields.iter().any(agrees) } else { self.fields.iter().all(agrees) }
    }
}

/// Void asks only that the header is there. Clients differ in whether they send text as a string or as a byte array, so
/// those two compare by their bytes.
fn is_match(expected: &FieldValue, header: ValueRef<'_>) -> bool {
    match (expected, header) {
        (FieldValue::Void, _) => true,
        (
            FieldValue::LongStr(own) | FieldValue::ByteArray(own),
            ValueRef::LongStr(bytes) | ValueRef::ByteArray(bytes),
        ) => own[..] == *bytes,
        (FieldValue::Array(_) | FieldValue::Table(_), _) => {
            header.to_value().is_ok_and(|value| expected.equivalent(&value))
        }
        _ => expected.matches(header),
    }
}
