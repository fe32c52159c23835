//! A bounded decoder of the external term format. Corrupt logs feed it arbitrary bytes, so no length is trusted.

use super::Term;

/// Tags of the external term format.
pub(super) mod tag {
    pub const VERSION: u8 = 131;
    pub const NEW_FLOAT: u8 = 70;
    pub const BIT_BINARY: u8 = 77;
    pub const COMPRESSED: u8 = 80;
    pub const NEW_PID: u8 = 88;
    pub const NEW_PORT: u8 = 89;
    pub const NEWER_REFERENCE: u8 = 90;
    pub const SMALL_INTEGER: u8 = 97;
    pub const INTEGER: u8 = 98;
    pub const FLOAT: u8 = 99;
    pub const ATOM: u8 = 100;
    pub const REFERENCE: u8 = 101;
    pub const PORT: u8 = 102;
    pub const PID: u8 = 103;
    pub const SMALL_TUPLE: u8 = 104;
    pub const LARGE_TUPLE: u8 = 105;
    pub const NIL: u8 = 106;
    pub const STRING: u8 = 107;
    pub const LIST: u8 = 108;
    pub const BINARY: u8 = 109;
    pub const SMALL_BIG: u8 = 110;
    pub const LARGE_BIG: u8 = 111;
    pub const NEW_FUN: u8 = 112;
    pub const EXPORT: u8 = 113;
    pub const NEW_REFERENCE: u8 = 114;
    pub const SMALL_ATOM: u8 = 115;
    pub const MAP: u8 = 116;
    pub const FUN: u8 = 117;
    pub const ATOM_UTF8: u8 = 118;
    pub const SMALL_ATOM_UTF8: u8 = 119;
    pub const V4_PORT: u8 = 120;
}

/// Nesting limit. An AMQP table takes two levels, and Warren accepts 32 nested tables.
const MAX_DEPTH: usize = 96;
/// Limit on the memory for the elements of one term's tuples, lists and maps.
const MAX_TERM_BYTES: usize = 768 << 20;
/// Limit on the expansion of a compressed term. Mnesia does not compress its files.
const MAX_INFLATION: usize = 64;
/// Erlang's limit.
const MAX_ATOM_CHARS: usize = 255;

/// Why bytes were not decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are truncated, nested too deeply, or no term.
    #[error("malformed Erlang term")]
    Malformed,
    /// The bytes may be valid, but exceed the memory limit.
    #[error("an Erlang term needs more than {} MiB", MAX_TERM_BYTES >> 20)]
    TooLarge,
}

use DecodeError::{Malformed, TooLarge};
type Result<T> = std::result::Result<T, DecodeError>;

/// Decodes the term at the start of `bytes`. Also returns the number of bytes after it, which Erlang ignores.
pub fn decode(bytes: &[u8]) -> Result<(Term, usize)> {
    let plain = |rest: &[u8]| {
        let mut reader = Reader { rest, budget: MAX_TERM_BYTES };
        Ok((reader.term(0)?, reader.rest.len()))
    };
    match bytes {
        [tag::VERSION, tag::COMPRESSED, a, b, c, d, deflated @ ..] => {
            let size = u32::from_be_bytes([*a, *b, *c, *d]) as usize;
            let limit = deflated.len().saturating_mul(MAX_INFLATION).min(MAX_TERM_BYTES);
            match miniz_oxide::inflate::decompress_to_vec_zlib_with_limit(deflated, limit) {
                Ok(inflated) if inflated.len() == size => Ok((plain(&inflated)?.0, 0)),
                _ => Err(Malformed),
            }
        }
        [tag::VERSION, rest @ ..] => plain(rest),
        _ => Err(Malformed),
    }
}

