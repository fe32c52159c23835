//! Writes values in their shortest encoding.

use bytes::{BufMut, BytesMut};

use super::composite::{Binary, Symbol};
use super::value::{List, Map, Value};

/// Something with an AMQP 1.0 encoding.
pub trait Encode {
    /// Appends the constructor and the value.
    fn encode(&self, out: &mut BytesMut);

    /// Whether a composite may omit it as a trailing field.
    fn is_default(&self) -> bool {
        false
    }
}

/// An owned encoding, to build the compound values that performatives borrow.
#[derive(Debug, Clone, Default)]
pub struct Encoded(BytesMut);

impl Encoded {
    /// The one value that `write` writes.
    pub fn with(write: impl FnOnce(&mut BytesMut)) -> Self {
        let mut out = BytesMut::new();
        write(&mut out);
        Encoded(out)
    }

    /// The encoding of `value`.
    pub fn new(value: impl Encode) -> Self {
        Self::with(|out| value.encode(out))
    }

    /// An array of symbols.
    pub fn symbols<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self::with(|out| write_array(out, names.into_iter().map(|name| Value::Symbol(name.as_bytes()))))
    }

    /// A map.
    pub fn map(write: impl FnOnce(&mut MapWriter<'_>)) -> Self {
        Self::with(|out| write_map(out, write))
    }

    /// The value; null if nothing was written.
    pub fn value(&self) -> Value<'_> {
        Value::read(&mut &self.0[..]).unwrap_or_default()
    }

    /// The value if it is a map, and otherwise an empty map.
    pub fn as_map(&self) -> Map<'_> {
        if let Value::Map(map) = self.value() { map } else { Map::default() }
    }

    /// The bytes.
    pub fn into_bytes(self) -> bytes::Bytes {
        self.0.freeze()
    }
}

/// Adds entries to a map; see [`write_map`].
pub struct MapWriter<'a> {
    out: &'a mut BytesMut,
    count: u32,
}

impl MapWriter<'_> {
    /// Adds an entry.
    pub fn entry(&mut self, key: impl Encode, value: impl Encode) {
        value.encode(self.key(key));
    }

    /// Adds a key. Exactly one value must be written to the buffer that is returned.
    pub fn key(&mut self, key: impl Encode) -> &mut BytesMut {
        self.count += 2;
        key.encode(self.out);
        self.out
    }
}

/// Begins a described value.
#[inline]
pub fn write_descriptor(out: &mut BytesMut, code: u64) {
    if let Ok(code) = u8::try_from(code) {
        out.extend_from_slice(&[0, 0x53, code]);
    } else {
        out.put_u8(0);
        code.encode(out);
    }
}

/// Writes a map.
pub fn write_map(out: &mut BytesMut, write: impl FnOnce(&mut MapWriter<'_>)) {
    write_compound(out, 0xc1, |out| {
        let mut map = MapWriter { out, count: 0 };
        write(&mut map);
        map.count
    });
}

/// Writes a list.
pub fn write_list(out: &mut BytesMut, items: impl IntoIterator<Item = impl Encode>) {
    write_compound(out, 0xc0, |out| items.into_iter().map(|item| item.encode(out)).fold(0, |count, ()| count + 1));
}

/// Writes an array of strings, of symbols or of maps. Items of another type than the first are left out.
pub fn write_array<'a>(out: &mut BytesMut, items: impl IntoIterator<Item = Value<'a>>) {
    let parts = |item| match item {
        Value::String(text) => Some((0xb1, None, text)),
        Value::Symbol(text) => Some((0xb3, None, text)),
        Value::Map(Map(List { count, bytes })) => Some((0xd1, Some(count), bytes)),
        _ => None,
    };
    let mut items = items.into_iter().filter_map(parts).peekable();
    let code = items.peek().map_or(0xb3, |item| item.0);
    write_compound(out, 0xe0, |out| {
        out.put_u8(code);
        let mut written = 0;
        for (_, count, bytes) in items.filter(|item| item.0 == code) {
            out.put_u32(bytes.len() as u32 + count.map_or(0, |_| 4));
            count.into_iter().for_each(|count| out.put_u32(count));
            out.extend_from_slice(bytes);
            written += 1;
        }
        written
    });
}

/// Writes a compound with one-byte size and count, and widens them if needed. `write` returns the count.
#[inline]
pub(super) fn write_compound(out: &mut BytesMut, code: u8, write: impl FnOnce(&mut BytesMut) -> u32) {
    let at = out.len();
    out.extend_from_slice(&[code, 0, 0]);
    let count = write(out);
    let len = out.len() - at - 3;
    if count == 0 && code == 0xc0 {
        out[at] = 0x45;
        out.truncate(at + 1);
    } else if len < 255 && count <= 255 {
        out[at + 1..at + 3].copy_from_slice(&[len as u8 + 1, count as u8]);
    } else {
        out.put_bytes(0, 6);
        out.copy_within(at + 3..at + 3 + len, at + 9);
        out[at] = code | 0x10;
        out[at + 1..at + 5].copy_from_slice(&(len as u32 + 4).to_be_bytes());
        out[at + 5..at + 9].copy_from_slice(&count.to_be_bytes());
    }
}

