//! Copies the content of a queue's messages between the classic store and its group's log, one chunk at a time.

use std::sync::Arc;

use tokio::sync::oneshot;
use warren_classic_store::{NewMessage, StoreError, Synced};
use warren_cluster::clock::now_ms;
use warren_memory::reservations::Reservation;
use warren_metastore::records::{Handover, Queue};
use warren_proto::batch::MIN_SHARED_BYTES;
use warren_proto::ids::{GroupId, Reference};
use warren_proto::message::Message;
use warren_queue_host::queue::classic::ClassicHost;
use warren_queue_host::queue::group::{HandoverRequest, HandoverStep, QuorumMachine};
use warren_queues::StoredMessage;
use warren_queues::classic::Entry;
use warren_queues::handover::{Backlog, Copies};
use warren_queues::quorum::stored_message;
use warren_raft::machine::EntryReader;

use super::StepError;
use super::bodies::identified;
use super::member::SoleMember;
use super::memory::Extent;

/// A chunk becomes one log entry, and reading one message later reads all of that.
const CHUNK_BYTES: usize = 512 << 10;
const CHUNK_MESSAGES: usize = 4096;
/// Messages in one read. It is small because a mirrored queue learns the size of their headers only by reading them.
const READ_MESSAGES: usize = 32;
/// Bytes after which the store is synced, so that little is left for the sync that clients wait for.
const SYNC_BYTES: usize = 16 << 20;
/// Positions for each millisecond of cluster time: more than any queue uses.
const POSITIONS_PER_MS: u64 = 1 << 20;

type Chunk = Vec<(Entry, StoredMessage)>;

/// The two sides of a handover. The *source* is the one that serves.
pub(super) struct Copier<'a> {
    queue: &'a Queue,
    direction: Handover,
    classic: &'a Arc<ClassicHost>,
    member: SoleMember<'a>,
    /// Whether bodies that the classic store shares get an id on their way into the log.
    gives_ids: bool,
    /// What the last scan found, less what was copied since.
    pub backlog: Backlog,
    copies: Copies,
    /// The number of messages copied so far.
    copied: u64,
    next_position: u64,
    unsynced_bytes: usize,
    synced: Synced,
}

impl<'a> Copier<'a> {
    pub fn new(
        queue: &'a Queue,
        direction: Handover,
        classic: &'a Arc<ClassicHost>,
        member: SoleMember<'a>,
        gives_ids: bool,
    ) -> Self {
        // Positions start from the clock so that none is reused: files and pending deliveries may still refer to
        // positions from when the queue was last in the classic store.
        let next_position = now_ms().saturating_mul(POSITIONS_PER_MS);
        Copier {
            queue,
            direction,
            classic,
            member,
            gives_ids,
            backlog: Default::default(),
            copies: Default::default(),
            copied: 0,
            next_position,
            unsynced_bytes: 0,
            synced: Synced::default(),
        }
    }

    /// Lists what the source has beyond the copies, and reserves the memory for copying that.
    pub async fn scan(&mut self, memory: &mut Reservation<'_>) -> Result<(), StepError> {
        let group = self.queue.group;
        let from = self.copies.next_id();
        self.backlog = match self.direction {
            Handover::ToLog => {
                blocking(self.classic, move |host| host.backlog(group, from)).await?.ok_or(StepError::Stopped)?
            }
            Handover::ToStore => self.member.inspect(move |machine| machine.state().backlog(from)).await?,
        };
        let extent = Extent {
            messages: self.copied + self.backlog.messages(),
            largest: self.backlog.largest().into(),
            ..Extent::of_source(self.direction, group, self.classic, Some(self.member)).await?
        };
        if memory.grow_to(extent.memory(self.direction)) { Ok(()) } else { Err(StepError::Memory) }
    }

    /// What is left, in chunks.
    pub fn chunks_left(&self) -> u64 {
        self.backlog.messages().div_ceil(CHUNK_MESSAGES as u64).max(self.backlog.bytes().div_ceil(CHUNK_BYTES as u64))
    }

    #[warren_env::boxed]
    pub async fn freeze(&self) -> Result<(), StepError> {
        match self.direction {
            Handover::ToLog => self.has_dead_letters().await.map(drop),
            Handover::ToStore => self.member.step(HandoverStep::Freeze).await.map(drop),
        }
    }

