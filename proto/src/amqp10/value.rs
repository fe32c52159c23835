//! The type system (section 1), read in place.

use super::composite::descriptor;

/// The deepest nesting that [`Value::check`] accepts. Bounds the stack of whatever walks a checked value.
pub const MAX_DEPTH: usize = 64;

/// Input that is not valid AMQP 1.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The input ends inside a value.
    #[error("a value is truncated")]
    Truncated,
    /// A format code that the standard does not define.
    #[error("unknown constructor {0:#04x}")]
    Constructor(u8),
    /// More than [`MAX_DEPTH`] levels.
    #[error("values are nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    /// A value of another type was expected.
    #[error("a value has the wrong type")]
    WrongType,
    /// The named field is missing or has the wrong type.
    #[error("field '{0}' is missing or invalid")]
    Field(&'static str),
    /// The text says which rule is broken.
    #[error("{0}")]
    Invalid(&'static str),
}

/// A value. The elements of a compound are not looked at until they are iterated or [checked](Self::check).
#[derive(Debug, Clone, Copy, PartialEq, Default)]
#[allow(missing_docs, reason = "variants are named after the standard's types")]
pub enum Value<'a> {
    #[default]
    Null,
    Bool(bool),
    Ubyte(u8),
    Ushort(u16),
    Uint(u32),
    Ulong(u64),
    Byte(i8),
    Short(i16),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    /// Milliseconds since 1970.
    Timestamp(i64),
    Uuid([u8; 16]),
    Binary(&'a [u8]),
    /// Not checked for UTF-8.
    String(&'a [u8]),
    Symbol(&'a [u8]),
    List(List<'a>),
    Map(Map<'a>),
    Array(Array<'a>),
    /// An encoded descriptor followed by an encoded value.
    Described(&'a [u8]),
    /// A char or a decimal: its format code and its bytes.
    Opaque(u8, &'a [u8]),
}

/// An encoded list. Iteration ends early at an element that cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct List<'a> {
    pub(super) count: u32,
    pub(super) bytes: &'a [u8],
}

/// An encoded map.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Map<'a>(pub(super) List<'a>);

/// An encoded array.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Array<'a>(pub(super) List<'a>);

#[inline(always)]
fn fixed<const N: usize>(input: &mut &[u8]) -> Result<[u8; N], DecodeError> {
    let (bytes, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
    *input = rest;
    Ok(*bytes)
}

/// Reads a size or a count, whose width is in the format code.
#[inline(always)]
fn length(code: u8, input: &mut &[u8]) -> Result<u32, DecodeError> {
    if code & 0x10 == 0 { Ok(fixed::<1>(input)?[0].into()) } else { fixed(input).map(u32::from_be_bytes) }
}

/// Takes the bytes of a value after its format code and size.
#[inline(always)]
fn payload<'a>(code: u8, input: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let len = match code {
        0x40..=0x45 => 0,
        0x50..=0x56 => 1,
        0x60 | 0x61 => 2,
        0x70..=0x74 => 4,
        0x80..=0x84 => 8,
        0x94 | 0x98 => 16,
        0xa0 | 0xa1 | 0xa3 | 0xb0 | 0xb1 | 0xb3 | 0xc0 | 0xc1 | 0xd0 | 0xd1 | 0xe0 | 0xf0 => length(code, input)?,
        _ => return Err(DecodeError::Constructor(code)),
    };
    input.split_off(..len as usize).ok_or(DecodeError::Truncated)
}

/// Takes the bytes of `count` values, without recursion.
fn skip<'a>(mut count: usize, input: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let start = *input;
    while count > 0 {
        match fixed(input)? {
            [0] => count += 1,
            [code] => {
                payload(code, input)?;
                count -= 1;
            }
        }
    }
    Ok(&start[..start.len() - input.len()])
}

#[inline]
fn compound<'a>(code: u8, input: &mut &'a [u8]) -> Result<List<'a>, DecodeError> {
    let mut bytes = payload(code, input)?;
    let count = length(code, &mut bytes)?;
    Ok(List { count, bytes })
}

/// Reads a described value: its numeric descriptor and the value.
#[inline]
pub(super) fn read_described<'a>(input: &mut &'a [u8]) -> Result<(u64, Value<'a>), DecodeError> {
    if let [0, 0x53, code, rest @ ..] = *input {
        *input = rest;
        return Ok((u64::from(*code), Value::read(input)?));
    }
    Value::read(input)?.described().ok_or(DecodeError::Invalid("expected a value with a known descriptor"))
}

impl<'a> Value<'a> {
    /// Reads one value and advances `input` past it.
    #[inline(always)]
    pub fn read(input: &mut &'a [u8]) -> Result<Self, DecodeError> {
        // The types of a transfer's fields are decoded inline.
        Ok(match fixed(input)? {
            [0x40] => Value::Null,
            [0x41] => Value::Bool(true),
            [0x42] => Value::Bool(false),
            [0x43] => Value::Uint(0),
            [0x70] => Value::Uint(u32::from_be_bytes(fixed(input)?)),
            [0xa0] => Value::Binary(payload(0xa0, input)?),
            [code] => return Value::read_as(code, input),
        })
    }

    fn read_as(code: u8, input: &mut &'a [u8]) -> Result<Self, DecodeError> {
        Ok(match code {
            0x00 => Value::Described(skip(2, input)?),
            0x40 => Value::Null,
            0x41 | 0x42 => Value::Bool(code == 0x41),
            0x43 => Value::Uint(0),
            0x44 => Value::Ulong(0),
            0x45 => Value::List(List::default()),
            0x50 => Value::Ubyte(u8::from_be_bytes(fixed(input)?)),
            0x51 => Value::Byte(i8::from_be_bytes(fixed(input)?)),
            0x52 => Value::Uint(u8::from_be_bytes(fixed(input)?).into()),
            0x53 => Value::Ulong(u8::from_be_bytes(fixed(input)?).into()),
            0x54 => Value::Int(i8::from_be_bytes(fixed(input)?).into()),
            0x55 => Value::Long(i8::from_be_bytes(fixed(input)?).into()),
            0x56 => match fixed(input)? {
                [byte @ (0 | 1)] => Value::Bool(byte == 1),
                _ => return Err(DecodeError::Invalid("a boolean is neither 0 nor 1")),
            },
            0x60 => Value::Ushort(u16::from_be_bytes(fixed(input)?)),
            0x61 => Value::Short(i16::from_be_bytes(fixed(input)?)),
            0x70 => Value::Uint(u32::from_be_bytes(fixed(input)?)),
            0x71 => Value::Int(i32::from_be_bytes(fixed(input)?)),
            0x72 => Value::Float(f32::from_be_bytes(fixed(input)?)),
            0x80 => Value::Ulong(u64::from_be_bytes(fixed(input)?)),
            0x81 => Value::Long(i64::from_be_bytes(fixed(input)?)),
            0x82 => Value::Double(f64::from_be_bytes(fixed(input)?)),
            0x83 => Value::Timestamp(i64::from_be_bytes(fixed(input)?)),
            0x98 => Value::Uuid(fixed(input)?),
            0xa0 | 0xb0 => Value::Binary(payload(code, input)?),
            0xa1 | 0xb1 => Value::String(payload(code, input)?),
            0xa3 | 0xb3 => Value::Symbol(payload(code, input)?),
            0xc0 | 0xd0 => Value::List(compound(code, input)?),
            0xc1 | 0xd1 => match compound(code, input)? {
                items if items.count % 2 == 0 => Value::Map(Map(items)),
                _ => return Err(DecodeError::Invalid("a map has an odd number of elements")),
            },
            0xe0 | 0xf0 => Value::Array(Array(compound(code, input)?)),
            _ => Value::Opaque(code, payload(code, input)?),
        })
    }

    /// Checks everything nested in the value.
    #[inline]
    pub fn check(self) -> Result<(), DecodeError> {
        if matches!(self, Value::Null) { Ok(()) } else { self.check_at(0) }
    }

    fn check_at(self, depth: usize) -> Result<(), DecodeError> {
        let (code, List { count, mut bytes }) = match self {
            Value::List(items) | Value::Map(Map(items)) => (None, items),
            Value::Described(bytes) => (None, List { count: 2, bytes }),
            Value::Array(array) => array.elements().map(|(code, items)| (Some(code), items))?,
            _ => return Ok(()),
        };
        if depth == MAX_DEPTH {
            return Err(DecodeError::TooDeep);
        }
        for _ in 0..count {
            let element = match code {
                Some(code) => Value::read_as(code, &mut bytes),
                None => Value::read(&mut bytes),
            };
            element?.check_at(depth + 1)?;
        }
        if bytes.is_empty() { Ok(()) } else { Err(DecodeError::Invalid("a compound is larger than its elements")) }
    }

    /// The descriptor and the content of a described value. Symbolic descriptors of the standard become numbers.
    pub fn described(self) -> Option<(u64, Value<'a>)> {
        let Value::Described(mut bytes) = self else { return None };
        let code = match Value::read(&mut bytes).ok()? {
            Value::Ulong(code) => code,
            Value::Symbol(name) => descriptor::from_name(name)?,
            _ => return None,
        };
        Some((code, Value::read(&mut bytes).ok()?))
    }

    /// The text of a string or symbol that is UTF-8.
    pub fn as_str(self) -> Option<&'a str> {
        let (Value::String(text) | Value::Symbol(text)) = self else { return None };
        std::str::from_utf8(text).ok()
    }

    /// An integer of any type.
    pub fn as_int(self) -> Option<i128> {
        match self {
            Value::Ulong(n) => Some(n.into()),
            other => other.as_field_ref()?.as_int().map(i128::from),
        }
    }

    /// The values of a field that may hold none, one, or an array of them (section 1.4).
    pub fn multiple(self) -> impl Iterator<Item = Value<'a>> {
        let (one, many) = match self {
            Value::Null => (None, None),
            Value::Array(array) => (None, Some(array.iter())),
            one => (Some(one), None),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }
}

impl<'a> List<'a> {
    /// The elements.
    pub fn iter(mut self) -> impl Iterator<Item = Value<'a>> {
        (0..self.count).map_while(move |_| Value::read(&mut self.bytes).ok())
    }

    /// Takes the next field of a composite; null after the last.
    #[inline(always)]
    pub(super) fn field(&mut self) -> Result<Value<'a>, DecodeError> {
        if self.count == 0 {
            return Ok(Value::Null);
        }
        self.count -= 1;
        Value::read(&mut self.bytes)
    }
}

