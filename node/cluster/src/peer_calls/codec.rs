//! The encodings of requests and replies.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Why a value cannot be encoded, or a payload decoded.
pub type Malformed = Box<dyn std::error::Error + Send + Sync>;

/// How a `T` is written on the wire.
pub struct Codec<T> {
    /// Writes one payload.
    pub encode: fn(&T) -> Result<Bytes, Malformed>,
    /// Reads one payload.
    pub decode: fn(Bytes) -> Result<T, Malformed>,
}

impl<T: Serialize + DeserializeOwned> Codec<T> {
    /// A JSON document.
    pub const JSON: Self = Codec {
        encode: |value| Ok(serde_json::to_vec(value)?.into()),
        decode: |payload| Ok(serde_json::from_slice(&payload)?),
    };
}

impl<T: prost::Message + Default> Codec<T> {
    /// A Protocol Buffers message.
    pub const PROTOBUF: Self =
        Codec { encode: |value| Ok(value.encode_to_vec().into()), decode: |payload| Ok(T::decode(payload)?) };
}

impl Codec<Bytes> {
    /// Bytes whose format belongs to another layer.
    pub const RAW: Self = Codec { encode: |bytes| Ok(bytes.clone()), decode: Ok };
}

impl Codec<u64> {
    /// Exactly eight bytes, the most significant first.
    pub const BIG_ENDIAN: Self = Codec {
        encode: |number| Ok(Bytes::copy_from_slice(&number.to_be_bytes())),
        decode: |payload| Ok(u64::from_be_bytes(payload[..].try_into()?)),
    };
}

/// These codecs accept any payload, so a later release can add content.
impl Codec<()> {
    /// No bytes.
    pub const EMPTY: Self = Codec { encode: |()| Ok(Bytes::new()), decode: |_| Ok(()) };
    /// The JSON document `{}`.
    pub const EMPTY_OBJECT: Self = Codec { encode: |()| Ok("{}".into()), ..Self::EMPTY };
    /// The JSON document `null`.
    pub const NULL: Self = Codec { encode: |()| Ok("null".into()), ..Self::EMPTY };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_wire<T: PartialEq + std::fmt::Debug>(codec: Codec<T>, value: T, wire: &'static [u8]) {
        assert_eq!((codec.encode)(&value).unwrap(), wire);
        assert_eq!((codec.decode)(wire.into()).unwrap(), value);
    }

    #[test]
    fn payloads_are_those_of_released_nodes() {
        assert_wire(Codec::JSON, 258_u64, b"258");
        assert_wire(Codec::PROTOBUF, 258_u64, &[8, 130, 2]);
        assert_wire(Codec::BIG_ENDIAN, 258, &[0, 0, 0, 0, 0, 0, 1, 2]);
        assert_wire(Codec::RAW, "abc".into(), b"abc");
        assert_wire(Codec::EMPTY, (), b"");
        assert_wire(Codec::EMPTY_OBJECT, (), b"{}");
        assert_wire(Codec::NULL, (), b"null");
    }
}
