//! Copies streams entry by entry over the stream protocol, and translates their stored offsets.
//!
//! Each entry's publishing id is the number of messages copied up to its end. A pass that repeats some after a crash
//! gives them the same ids, so the target drops them. Offsets differ where the source has trimmed its beginning or
//! spent offsets on tracking, so a stored one is translated by counting messages, from the target's initial offset.

mod offsets_back;
mod progress;
mod retention;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use serde_json::Value;
use warren_client::Uri;
use warren_client::stream::Client;
use warren_proto::amqp10::{self, Sections};
use warren_proto::stream::{Code, Entry, FrameWriter, key};

use super::{Cutover, Step};
use crate::amqp::{CONNECTION_NAME, REPLY_TIMEOUT};
use crate::api::{Api, Name, name_of, path};
use crate::error::Result;
use crate::transfer::{Skip, depth, pause, show};
pub use progress::Progress;
use retention::Retention;

/// The name under which the target remembers the publishing ids.
const PUBLISHER: &str = "warren-cutover";
const UNCOPIED: &str = "with whatever it had gained since it was last copied";
const FIRST_OFFSET: &[u8] = b"first_chunk_id";
const FROM_OFFSET: u16 = 4;
const CREDIT: u16 = 4;
/// Bytes of entries after which a frame is sent; half of the usual limit on frames.
const FRAME_BYTES: usize = 512 << 10;
/// Entries in one frame. Its confirms must fit into a frame too.
const FRAME_ENTRIES: usize = 4096;
/// How long the copy runs between two saves of its progress.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
const OFFSET_POLL: Duration = Duration::from_millis(20);

impl Progress {
    /// Whether the source stream was replaced since the last pass, judged by the last chunk that was read. `first` and
    /// `last` are the offsets of its current first and last chunks.
    async fn is_of_another(&self, uri: &Uri, name: &Name, first: u64, last: u64) -> io::Result<bool> {
        let Some((offset, time)) = self.last_chunk.filter(|_| first < self.next) else { return Ok(false) };
        let mut source = End::open(uri, name).await?;
        source.subscribe(offset.min(last).max(first)).await?;
        let chunk = source.next_chunk().await?;
        // A shorter stream without newer chunks may only be a lagging replica, so fail instead of reporting a
        // replacement.
        if last < offset && chunk.time <= time {
            return Err(io::Error::other("the source has fewer messages than were copied"));
        }
        Ok((chunk.first_offset, chunk.time) != (offset, time))
    }
}

/// A delivered chunk.
struct Chunk {
    first_offset: u64,
    time: u64,
    records: u64,
    /// Empty unless it has messages.
    entries: Bytes,
}

impl Chunk {
    fn parse(mut frame: Bytes) -> io::Result<Self> {
        let _subscription = frame.try_get_u8()?;
        let _magic = frame.try_get_u8()?;
        let kind = frame.try_get_u8()?;
        let _entries = frame.try_get_u16()?;
        let records = frame.try_get_u32()?;
        let time = frame.try_get_u64()?;
        let _epoch = frame.try_get_u64()?;
        let first_offset = frame.try_get_u64()?;
        let _checksum = frame.try_get_u32()?;
        let size = frame.try_get_u32()? as usize;
        let _rest = frame.try_get_u64()?;
        if frame.len() < size {
            return Err(io::Error::other("the source sent a truncated chunk"));
        }
        Ok(Chunk {
            first_offset,
            time,
            records: records.into(),
            entries: frame.split_to(if kind == 0 { size } else { 0 }),
        })
    }

    fn next_offset(&self) -> u64 {
        self.first_offset.saturating_add(self.records)
    }

    /// How many of its messages come after this offset.
    fn messages_after(&self, offset: u64) -> u64 {
        let after = self.next_offset().saturating_sub(offset.saturating_add(1)).min(self.records);
        if self.entries.is_empty() { 0 } else { after }
    }
}

/// A connection to one cluster, about one stream.
struct End {
    client: Client,
    stream: String,
}

impl End {
    async fn open(uri: &Uri, (vhost, stream): &Name) -> io::Result<Self> {
        let client = Client::open(&Uri { vhost: vhost.clone(), ..uri.clone() }, CONNECTION_NAME).await?;
        Ok(End { client, stream: stream.clone() })
    }