    /// Whether the frozen source is still needed for dead letters.
    pub async fn has_dead_letters(&self) -> Result<bool, StepError> {
        match self.direction {
            Handover::ToLog => self.classic.freeze(self.queue.group).ok_or(StepError::Stopped),
            Handover::ToStore => self.member.inspect(QuorumMachine::has_unanswered_dead_letters).await,
        }
    }

    #[warren_env::boxed]
    pub async fn resume(&self) -> Result<(), StepError> {
        match self.direction {
            Handover::ToLog => self.classic.resume(self.queue.group),
            Handover::ToStore => _ = self.member.step(HandoverStep::Resume).await?,
        }
        Ok(())
    }

    /// Copies the next chunk. Messages that have left the queue since the scan may be skipped.
    pub async fn copy_chunk(&mut self) -> Result<(), StepError> {
        let group = self.queue.group;
        let direction = self.direction;
        let shared_log = self.gives_ids.then(|| self.member.hosts.quorum.entry_reader());
        let entries = self.member.hosts.entry_reader();
        let mut backlog = std::mem::take(&mut self.backlog);
        let read = move |host: &ClassicHost| {
            let mut chunk = read_chunk(&mut backlog, |listed| match direction {
                Handover::ToLog => read_store(host, group, listed),
                Handover::ToStore => read_log(&*entries, group, listed),
            });
            if let Some(log) = shared_log
                && let Ok(chunk) = &mut chunk
            {
                give_ids(chunk, host, group, &*log);
            }
            (chunk, backlog)
        };
        let chunk;
        (chunk, self.backlog) = blocking(self.classic, read).await?;
        let chunk = chunk?;
        debug_assert!(chunk.len() <= CHUNK_MESSAGES, "a chunk has too many messages for one log entry");
        self.copied += chunk.len() as u64;
        match direction {
            Handover::ToLog => self.write_log(chunk).await,
            Handover::ToStore => self.write_store(chunk).await,
        }
    }

    async fn write_log(&mut self, chunk: Chunk) -> Result<(), StepError> {
        let (positions, messages): (Vec<u64>, _) =
            chunk.into_iter().map(|(entry, message)| (entry.position, message)).unzip();
        let last = self.member.step(HandoverStep::Copy(messages)).await?;
        for (reference, position) in (last.0 + 1 - positions.len() as u64..).zip(positions) {
            self.copies.push(position, reference, 0, true);
        }
        Ok(())
    }

    async fn write_store(&mut self, chunk: Chunk) -> Result<(), StepError> {
        let mut messages = Vec::with_capacity(chunk.len());
        for (old, message) in &chunk {
            let head_size = message.meta_size();
            let position = self.next_position;
            let (head, body) = message.container().split_at(head_size as usize);
            let durable = self.queue.durable;
            self.copies.push(old.position, position, head_size, durable);
            messages.push(NewMessage { entry: Entry { position, head_size, durable, ..*old }, head, body });
            self.next_position += 1;
            self.unsynced_bytes += message.container().len();
        }
        if self.classic.store().append(self.queue.group, &messages) {
            let (done, written) = oneshot::channel();
            self.classic.store().after_buffered_writes(move || _ = done.send(()));
            written.await.map_err(|_| StepError::Stopped)?;
        }
        if self.unsynced_bytes >= SYNC_BYTES { self.sync().await } else { Ok(()) }
    }

    /// Makes the copies so far durable. Those in the log always are.
    #[warren_env::boxed]
    pub async fn sync(&mut self) -> Result<(), StepError> {
        self.unsynced_bytes = 0;
        if self.direction == Handover::ToStore {
            self.synced = sync_store(self.classic, std::mem::take(&mut self.synced)).await?;
        }
        Ok(())
    }

    /// Builds the successor of the frozen source, all of whose messages are copied. Returns the step that commits to
    /// it.
    pub async fn prepare(self) -> Result<HandoverStep, StepError> {
        debug_assert_eq!(self.backlog.messages(), 0, "a handover would commit before all is copied");
        let Copier { queue, classic, mut copies, next_position, .. } = self;
        let group = queue.group;
        if self.direction == Handover::ToLog {
            let export = move |host: &ClassicHost| {
                let successor = host.export(group, &mut copies)?;
                // Free the table of copies before encoding, so that it and the encoded state are not in memory
                // together.
                drop(copies);
                Some(successor.map(|successor| successor.encode_state()))
            };
            return Ok(HandoverStep::Import(blocking(classic, export).await?.ok_or(StepError::Stopped)??.into()));
        }
        let export = |done| HandoverRequest::Export(classic.config_of(queue), next_position, copies, done);
        let (machine, purges, copies) = self.member.call(export).await??;
        blocking(classic, move |host| host.store().remove(group, &copies.unclaimed())).await?;
        sync_store(classic, self.synced).await?;
        classic.stage(group, machine, purges);
        Ok(HandoverStep::Release)
    }
}

