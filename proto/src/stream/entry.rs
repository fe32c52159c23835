//! Entries: one message, or a sub-batch that its publisher packed and perhaps compressed.

use super::compression::{self, UnpackError};

const SUB_BATCH: u8 = 0x80;
const SIMPLE_HEADER: usize = 4;
const SUB_BATCH_HEADER: usize = 11;
/// The highest compression type, zstd.
const MAX_COMPRESSION: u8 = 4;

/// An encoded entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a>(&'a [u8]);

impl<'a> Entry<'a> {
    /// Takes an entry from `input`; `None` if it is truncated.
    #[inline]
    pub fn read(input: &mut &'a [u8]) -> Option<Self> {
        let header = if *input.first()? < SUB_BATCH { SIMPLE_HEADER } else { SUB_BATCH_HEADER };
        let len = u32::from_be_bytes(*input.get(..header)?.last_chunk()?);
        input.split_off(..header + len as usize).map(Entry)
    }

    /// The encoding.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    /// The number of offsets that it takes.
    #[inline]
    pub fn records(self) -> u16 {
        if self.0[0] < SUB_BATCH { 1 } else { u16::from_be_bytes([self.0[1], self.0[2]]) }
    }

    /// Whether a sub-batch's header is plausible and declares at most `max_uncompressed` bytes.
    #[inline]
    pub fn is_valid(self, max_uncompressed: u64) -> bool {
        let [kind @ SUB_BATCH..=u8::MAX, _, _, a, b, c, d, ..] = *self.0 else { return true };
        let records = u64::from(self.records());
        let size = u64::from(u32::from_be_bytes([a, b, c, d]));
        (kind >> 4) & 7 <= MAX_COMPRESSION && records > 0 && (records * 4..=max_uncompressed).contains(&size)
    }

    /// Whether it is a sub-batch, compressed or not.
    #[inline]
    pub fn is_sub_batch(self) -> bool {
        self.0[0] >= SUB_BATCH
    }

    /// The most bytes that [`unpack`](Self::unpack) returns.
    pub fn unpacked_len(self) -> usize {
        match *self.0 {
            [0x90..=u8::MAX, _, _, a, b, c, d, ..] => u32::from_be_bytes([a, b, c, d]) as usize,
            _ => self.0.len(),
        }
    }

    /// All its messages as a run of simple entries, which [`plain_messages`] reads. Fails if one of them is missing.
    pub fn unpack(self) -> Result<Vec<u8>, UnpackError> {
        let plain = match self.0[0] >> 4 {
            0..8 => self.0.to_vec(),
            8 => self.0[SUB_BATCH_HEADER..].to_vec(),
            kind => compression::decompress(kind & 7, &self.0[SUB_BATCH_HEADER..], self.unpacked_len())?,
        };

        let declared = self.records();
        let found = plain_messages(&plain).take(declared.into()).count() as u16;
        if found == declared { Ok(plain) } else { Err(UnpackError::MissingMessages { declared, found }) }
    }

    /// The messages that can be read in place. A compressed sub-batch has none, and needs [`unpack`](Self::unpack).
    pub fn messages(self) -> impl Iterator<Item = &'a [u8]> {
        let plain = match self.0[0] >> 4 {
            0..8 => self.0,
            8 => &self.0[SUB_BATCH_HEADER..],
            _ => &[],
        };
        plain_messages(plain).take(self.records().into())
    }
}

/// The messages in a run of simple entries, up to the first that is truncated.
#[inline]
pub fn plain_messages(mut entries: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || Some(&Entry::read(&mut entries)?.0[SIMPLE_HEADER..]))
}

/// An entry of a `Publish` frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Published<'a> {
    /// The publisher's sequence number.
    pub id: u64,
    /// Empty if it has none.
    pub filter_value: &'a [u8],
    /// The message or sub-batch.
    pub entry: Entry<'a>,
}

/// Iterates over the entries of a `Publish` frame, up to the first that is truncated.
#[derive(Debug, Clone, Copy)]
pub struct PublishedEntries<'a> {
    /// The entries that were not taken yet.
    pub rest: &'a [u8],
    /// Whether they carry filter values, as in version 2 of the frame.
    pub filtered: bool,
}

impl<'a> Iterator for PublishedEntries<'a> {
    type Item = Published<'a>;

    #[inline]
    fn next(&mut self) -> Option<Published<'a>> {
        let (id, mut rest) = self.rest.split_first_chunk()?;
        let mut filter_value = &[][..];
        if self.filtered {
            let (len, tail) = rest.split_first_chunk()?;
            (filter_value, rest) = tail.split_at_checked(i16::from_be_bytes(*len).max(0) as usize)?;
        }
        let entry = Entry::read(&mut rest)?;
        self.rest = rest;
        Some(Published { id: u64::from_be_bytes(*id), filter_value, entry })
    }
}