    /// The stream's statistics by name. Negative values, which an empty stream reports, are left out.
    async fn stats(&mut self) -> io::Result<BTreeMap<Bytes, u64>> {
        let mut reply = self.client.call(key::STREAM_STATS, Code::Ok, |frame| frame.string(&self.stream)).await?;
        let mut stats = BTreeMap::new();
        for _ in 0..reply.try_get_u32()? {
            let size = usize::from(reply.try_get_u16()?).min(reply.len());
            let name = reply.split_to(size);
            stats.extend(u64::try_from(reply.try_get_i64()?).ok().map(|value| (name, value)));
        }
        Ok(stats)
    }

    /// How many messages a stream of Warren has ever had, if it began at the offset `initial`.
    async fn length(&mut self, initial: u64) -> io::Result<u64> {
        Ok(self.stats().await?.get(&b"committed_offset"[..]).map_or(0, |last| (last + 1).saturating_sub(initial)))
    }

    /// A publisher's sequence or a stored offset; 0 if there is none.
    async fn query(&mut self, key: u16, name: &str) -> io::Result<u64> {
        let mut reply = self.client.call(key, Code::NoOffset, |frame| frame.string(name).string(&self.stream)).await?;
        Ok(reply.try_get_u64()?)
    }

    /// Subscribes from `offset`, including tracking chunks: a pass waits for the stream's last chunk, which may be one.
    async fn subscribe(&mut self, offset: u64) -> io::Result<()> {
        let fields = |frame: FrameWriter| {
            frame.u8(0).string(&self.stream).u16(FROM_OFFSET).u64(offset).u16(0).map(&[("chunk_selector", "all")])
        };
        self.client.call(key::SUBSCRIBE, Code::Ok, fields).await?;
        self.client.send(FrameWriter::new(key::CREDIT).u8(0).u16(CREDIT));
        Ok(())
    }

    async fn next_chunk(&mut self) -> io::Result<Chunk> {
        let chunk = Chunk::parse(self.client.expect(key::DELIVER).await?)?;
        self.client.send(FrameWriter::new(key::CREDIT).u8(0).u16(1));
        Ok(chunk)
    }

    /// Publishes the entries of chunks after `copied` messages, and returns the new count once all are confirmed.
    async fn append(&mut self, chunks: &[Chunk], mut copied: u64) -> io::Result<u64> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for chunk in chunks {
            let mut rest = &chunk.entries[..];
            while !rest.is_empty() {
                let entry =
                    Entry::read(&mut rest).ok_or_else(|| io::Error::other("the source sent a truncated entry"))?;
                if bytes + entry.as_bytes().len() > FRAME_BYTES || batch.len() == FRAME_ENTRIES {
                    self.publish(&std::mem::take(&mut batch)).await?;
                    bytes = 0;
                }
                (copied, bytes) = (copied + u64::from(entry.records()), bytes + entry.as_bytes().len());
                batch.push((copied, entry));
            }
        }
        self.publish(&batch).await.map(|()| copied)
    }

    async fn publish(&mut self, batch: &[(u64, Entry<'_>)]) -> io::Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        let write = |frame: FrameWriter, (id, entry): &(u64, Entry<'_>)| {
            frame.u64(*id).string(filter_value(*entry).unwrap_or_default()).raw(entry.as_bytes())
        };
        self.client.send(FrameWriter::versioned(key::PUBLISH, 2).u8(0).array(batch, write));
        let mut unconfirmed = batch.len();
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while unconfirmed > 0 {
            match self.client.frame()? {
                Some((key::PUBLISH_CONFIRM, mut frame)) => {
                    let _publisher = frame.try_get_u8()?;
                    let count = frame.try_get_u32()?;
                    unconfirmed = unconfirmed.saturating_sub(count as usize);
                }
                Some((key::PUBLISH_ERROR, _)) => return Err(io::Error::other("the target refused a message")),
                Some(_) => {}
                None if Instant::now() > deadline => return Err(io::Error::other("the target sends no confirms")),
                None => self.client.exchange(REPLY_TIMEOUT).await?,
            }
        }
        Ok(())
    }

    /// Stores a consumer's offset. The command has no reply, so this polls until the offset can be read back.
    async fn store_offset(&mut self, name: &str, offset: u64) -> io::Result<()> {
        self.client.send(FrameWriter::new(key::STORE_OFFSET).string(name).string(&self.stream).u64(offset));
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while self.query(key::QUERY_OFFSET, name).await? < offset {
            if Instant::now() > deadline {
                return Err(io::Error::other(format!("the target did not store the offset {name:?}")));
            }
            tokio::time::sleep(OFFSET_POLL).await;
        }
        Ok(())
    }
}

