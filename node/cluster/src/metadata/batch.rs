//! Packs many independent writes into few commands.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use warren_metastore::machine::Write;

use super::{Metadata, WriteError};

/// Objects in one command, at most: each takes a few operations, of which a command has [`MAX_OPS`].
///
/// [`MAX_OPS`]: warren_metastore::tree::MAX_OPS
const OBJECTS: usize = 500;
/// The approximate size limit of one command.
const BYTES: usize = 1 << 20;
/// Commands in flight for an import of definitions.
pub const MANY: usize = 16;
/// Commands in flight for background work, which must not delay clients' writes.
pub const FEW: usize = 2;

/// One object's write.
pub struct Item {
    /// The object's position in the caller's list, for error messages.
    pub index: usize,
    /// The write.
    pub write: Write,
    /// The approximate size of its names and contents.
    pub bytes: usize,
}

/// A lazy sequence of writes, so that only the batches in flight are in memory.
pub(crate) type Items<'i> = Box<dyn Iterator<Item = Item> + Send + 'i>;

/// The write of one object that was not carried out.
pub struct Refused {
    /// [`Item::index`].
    pub index: usize,
    /// Why the write failed.
    pub error: WriteError,
}

/// Applies independent writes with up to `in_flight` commands at once, and calls `done` with the size of each finished
/// batch. A refused batch is retried write by write, to find the one at fault.
pub async fn write_all(
    metadata: &Metadata,
    items: Items<'_>,
    in_flight: usize,
    mut done: impl FnMut(usize),
) -> Result<(), Refused> {
    let mut batches = Batches { items: items.peekable() };
    let mut writing = FuturesUnordered::new();
    loop {
        while writing.len() < in_flight
            && let Some(batch) = batches.next()
        {
            writing.push(write(metadata, batch));
        }
        match writing.next().await {
            Some(written) => done(written?),
            None => return Ok(()),
        }
    }
}

async fn write(metadata: &Metadata, batch: Vec<Item>) -> Result<usize, Refused> {
    let first = batch.first().map_or(0, |item| item.index);
    let objects = batch.len();
    let all = Write::new(batch.iter().flat_map(|item| item.write.ops().iter().cloned()).collect());
    match metadata.write(all).await {
        Ok(_) => return Ok(objects),
        Err(WriteError::Refused(_)) if objects > 1 => {}
        Err(error) => return Err(Refused { index: first, error }),
    }

    for Item { index, write, .. } in batch {
        metadata.write(write).await.map_err(|error| Refused { index, error })?;
    }
    Ok(objects)
}

/// Groups writes into batches within `OBJECTS` and `BYTES`. A larger write gets a batch of its own.
struct Batches<I: Iterator<Item = Item>> {
    items: std::iter::Peekable<I>,
}

impl<I: Iterator<Item = Item>> Iterator for Batches<I> {
    type Item = Vec<Item>;

    fn next(&mut self) -> Option<Vec<Item>> {
        let first = self.items.next()?;
        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while batch.len() < OBJECTS
            && let Some(item) = self.items.next_if(|item| bytes + item.bytes <= BYTES)
        {
            bytes += item.bytes;
            batch.push(item);
        }
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(bytes: &[usize]) -> Vec<usize> {
        let items =
            bytes.iter().enumerate().map(|(index, bytes)| Item { index, write: Write::new(vec![]), bytes: *bytes });
        Batches { items: items.collect::<Vec<_>>().into_iter().peekable() }.map(|batch| batch.len()).collect()
    }

    #[test]
    fn commands_are_bounded_by_objects_and_by_bytes() {
        assert_eq!(sizes(&[10; 1201]), [500, 500, 201]);
        assert_eq!(sizes(&[BYTES / 2, BYTES / 2, 1, BYTES * 2, 1]), [2, 1, 1, 1]);
        assert!(sizes(&[]).is_empty());
    }
}
