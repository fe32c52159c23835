//! The parts of a message that filters can name.

use crate::amqp10::{Properties, Sections, Value};

const DEFAULT_PRIORITY: u8 = 4;

#[derive(Debug, Clone)]
pub enum Field {
    Priority,
    Property(for<'a> fn(Properties<'a>) -> Value<'a>),
    Application(String),
}

impl Field {
    /// A field of the properties section, by its name in the standard.
    pub fn property(name: &str) -> Option<Self> {
        Some(Field::Property(match name {
            "user-id" => |p| p.user_id.map_or(Value::Null, |id| Value::Binary(id.0)),
            "message-id" => |p| p.message_id,
            "to" => |p| p.to,
            "subject" => |p| p.subject,
            "reply-to" => |p| p.reply_to,
            "correlation-id" => |p| p.correlation_id,
            "content-type" => |p| p.content_type,
            "content-encoding" => |p| p.content_encoding,
            "absolute-expiry-time" => |p| p.absolute_expiry_time,
            "creation-time" => |p| p.creation_time,
            "group-id" => |p| p.group_id,
            "group-sequence" => |p| p.group_sequence,
            "reply-to-group-id" => |p| p.reply_to_group_id,
            _ => return None,
        }))
    }

    /// The field of a SQL identifier such as `p.subject`.
    pub fn qualified(section: &str, name: &str) -> Option<Self> {
        match section {
            "h" | "header" => (name == "priority").then_some(Field::Priority),
            "p" | "properties" => Field::property(&name.replace('_', "-")),
            "a" | "application_properties" => Some(Field::Application(name.to_owned())),
            _ => None,
        }
    }

    pub fn get<'a>(&self, message: &Sections<'a>) -> Option<Value<'a>> {
        match self {
            Field::Priority => Some(Value::Ubyte(message.header.priority.unwrap_or(DEFAULT_PRIORITY))),
            Field::Property(get) => Some(get(message.properties())),
            Field::Application(name) => message.application_properties.get(name),
        }
    }
}