/// The filter value that an AMQP publisher set. A filter value from the stream protocol is not stored with its message,
/// and cannot be copied.
fn filter_value(entry: Entry<'_>) -> Option<&str> {
    let message = entry.messages().next().filter(|_| entry.records() == 1)?;
    match Sections::locate(message).ok()?.annotations.get("x-stream-filter-value")? {
        amqp10::Value::String(value) => std::str::from_utf8(value).ok(),
        _ => None,
    }
}

/// A stream's stored offsets by consumer name, or `None` if the cluster does not list them.
fn stored_offsets(api: &Api, (vhost, stream): &Name) -> Result<Option<BTreeMap<String, u64>>> {
    let offsets = |tracking: Value| {
        let all = tracking["offsets"].as_object().cloned().unwrap_or_default();
        all.into_iter().filter_map(|(name, offset)| Some((name, offset.as_u64()?))).collect()
    };
    Ok(api.find(&path(&["stream", vhost, stream, "tracking"]))?.map(offsets))
}

/// A stream as its cluster lists it, or null if it is gone.
fn listing_of(api: &Api, (vhost, stream): &Name) -> Result<Value> {
    Ok(api.find(&path(&["queues", vhost, stream]))?.unwrap_or_default())
}

/// The offset at which a listed stream of Warren began.
fn initial_offset(stream: &Value) -> u64 {
    stream["initial_offset"].as_u64().unwrap_or(0)
}

/// The initial offset in the arguments of a listed stream. Its broker may have ignored it.
fn declared_offset(stream: &Value) -> u64 {
    let value = &stream["arguments"]["x-stream-initial-offset"];
    value.as_u64().or_else(|| value.as_str()?.parse::<u64>().ok()).unwrap_or(0)
}

impl Cutover<'_, '_> {
    /// Copies what the streams have gained since the last pass. Returns what it could not copy.
    pub(super) fn copy_streams(&mut self) -> Result<Vec<String>> {
        let queues = self.source.api.queues()?;
        let streams: Vec<_> =
            queues.iter().filter(|queue| Skip::of(queue) == Some(Skip::Stream)).map(name_of).collect();
        let listed: BTreeSet<_> = streams.iter().map(|name| path(&[&name.0, &name.1])).collect();
        let selected = &self.choices.vhosts;
        let is_selected =
            |id: &str| selected.is_empty() || selected.iter().any(|vhost| id.starts_with(&path(&[vhost, ""])));
        let gone = self.state.streams.keys().filter(|id| is_selected(id) && !listed.contains(*id));
        let mut problems: Vec<_> = gone.map(|id| format!("stream {id} has disappeared, {UNCOPIED}")).collect();
        if streams.is_empty() {
            return Ok(problems);
        }
        let endpoints = self.endpoints("stream")?;
        for name in streams {
            let outcome = match &endpoints {
                (Some(source), Some(target)) => self.copy_stream(&name, source, target),
                _ => Err(io::Error::other("both clusters need the plugin rabbitmq_stream, or its address in the plan")),
            };
            pause(self.stop, Duration::ZERO)?;
            match outcome.map_err(io::Error::downcast::<crate::error::Error>) {
                Ok(rest) => problems.extend(rest.iter().map(|problem| format!("stream {}: {problem}", show(&name)))),
                Err(Ok(error)) => return Err(error),
                Err(Err(error)) => problems.push(format!("stream {} was not copied whole: {error}", show(&name))),
            }
        }
        Ok(problems)
    }