impl<'a> Map<'a> {
    /// Whether it has no entry.
    pub fn is_empty(self) -> bool {
        self.0.count == 0
    }

    /// Keys and values, in order.
    pub fn iter(self) -> impl Iterator<Item = (Value<'a>, Value<'a>)> {
        let mut items = self.0.iter();
        std::iter::from_fn(move || items.next().zip(items.next()))
    }

    /// The entries whose keys are strings or symbols.
    pub fn named(self) -> impl Iterator<Item = (&'a str, Value<'a>)> {
        self.iter().filter_map(|(key, value)| Some((key.as_str()?, value)))
    }

    /// The first value under a string or symbol key.
    pub fn get(self, name: &str) -> Option<Value<'a>> {
        self.named().find_map(|(key, value)| (key == name).then_some(value))
    }
}

impl<'a> Array<'a> {
    /// The elements, without their descriptor. Zero-width elements are left out: ten bytes can claim four billion.
    pub fn iter(self) -> impl Iterator<Item = Value<'a>> {
        let (code, List { count, mut bytes }) = self.elements().unwrap_or_default();
        (0..count).map_while(move |_| Value::read_as(code, &mut bytes).ok())
    }

    fn elements(self) -> Result<(u8, List<'a>), DecodeError> {
        let List { count, mut bytes } = self.0;
        if count == 0 {
            return Ok(Default::default());
        }
        loop {
            match fixed(&mut bytes)? {
                [0] => _ = skip(1, &mut bytes)?,
                [code @ 0x40..=0x45] => return Ok((code, List { count: 0, bytes })),
                [code] => return Ok((code, List { count, bytes })),
            }
        }
    }
}
