//! Composite types (section 1.4): described lists with typed fields.

use super::value::{DecodeError, Map, Value};

/// A field of type `symbol`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Symbol<'a>(pub &'a str);

/// A field of type `binary`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Binary<'a>(pub &'a [u8]);

/// The type of a field. Null is accepted by `Option` and `Value`, and stands for `false` and the empty map.
pub trait Decode<'a>: Sized {
    /// Converts a value, and checks what is nested in it.
    fn decode(value: Value<'a>) -> Result<Self, DecodeError>;
}

macro_rules! decode {
    ($($type:ty { $($pattern:pat => $result:expr),* })*) => {$(
        impl<'a> Decode<'a> for $type {
            #[inline(always)]
            fn decode(value: Value<'a>) -> Result<Self, DecodeError> {
                match value {
                    $($pattern => Ok($result),)*
                    _ => Err(DecodeError::WrongType),
                }
            }
        }
    )*};
}
pub(super) use decode;

decode! {
    bool { Value::Bool(v) => v, Value::Null => false }
    u8 { Value::Ubyte(v) => v }
    u16 { Value::Ushort(v) => v }
    u32 { Value::Uint(v) => v }
    u64 { Value::Ulong(v) => v }
    &'a str { v @ Value::String(_) => v.as_str().ok_or(DecodeError::WrongType)? }
    Symbol<'a> { v @ Value::Symbol(_) => Symbol(v.as_str().ok_or(DecodeError::WrongType)?) }
    Binary<'a> { Value::Binary(v) => Binary(v) }
    Map<'a> { v @ Value::Map(map) => v.check().map(|()| map)?, Value::Null => Map::default() }
}

impl<'a> Decode<'a> for Value<'a> {
    #[inline(always)]
    fn decode(value: Value<'a>) -> Result<Self, DecodeError> {
        value.check().map(|()| value)
    }
}

impl<'a, T: Decode<'a>> Decode<'a> for Option<T> {
    #[inline(always)]
    fn decode(value: Value<'a>) -> Result<Self, DecodeError> {
        if matches!(value, Value::Null) { Ok(None) } else { T::decode(value).map(Some) }
    }
}

/// Defines structs with their codecs. Fields are in wire order.
macro_rules! composites {
    ($($(#[$doc:meta])* $name:ident $(<$a:lifetime>)? = $code:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Default)]
        #[allow(missing_docs, reason = "fields have the names and meanings of the standard")]
        pub struct $name $(<$a>)? { $(pub $field: $type),* }

        #[allow(unused, reason = "some composites have no fields")]
        impl<'a> $name $(<$a>)? {
            #[inline]
            pub(super) fn from_fields(list: Value<'a>) -> Result<Self, DecodeError> {
                let Value::List(mut list) = list else { return Err(DecodeError::WrongType) };
                Ok($name { $($field: Decode::decode(list.field()?).map_err(|error| match error {
                    DecodeError::WrongType => DecodeError::Field(stringify!($field)),
                    other => other,
                })?),* })
            }
        }

        impl<'a> Decode<'a> for $name $(<$a>)? {
            fn decode(value: Value<'a>) -> Result<Self, DecodeError> {
                match value.described() {
                    Some((descriptor::$code, list)) => Self::from_fields(list),
                    _ => Err(DecodeError::WrongType),
                }
            }
        }

        #[allow(unused, reason = "some composites have no fields")]
        impl $(<$a>)? Encode for $name $(<$a>)? {
            #[inline]
            fn encode(&self, out: &mut bytes::BytesMut) {
                let defaults: &[bool] = &[$(self.$field.is_default()),*];
                let count = defaults.iter().rposition(|default| !default).map_or(0, |last| last as u32 + 1);
                super::encode::write_descriptor(out, descriptor::$code);
                super::encode::write_compound(out, 0xc0, |out| {
                    let mut fields = 0..count;
                    $(if fields.next().is_some() {
                        self.$field.encode(out);
                    })*
                    count
                });
            }
        }
    )*};
}
pub(super) use composites;

/// The numeric descriptors of the standard's types.
pub mod descriptor {
    macro_rules! descriptors {
        ($($name:ident = $code:literal $symbol:literal,)*) => {
            $(#[doc = concat!("`amqp:", $symbol, "`")] pub const $name: u64 = $code;)*

            /// The number for a symbolic descriptor.
            pub fn from_name(name: &[u8]) -> Option<u64> {
                match std::str::from_utf8(name.strip_prefix(b"amqp:")?).ok()? {
                    $($symbol => Some($code),)*
                    _ => None,
                }
            }
        };
    }

    descriptors! {
        OPEN = 0x10 "open:list",
        BEGIN = 0x11 "begin:list",
        ATTACH = 0x12 "attach:list",
        FLOW = 0x13 "flow:list",
        TRANSFER = 0x14 "transfer:list",
        DISPOSITION = 0x15 "disposition:list",
        DETACH = 0x16 "detach:list",
        END = 0x17 "end:list",
        CLOSE = 0x18 "close:list",
        ERROR = 0x1d "error:list",
        RECEIVED = 0x23 "received:list",
        ACCEPTED = 0x24 "accepted:list",
        REJECTED = 0x25 "rejected:list",
        RELEASED = 0x26 "released:list",
        MODIFIED = 0x27 "modified:list",
        SOURCE = 0x28 "source:list",
        TARGET = 0x29 "target:list",
        DELETE_ON_CLOSE = 0x2b "delete-on-close:list",
        COORDINATOR = 0x30 "coordinator:list",
        SASL_MECHANISMS = 0x40 "sasl-mechanisms:list",
        SASL_INIT = 0x41 "sasl-init:list",
        SASL_CHALLENGE = 0x42 "sasl-challenge:list",
        SASL_RESPONSE = 0x43 "sasl-response:list",
        SASL_OUTCOME = 0x44 "sasl-outcome:list",
        HEADER = 0x70 "header:list",
        DELIVERY_ANNOTATIONS = 0x71 "delivery-annotations:map",
        MESSAGE_ANNOTATIONS = 0x72 "message-annotations:map",
        PROPERTIES = 0x73 "properties:list",
        APPLICATION_PROPERTIES = 0x74 "application-properties:map",
        DATA = 0x75 "data:binary",
        AMQP_SEQUENCE = 0x76 "amqp-sequence:list",
        AMQP_VALUE = 0x77 "amqp-value:*",
        FOOTER = 0x78 "footer:map",
    }
}