    fn copy_stream(&mut self, name: &Name, source_uri: &Uri, target_uri: &Uri) -> io::Result<Vec<String>> {
        let runtime = self.source.amqp.clone();
        let counterpart = self.counterpart(name);
        let id = path(&[&name.0, &name.1]);
        // Read the stored offsets before copying, so that the copy covers all of them.
        let offsets = stored_offsets(&self.source.api, name).map_err(io::Error::other)?;
        let original = listing_of(&self.source.api, name).map_err(io::Error::other)?;
        let copy = listing_of(&self.target.api, &counterpart).map_err(io::Error::other)?;
        let source_retention = Retention::of(&original);
        let target_retention = Retention::of(&copy);
        let declared = declared_offset(&original);
        let initial = initial_offset(&copy);
        runtime.block_on(async {
            let mut source = End::open(source_uri, name).await?;
            let mut target = End::open(target_uri, &counterpart).await?;
            let stats = source.stats().await?;
            let sequence = target.query(key::QUERY_PUBLISHER_SEQUENCE, PUBLISHER).await?;
            let first = stats.get(FIRST_OFFSET).copied().unwrap_or(0);
            let last = stats.get(&b"committed_chunk_id"[..]).copied();

            let mut progress =
                self.state.streams.get(&id).copied().unwrap_or_else(|| Progress::new(declared, first, sequence));
            let is_copy_replaced = sequence < progress.copied;
            // Report a stream that has become empty, but keep its progress: it may only be waiting for its replicas.
            let is_emptied = last.is_none() && progress.last_chunk.is_some();
            if let Some(last) = last
                && progress.is_of_another(source_uri, name, first, last).await?
            {
                progress.follow_replacement();
                progress.copied = sequence;
            }
            progress.skip_unused(declared, first);
            if is_copy_replaced && !is_emptied {
                progress.restart(declared, first, sequence);
            } else if first > progress.next {
                progress.skip_to(first);
                progress.copied = sequence;
            }

            let mut shorter = target_retention.shorter_than(source_retention);
            if shorter.is_some() && self.options.accept.contains(&Step::Definitions) {
                progress.accepted = Some(target_retention);
            }
            shorter.take_if(|_| progress.accepted == Some(target_retention));

            let before = progress.copied;
            if let Some(last) = last.filter(|last| *last >= progress.next && shorter.is_none()) {
                self.copy_chunks(&id, &mut source, &mut target, last, &mut progress).await?;
            }
            if target.length(initial).await? <= progress.copied {
                progress.unmixed = progress.copied;
            }
            let oldest_copy = target.stats().await?.get(FIRST_OFFSET).copied().unwrap_or(0);
            progress.trimmed = progress.copied.min(oldest_copy.saturating_sub(initial));
            self.checkpoint(&id, progress)?;
            if progress.copied > before {
                self.console.print(&format!("  copied {} messages of stream {}", progress.copied - before, show(name)));
                if before == 0 && first < initial {
                    self.console.note(&format!(
                        "Warning: the source has ignored the x-stream-initial-offset of stream {}, so its message at \
                         offset {first} has offset {initial} in the target",
                        show(name)
                    ));
                }
            }

            let mut problems = progress.losses();
            problems.extend(shorter.as_ref().map(|limit| {
                format!(
                    "it is not copied while the target keeps less: its {limit}; raise that or add --accept definitions"
                )
            }));
            // Report trimmed copies only if the target has no limits now. Even equal limits trim the two streams at
            // different segment boundaries.
            let is_unlimited = target_retention == Retention::default() && progress.accepted.is_none();
            if is_unlimited && progress.trimmed > 0 && progress.copied - progress.trimmed < progress.next - first {
                problems.push(format!("an earlier limit of the target has removed {} copies", progress.trimmed));
            }
            problems.extend(
                (progress.replaced || is_emptied).then(|| format!("it was deleted and declared again, {UNCOPIED}")),
            );
            match offsets {
                Some(_) if is_emptied || shorter.is_some() => {}
                Some(offsets) => {
                    let positions = translate(End::open(source_uri, name).await?, &offsets, progress).await?;
                    problems.extend(self.store_offsets(&mut target, &counterpart, initial, positions, progress).await?);
                }
                None => problems.push("its stored offsets cannot be listed without rabbitmq_stream_management".into()),
            }
            Ok(problems)
        })
    }

    /// Copies up to and including the chunk at the offset `last`.
    async fn copy_chunks(
        &mut self,
        id: &str,
        source: &mut End,
        target: &mut End,
        last: u64,
        progress: &mut Progress,
    ) -> io::Result<()> {
        let declare = |frame: FrameWriter| frame.u8(0).string(PUBLISHER).string(&target.stream);
        target.client.call(key::DECLARE_PUBLISHER, Code::Ok, declare).await?;
        source.subscribe(progress.next).await?;

        let mut saved_at = None::<Instant>;
        while progress.next <= last {
            if saved_at.is_none_or(|at| at.elapsed() >= CHECKPOINT_INTERVAL) {
                self.checkpoint(id, *progress)?;
                saved_at = Some(Instant::now());
            }

            let mut chunks = Vec::new();
            let mut bytes = 0;
            while progress.next <= last && bytes < FRAME_BYTES {
                let chunk = source.next_chunk().await?;
                // Record any gap. If retention deletes unread chunks, the broker silently continues at its oldest
                // chunk.
                progress.skip_to(chunk.first_offset);
                progress.next = chunk.next_offset();
                progress.last_chunk = Some((chunk.first_offset, chunk.time));
                bytes += chunk.entries.len();
                chunks.push(chunk);
            }
            progress.copied = target.append(&chunks, progress.copied).await?;
        }
        Ok(())
    }

