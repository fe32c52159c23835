//! Raises the source's stored offsets to where the consumers have got in the target's copies.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use warren_client::Uri;
use warren_proto::stream::key;

use super::{End, FIRST_OFFSET, PUBLISHER, Progress, initial_offset, listing_of, stored_offsets};
use crate::api::{Name, name_of, path};
use crate::cutover::Cutover;
use crate::error::Result;
use crate::transfer::show;

impl Cutover<'_, '_> {
    /// Returns a line for each stream whose offsets could not go back.
    pub(in crate::cutover) fn return_offsets(&mut self) -> Result<Vec<String>> {
        let runtime = self.source.amqp.clone();
        let mut problems = Vec::new();
        for name in self.source.api.queues()?.iter().map(name_of) {
            let Some(&progress) = self.state.streams.get(&path(&[&name.0, &name.1])) else { continue };
            let offsets = stored_offsets(&self.target.api, &self.counterpart(&name))?.unwrap_or_default();
            if offsets.is_empty() || progress.unmixed == 0 {
                continue;
            }

            let outcome = match self.endpoints("stream")? {
                (Some(source), Some(target)) => {
                    runtime.block_on(self.raise_offsets(&name, [&source, &target], &offsets, progress))
                }
                _ => Err(io::Error::other("both clusters need the plugin rabbitmq_stream, or its address in the plan")),
            };
            if let Err(error) = outcome {
                problems.push(format!("the offsets of stream {} cannot go back: {error}", show(&name)));
            }
        }
        Ok(problems)
    }

    async fn raise_offsets(
        &mut self,
        name: &Name,
        [source_uri, target_uri]: [&Uri; 2],
        offsets: &BTreeMap<String, u64>,
        progress: Progress,
    ) -> io::Result<()> {
        let mut source = End::open(source_uri, name).await?;
        let mut target = End::open(target_uri, &self.counterpart(name)).await?;
        let stats = source.stats().await?;
        let first = stats.get(FIRST_OFFSET).copied().unwrap_or(0);
        let Some(&last) = stats.get(&b"committed_chunk_id"[..]) else { return Ok(()) };
        if target.query(key::QUERY_PUBLISHER_SEQUENCE, PUBLISHER).await? < progress.copied
            || progress.is_of_another(source_uri, name, first, last).await?
        {
            return Err(io::Error::other("the stream was deleted and declared again since it was copied"));
        }

        // Offsets are only raised, so the messages before the lowest present one need not be read.
        let present = stored_offsets(&self.source.api, name).map_err(io::Error::other)?;
        let present = present.ok_or_else(|| io::Error::other("the source lacks rabbitmq_stream_management"))?;
        let lowest = offsets.keys().map(|consumer| present.get(consumer).copied().unwrap_or(0)).min().unwrap_or(0);
        let runs = message_runs(End::open(source_uri, name).await?, lowest.max(first)..progress.next).await?;

        let initial = initial_offset(&listing_of(&self.target.api, &self.counterpart(name)).map_err(io::Error::other)?);
        for (consumer, offset) in offsets {
            // Beyond `unmixed`, an offset does not tell how many copies its consumer has seen.
            let seen = offset.saturating_add(1).saturating_sub(initial).min(progress.unmixed);
            let unseen = progress.copied.saturating_sub(seen);
            if let Some(raised) = offset_before(&runs, unseen).filter(|raised| present.get(consumer) < Some(raised)) {
                source.store_offset(consumer, raised).await?;
                self.console.print(&format!("  raised the offset {consumer:?} of stream {} to {raised}", show(name)));
            }
        }
        Ok(())
    }
}

/// The runs of offsets that messages have, in the chunks that cover `range`. RabbitMQ spends the others on tracking.
async fn message_runs(mut source: End, range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    let mut next = range.start;
    if next < range.end {
        source.subscribe(next).await?;
    }
    while next < range.end {
        let chunk = source.next_chunk().await?;
        next = chunk.next_offset();
        if chunk.entries.is_empty() || chunk.first_offset >= range.end {
            continue;
        }
        match runs.last_mut().filter(|run| run.end == chunk.first_offset) {
            Some(run) => run.end = next,
            None => runs.push(chunk.first_offset..next),
        }
    }
    Ok(runs)
}

/// The offset of the message that `unseen` further messages follow.
fn offset_before(runs: &[Range<u64>], mut unseen: u64) -> Option<u64> {
    for run in runs.iter().rev() {
        match unseen.checked_sub(run.end - run.start) {
            Some(rest) => unseen = rest,
            None => return Some(run.end - 1 - unseen),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_that_the_source_spent_on_tracking_are_skipped() {
        let found = [0, 1, 2, 4, 5].map(|unseen| offset_before(&[10..13, 15..17], unseen));
        assert_eq!(found, [Some(16), Some(15), Some(12), Some(10), None]);
    }
}