#[inline]
fn put_fixed(out: &mut BytesMut, code: u8, bytes: &[u8]) {
    out.extend_from_slice(&[code]);
    out.extend_from_slice(bytes);
}

#[inline]
pub(super) fn put_size(out: &mut BytesMut, code: u8, len: usize) {
    match u8::try_from(len) {
        Ok(len) => out.extend_from_slice(&[code, len]),
        Err(_) => put_fixed(out, code | 0x10, &(len as u32).to_be_bytes()),
    }
}

#[inline]
fn put_variable(out: &mut BytesMut, code: u8, bytes: &[u8]) {
    put_size(out, code, bytes.len());
    out.extend_from_slice(bytes);
}

fn put_items(out: &mut BytesMut, code: u8, items: List<'_>) {
    write_compound(out, code, |out| {
        out.extend_from_slice(items.bytes);
        items.count
    });
}

impl Encode for Value<'_> {
    fn encode(&self, out: &mut BytesMut) {
        match *self {
            Value::Null => out.put_u8(0x40),
            Value::Bool(v) => v.encode(out),
            Value::Ubyte(v) => put_fixed(out, 0x50, &[v]),
            Value::Ushort(v) => put_fixed(out, 0x60, &v.to_be_bytes()),
            Value::Uint(v) => v.encode(out),
            Value::Ulong(0) => out.put_u8(0x44),
            Value::Ulong(v @ 1..=255) => put_fixed(out, 0x53, &[v as u8]),
            Value::Ulong(v) => put_fixed(out, 0x80, &v.to_be_bytes()),
            Value::Byte(v) => put_fixed(out, 0x51, &v.to_be_bytes()),
            Value::Short(v) => put_fixed(out, 0x61, &v.to_be_bytes()),
            Value::Int(v @ -128..=127) => put_fixed(out, 0x54, &[v as u8]),
            Value::Int(v) => put_fixed(out, 0x71, &v.to_be_bytes()),
            Value::Long(v @ -128..=127) => put_fixed(out, 0x55, &[v as u8]),
            Value::Long(v) => put_fixed(out, 0x81, &v.to_be_bytes()),
            Value::Float(v) => put_fixed(out, 0x72, &v.to_be_bytes()),
            Value::Double(v) => put_fixed(out, 0x82, &v.to_be_bytes()),
            Value::Timestamp(v) => put_fixed(out, 0x83, &v.to_be_bytes()),
            Value::Uuid(v) => put_fixed(out, 0x98, &v),
            Value::Binary(v) => put_variable(out, 0xa0, v),
            Value::String(v) => put_variable(out, 0xa1, v),
            Value::Symbol(v) => put_variable(out, 0xa3, v),
            Value::List(v) => put_items(out, 0xc0, v),
            Value::Map(v) => put_items(out, 0xc1, v.0),
            Value::Array(v) => put_items(out, 0xe0, v.0),
            Value::Described(v) => put_fixed(out, 0, v),
            Value::Opaque(code, v) => put_fixed(out, code, v),
        }
    }

    #[inline]
    fn is_default(&self) -> bool {
        matches!(self, Value::Null)
    }
}

macro_rules! encode {
    ($($type:ty: |$v:ident, $out:ident| $write:expr $(, default if $default:expr)?;)*) => {$(
        impl Encode for $type {
            #[inline]
            fn encode(&self, $out: &mut BytesMut) {
                let $v = self;
                $write
            }
            $(#[inline]
            fn is_default(&self) -> bool {
                let $v = self;
                $default
            })?
        }
    )*};
}

encode! {
    bool: |v, out| out.extend_from_slice(&[if *v { 0x41 } else { 0x42 }]), default if !*v;
    u8: |v, out| Value::Ubyte(*v).encode(out);
    u16: |v, out| Value::Ushort(*v).encode(out);
    u32: |v, out| match v.to_be_bytes() {
        [0, 0, 0, 0] => out.extend_from_slice(&[0x43]),
        [0, 0, 0, d] => out.extend_from_slice(&[0x52, d]),
        [a, b, c, d] => out.extend_from_slice(&[0x70, a, b, c, d]),
    };
    u64: |v, out| Value::Ulong(*v).encode(out);
    str: |v, out| put_variable(out, 0xa1, v.as_bytes());
    Symbol<'_>: |v, out| put_variable(out, 0xa3, v.0.as_bytes());
    Binary<'_>: |v, out| put_variable(out, 0xa0, v.0);
    Map<'_>: |v, out| if v.is_empty() { out.put_u8(0x40) } else { put_items(out, 0xc1, v.0) }, default if v.is_empty();
    Encoded: |v, out| v.value().encode(out);
}

impl<T: Encode + ?Sized> Encode for &T {
    #[inline]
    fn encode(&self, out: &mut BytesMut) {
        T::encode(self, out);
    }
}

impl<T: Encode> Encode for Option<T> {
    #[inline]
    fn encode(&self, out: &mut BytesMut) {
        match self {
            Some(value) => value.encode(out),
            None => out.extend_from_slice(&[0x40]),
        }
    }

    #[inline]
    fn is_default(&self) -> bool {
        self.is_none()
    }
}