    /// A line on the streams and retained messages that were copied so far, if there are any.
    pub(super) fn copies_balance(&self) -> Option<String> {
        let copied: u64 = self.state.streams.values().map(|progress| progress.copied).sum();
        let trimmed: u64 = self.state.streams.values().map(|progress| progress.trimmed).sum();
        let streams = (copied > 0)
            .then(|| format!("{copied} messages of streams, of which the target's retention has removed {trimmed}"));
        let parts: Vec<_> = streams.into_iter().chain(self.state.retained.balance()).collect();
        (!parts.is_empty()).then(|| format!("Copies: {}", parts.join("; ")))
    }

    /// A line for each target stream to which clients have published. An undo does not copy those messages back to the
    /// source.
    pub(super) fn streams_ahead(&self) -> Result<Vec<String>> {
        let mut streams = self.target.api.queues()?;
        streams.retain(|queue| {
            Skip::of(queue) == Some(Skip::Stream) && self.state.vhosts.values().any(|new| queue["vhost"] == *new)
        });
        let uri = if streams.is_empty() { None } else { self.endpoints("stream")?.1 };
        let own_messages = |queue: &Value| -> io::Result<u64> {
            let Some(uri) = &uri else { return depth(queue).ok_or_else(|| io::Error::other("it is unavailable")) };
            self.target.amqp.block_on(async {
                let mut target = End::open(uri, &name_of(queue)).await?;
                let copied = target.query(key::QUERY_PUBLISHER_SEQUENCE, PUBLISHER).await?;
                Ok(target.length(initial_offset(queue)).await?.saturating_sub(copied))
            })
        };
        let line = |queue: &Value| match (show(&name_of(queue)), own_messages(queue)) {
            (_, Ok(0)) => None,
            (name, Ok(count)) => Some(format!("stream {name} has {count} messages that only the target has")),
            (name, Err(error)) => Some(format!("stream {name} of the target cannot be counted: {error}")),
        };
        Ok(streams.iter().filter_map(line).collect())
    }

    fn checkpoint(&mut self, id: &str, progress: Progress) -> io::Result<()> {
        self.state.streams.insert(id.to_owned(), progress);
        self.save().and_then(|()| pause(self.stop, Duration::ZERO)).map_err(io::Error::other)
    }

    /// Stores the translated offsets in the target, whose stream began at `initial`. An offset is only raised, and never
    /// past a message that a client may have published to the target.
    async fn store_offsets(
        &mut self,
        target: &mut End,
        name: &Name,
        initial: u64,
        consumed: BTreeMap<String, u64>,
        progress: Progress,
    ) -> io::Result<Vec<String>> {
        let present = stored_offsets(&self.target.api, name).map_err(io::Error::other)?.unwrap_or_default();
        let mut problems = Vec::new();
        for (consumer, count) in consumed {
            match count.min(progress.unmixed).checked_sub(1).map(|position| initial + position) {
                Some(offset) if present.get(&consumer) < Some(&offset) => {
                    target.store_offset(&consumer, offset).await?
                }
                None if !present.contains_key(&consumer) => {
                    problems.push(format!("the offset {consumer:?} has no counterpart: start that consumer at first"));
                }
                Some(_) | None => {}
            }
        }
        Ok(problems)
    }
}

/// For each stored offset, how many of the copied messages its consumer has seen.
async fn translate(
    mut source: End,
    offsets: &BTreeMap<String, u64>,
    progress: Progress,
) -> io::Result<BTreeMap<String, u64>> {
    let mut consumed: BTreeMap<_, _> = offsets.keys().map(|name| (name.clone(), progress.copied)).collect();
    let mut next = offsets.values().min().map_or(u64::MAX, |lowest| lowest.saturating_add(1));
    if next < progress.next {
        source.subscribe(next).await?;
    }
    while next < progress.next {
        let chunk = source.next_chunk().await?;
        for (count, offset) in
            consumed.values_mut().zip(offsets.values()).filter(|_| chunk.first_offset < progress.next)
        {
            *count = count.saturating_sub(chunk.messages_after(*offset));
        }
        next = chunk.next_offset();
    }
    Ok(consumed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_count_after_an_offset() {
        let chunk = Chunk { first_offset: 10, time: 0, records: 3, entries: Bytes::from_static(b"x") };
        assert_eq!([0, 9, 10, 11, 12, u64::MAX].map(|offset| chunk.messages_after(offset)), [3, 3, 2, 1, 0, 0]);
        assert_eq!(Chunk { entries: Bytes::new(), ..chunk }.messages_after(0), 0);
    }
}