struct Reader<'a> {
    rest: &'a [u8],
    budget: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..count).ok_or(Malformed)
    }

    /// A big-endian integer of up to four bytes.
    fn uint(&mut self, width: usize) -> Result<u32> {
        Ok(self.take(width)?.iter().fold(0, |sum, byte| sum << 8 | u32::from(*byte)))
    }

    /// The number of elements that follow, each of at least one byte.
    fn count(&mut self, width: usize) -> Result<usize> {
        let count = self.uint(width)? as usize;
        if count <= self.rest.len() { Ok(count) } else { Err(Malformed) }
    }

    fn counted_bytes(&mut self, width: usize) -> Result<&'a [u8]> {
        self.count(width).and_then(|count| self.take(count))
    }

    fn charge(&mut self, terms: usize) -> Result<()> {
        self.budget = self.budget.checked_sub(terms * size_of::<Term>()).ok_or(TooLarge)?;
        Ok(())
    }

    fn terms(&mut self, count: usize, depth: usize) -> Result<Vec<Term>> {
        let mut terms = Vec::with_capacity(count.min(32));
        for _ in 0..count {
            terms.push(self.term(depth + 1)?);
        }
        Ok(terms)
    }

    fn term(&mut self, depth: usize) -> Result<Term> {
        if depth > MAX_DEPTH {
            return Err(Malformed);
        }
        self.charge(1)?;
        let start = self.rest;
        let tag = self.uint(1)? as u8;
        let opaque = |reader: &Self| Term::Opaque(start[..start.len() - reader.rest.len()].to_vec());
        Ok(match tag {
            tag::SMALL_INTEGER => Term::Int(self.uint(1)?.into()),
            tag::INTEGER => Term::Int(self.uint(4)?.cast_signed().into()),
            tag::SMALL_BIG => self.big(1)?.unwrap_or_else(|| opaque(self)),
            tag::LARGE_BIG => self.big(4)?.unwrap_or_else(|| opaque(self)),
            tag::NEW_FLOAT => float(self.take(8)?.try_into().ok().map(f64::from_be_bytes))?,
            tag::FLOAT => float(String::from_utf8_lossy(self.take(31)?).trim_end_matches('\0').parse().ok())?,
            tag::ATOM | tag::SMALL_ATOM | tag::ATOM_UTF8 | tag::SMALL_ATOM_UTF8 => Term::Atom(self.atom_body(tag)?),
            tag::SMALL_TUPLE => Term::Tuple(self.count(1).and_then(|count| self.terms(count, depth))?),
            tag::LARGE_TUPLE => Term::Tuple(self.count(4).and_then(|count| self.terms(count, depth))?),
            tag::NIL => Term::List(Vec::new()),
            tag::STRING => {
                let bytes = self.counted_bytes(2)?;
                // A string is a list of bytes, so its elements count as one level deeper.
                if depth == MAX_DEPTH {
                    return Err(Malformed);
                }
                self.charge(bytes.len() + 1)?;
                Term::List(bytes.iter().map(|byte| Term::Int((*byte).into())).collect())
            }
            tag::LIST => self.list(depth)?,
            tag::BINARY => Term::Binary(self.counted_bytes(4)?.to_vec()),
            tag::MAP => self.map(depth)?,
            tag::PID => Term::Pid(self.atom()?, [self.uint(4)?, self.uint(4)?, self.uint(1)?]),
            tag::NEW_PID => Term::Pid(self.atom()?, [self.uint(4)?, self.uint(4)?, self.uint(4)?]),
            _ => self.skip_opaque(tag, depth).map(|()| opaque(self))?,
        })
    }

    fn list(&mut self, depth: usize) -> Result<Term> {
        let mut items = self.count(4).and_then(|count| self.terms(count, depth))?;
        Ok(match self.term(depth + 1)? {
            Term::List(tail) => {
                items.extend(tail);
                Term::List(items)
            }
            tail => Term::Improper(items.into(), Box::new(tail)),
        })
    }

    fn map(&mut self, depth: usize) -> Result<Term> {
        let pairs = (0..self.count(4)?).map(|_| Ok((self.term(depth + 1)?, self.term(depth + 1)?)));
        let mut pairs = pairs.collect::<Result<Vec<_>>>()?;
        pairs.sort_unstable();
        if pairs.is_sorted_by(|a, b| a.0 < b.0) { Ok(Term::Map(pairs)) } else { Err(Malformed) }
    }

    /// `None` if the integer does not fit [`Term::Int`].
    fn big(&mut self, width: usize) -> Result<Option<Term>> {
        let count = self.count(width)?;
        let sign = self.uint(1)?;
        let mut digits = self.take(count)?.iter();
        let magnitude = digits.try_rfold(0_i128, |sum, digit| Some(sum.checked_mul(256)? + i128::from(*digit)));
        Ok(magnitude.map(|magnitude| Term::Int(if sign == 0 { magnitude } else { -magnitude })))
    }

    fn atom(&mut self) -> Result<Box<str>> {
        self.uint(1).and_then(|tag| self.atom_body(tag as u8))
    }

    fn atom_body(&mut self, tag: u8) -> Result<Box<str>> {
        let bytes = match tag {
            tag::ATOM | tag::ATOM_UTF8 => self.counted_bytes(2)?,
            tag::SMALL_ATOM | tag::SMALL_ATOM_UTF8 => self.counted_bytes(1)?,
            _ => return Err(Malformed),
        };
        let name: Box<str> = match tag {
            tag::ATOM | tag::SMALL_ATOM if !bytes.is_ascii() => bytes.iter().copied().map(char::from).collect(),
            _ => std::str::from_utf8(bytes).map_err(|_| Malformed)?.into(),
        };
        if name.chars().count() <= MAX_ATOM_CHARS { Ok(name) } else { Err(Malformed) }
    }

    fn skip_opaque(&mut self, tag: u8, depth: usize) -> Result<()> {
        let remaining = match tag {
            tag::BIT_BINARY => self.count(4)? + 1,
            tag::PORT | tag::REFERENCE => self.atom().and(Ok(5))?,
            tag::NEW_PORT => self.atom().and(Ok(8))?,
            tag::V4_PORT => self.atom().and(Ok(12))?,
            tag::NEW_REFERENCE | tag::NEWER_REFERENCE => {
                let words = self.count(2)?;
                self.atom()?;
                4 * words + if tag == tag::NEW_REFERENCE { 1 } else { 4 }
            }
            // The size includes its own four bytes.
            tag::NEW_FUN => self.uint(4)?.checked_sub(4).ok_or(Malformed)? as usize,
            tag::EXPORT => return self.terms(3, depth).map(drop),
            tag::FUN => return self.count(4).and_then(|free| self.terms(4 + free, depth)).map(drop),
            _ => return Err(Malformed),
        };
        self.take(remaining).map(drop)
    }
}

fn float(number: Option<f64>) -> Result<Term> {
    number.filter(|number| number.is_finite()).map(|number| Term::Float(number.to_bits())).ok_or(Malformed)
}