/// Takes the next messages of the backlog that `read` still finds.
fn read_chunk(
    backlog: &mut Backlog,
    mut read: impl FnMut(&[Entry]) -> Result<Vec<Option<StoredMessage>>, StepError>,
) -> Result<Chunk, StepError> {
    let mut chunk = Chunk::new();
    let mut bytes = 0;
    loop {
        let mut listed = Vec::new();
        let mut expected = bytes;
        while expected < CHUNK_BYTES
            && listed.len() < READ_MESSAGES.min(CHUNK_MESSAGES - chunk.len())
            && let Some(entry) = backlog.next()
        {
            expected += entry.head_size as usize + entry.body_size as usize;
            listed.push(entry);
        }
        if listed.is_empty() {
            return Ok(chunk);
        }

        for (message, entry) in read(&listed)?.into_iter().zip(listed) {
            if let Some(message) = message {
                bytes += message.container().len();
                chunk.push((entry, message));
            }
        }
    }
}

/// Copies a small message out of its block, since a slice would keep the whole block in memory.
fn detached(head_size: u32, container: bytes::Bytes) -> Option<StoredMessage> {
    let is_small = container.len() < CHUNK_BYTES;
    StoredMessage::new(head_size, if is_small { bytes::Bytes::copy_from_slice(&container) } else { container })
}

fn give_ids(chunk: &mut Chunk, host: &ClassicHost, group: GroupId, log: &dyn EntryReader) {
    for (entry, message) in chunk.iter_mut().filter(|(_, message)| message.body_size() as usize >= MIN_SHARED_BYTES) {
        if let Some(with_id) = identified(message, host.store().is_body_shared(group, entry.position), log) {
            *message = with_id;
        }
    }
}

/// Reads messages of the classic store, with `None` for those that have left their queue.
pub(super) fn read_store(
    host: &ClassicHost,
    group: GroupId,
    listed: &[Entry],
) -> Result<Vec<Option<StoredMessage>>, StepError> {
    let mut reader = host.store().reader(group);
    let read = |entry: &Entry| match reader.read(entry.position) {
        Err(error @ StoreError::Corrupt { .. }) => {
            host.drop_corrupt(group, entry.position, &error);
            Ok(None)
        }
        content => Ok(content?.and_then(|content| {
            // An outbox does not know the size of a dead letter's head.
            let parsed = || Message::parse(content.clone()).ok().map(|message| message.meta_size() as u32);
            detached(if entry.head_size > 0 { entry.head_size } else { parsed().unwrap_or(0) }, content)
        })),
    };
    listed.iter().map(read).collect()
}

/// Reads messages of the log, with `None` for those that have left it.
pub(super) fn read_log(
    entries: &dyn EntryReader,
    group: GroupId,
    listed: &[Entry],
) -> Result<Vec<Option<StoredMessage>>, StepError> {
    let references: Vec<_> = listed.iter().map(|entry| Reference(entry.position)).collect();
    let commands = entries.read_commands(group, &references)?;
    Ok(commands.iter().map(|command| stored_message(command.as_ref()?)).collect())
}

/// Makes the appends and removals so far survive a loss of power.
pub(super) async fn sync_store(classic: &Arc<ClassicHost>, before: Synced) -> Result<Synced, StepError> {
    let (done, written) = oneshot::channel();
    classic.store().after_removals(move || _ = done.send(()));
    written.await.map_err(|_| StepError::Stopped)?;
    Ok(blocking(classic, move |host| host.store().sync(&before)).await??)
}

pub(super) async fn blocking<T: Send + 'static>(
    classic: &Arc<ClassicHost>,
    work: impl FnOnce(&ClassicHost) -> T + Send + 'static,
) -> Result<T, StepError> {
    let classic = Arc::clone(classic);
    warren_env::blocking::spawn(move || work(&classic)).await.map_err(|_| StepError::Stopped)
}
