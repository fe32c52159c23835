//! Holds the publishes of an open transaction: in memory while its virtual host has room, and otherwise in a file.
//!
//! Transactions cannot be made to wait for each other, as incomplete messages are. A client may leave a transaction
//! open indefinitely, or commit it only after the node has read from its other channels or connections. So records that
//! do not fit in memory go to disk. The same holds for the publishes that closed channels leave for absent nodes, and
//! for direct replies that their requester has not read.

mod disk;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use warren_error::{BrokerError, Failure};
use warren_raft::failpoint;

use super::LARGE;
use super::account::{Charge, IntakeAccount, Kind};
pub(super) use disk::DiskAccount;
pub use disk::SpoolDirectory;
use disk::SpoolFile;
pub use queue::SpoolQueue;

/// Records are packed into blocks of up to this size, and read back block by block. A larger record has a block of its
/// own.
const BLOCK_BYTES: usize = 128 << 10;
/// Up to this many bytes stay in memory even if the budget is full. A channel itself costs about as much, and using a
/// file would save nothing.
const MIN_WRITE_BYTES: usize = 4 << 10;

/// On whose behalf a spool works.
pub struct SpoolOwner {
    /// The node's place for the files.
    pub directory: Arc<SpoolDirectory>,
    /// The account of the virtual host that is charged for the spool.
    pub account: Arc<IntakeAccount>,
    /// The id of the connection. While disk space is short, one connection of the virtual host may keep writing, and
    /// all its spools share that right.
    pub connection: u64,
    /// The bytes of spare disk space that the files must not count on.
    pub disk_margin: u64,
    /// What log lines call the records, such as "transaction".
    pub content: &'static str,
    /// Called when [`Spool::flush`] or [`Spool::pop`] can go on, and when the disk begins to refuse a write.
    pub wake: Box<dyn Fn() + Send + Sync>,
}

impl SpoolOwner {
    /// The [margin](Self::disk_margin) of a spool that waits for an absent node or a slow client, which must not set the
    /// disk alarm. Even a quiet node's pending writes and disk reserve vary by tens of megabytes.
    pub const BACKLOG_MARGIN: u64 = 64 << 20;
}

/// A queue of records of `N` byte strings each. All are pushed before the first is popped.
///
/// Invariant: from oldest to newest, the records are in `front`, `file`, `blocks` and `tail`.
pub struct Spool<const N: usize> {
    owner: Arc<SpoolOwner>,
    len: usize,
    /// The rest of the block that is being popped.
    front: Bytes,
    /// The memory of `front`.
    front_charge: Option<Charge>,
    file: Option<Arc<SpoolFile>>,
    /// The bytes of records in the file that have not been read back. A cancelled write may leave more behind them.
    unread_bytes: usize,
    blocks: VecDeque<Bytes>,
    block_bytes: usize,
    tail: Vec<u8>,
    /// The memory of `blocks` and `tail`: [`Kind::Unwritten`] if they have no room, else [`Kind::Uncommitted`].
    charge: Charge,
    has_grown: bool,
    job: Option<Job>,
}

/// The result of a task that works on the file. Dropping it cancels the task.
enum Job {
    /// Writes this many of the oldest blocks. They stay in memory meanwhile, so that a commit need not wait for space.
    Write(usize, oneshot::Receiver<()>),
    Read(oneshot::Receiver<io::Result<(Bytes, Charge)>>),
}

impl<const N: usize> Spool<N> {
    /// Empty, and without a file.
    pub fn new(owner: Arc<SpoolOwner>) -> Self {
        Spool {
            charge: Charge::new(&owner.account, Kind::Uncommitted, 0),
            owner,
            len: 0,
            front: Bytes::new(),
            front_charge: None,
            file: None,
            unread_bytes: 0,
            blocks: VecDeque::new(),
            block_bytes: 0,
            tail: Vec::new(),
            has_grown: false,
            job: None,
        }
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no record.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether records have yet to be read from the file.
    pub fn is_on_disk(&self) -> bool {
        self.unread_bytes > 0
    }

    /// Whether the connection should take no further publish, because records have no room in memory.
    pub fn is_blocked(&self) -> bool {
        self.charge.kind == Kind::Unwritten
    }

    /// The bytes that stay in memory because the disk is full or failing. This is 0 while the disk is merely slow.
    pub fn refused_bytes(&self) -> usize {
        if self.file.as_ref().is_some_and(|file| file.is_refused()) { self.memory() } else { 0 }
    }

    /// Whether the latest [`pop`](Self::pop) had to wait for the file, for which the owner is woken.
    pub fn awaits_block(&self) -> bool {
        matches!(self.job, Some(Job::Read(_)))
    }

    /// Whether the next [`pop`](Self::pop) would still have to wait.
    pub fn is_reading(&self) -> bool {
        matches!(&self.job, Some(Job::Read(result)) if result.is_empty())
    }

    /// Drops all records, and the file.
    pub fn clear(&mut self) {
        *self = Spool::new(Arc::clone(&self.owner));
    }

    /// Appends a copy of a record. Keeping slices instead would keep whole socket buffers alive, outside any budget.
    pub fn push(&mut self, record: [&[u8]; N]) {
        debug_assert!(self.front.is_empty() && !matches!(self.job, Some(Job::Read(_))), "a push follows a pop");
        let bytes: usize = record.iter().map(|part| size_of::<u64>() + part.len()).sum();
        if self.tail.len() + bytes > BLOCK_BYTES {
            self.seal_tail();
        }

        self.tail.reserve(bytes);
        for part in record {
            self.tail.put_u64_le(part.len() as u64);
            self.tail.put_slice(part);
        }
        self.len += 1;
        self.has_grown = true;
    }

    /// Charges what was pushed, and moves it to the file if it has no room. To be called after each batch of pushes,
    /// and when the owner is woken.
    pub fn flush(&mut self) {
        self.poll_write();
        if self.job.is_some() || !self.charge_growth() {
            return;
        }

        self.seal_tail();
        let file = Arc::clone(self.file.get_or_insert_with(|| SpoolFile::new(&self.owner)));
        let blocks: Arc<[Bytes]> = self.blocks.iter().cloned().collect();
        self.job = Some(Job::Write(blocks.len(), self.spawn(file.append(blocks))));
    }

    fn poll_write(&mut self) {
        if let Some(Job::Write(count, result)) = &mut self.job
            && result.try_recv().is_ok()
        {
            let written: usize = self.blocks.drain(..*count).map(|block| block.len()).sum();
            self.block_bytes -= written;
            self.unread_bytes += written;
            self.charge_as(Kind::Uncommitted);
            self.job = None;
        }
    }

    /// Charges the records that were pushed since the last call. Returns whether they have no room in memory.
    fn charge_growth(&mut self) -> bool {
        if !std::mem::take(&mut self.has_grown) {
            return false;
        }
        let bytes = self.memory();
        self.charge.set(bytes);

        // A spool that already has a file keeps at most `LARGE` bytes in memory, to leave room for other transactions.
        let fits = self.owner.account.may_keep_uncommitted(bytes) && (self.file.is_none() || bytes <= LARGE);
        let overflows = (bytes > MIN_WRITE_BYTES && !fits) || failpoint::is_set("spool.always");
        if overflows {
            self.charge_as(Kind::Unwritten);
        }
        overflows
    }

    /// Takes the oldest record. `None` if there is none, or if it has to be read first; the owner is then woken.
    /// After an error the records are gone.
    pub fn pop(&mut self) -> Result<Option<[Bytes; N]>, BrokerError> {
        if self.front.is_empty()
            && let Err(error) = self.fill_front()
        {
            let SpoolOwner { account, content, .. } = &*self.owner;
            tracing::error!(vhost = &*account.vhost, %error, "failed to read a {content} from disk");
            self.clear();
            return Err(Failure::UnreadableTransaction { cause: error.to_string() }.into());
        }
        if self.front.is_empty() {
            return Ok(None);
        }

        let record = std::array::from_fn(|_| {
            let bytes = self.front.get_u64_le() as usize;
            self.front.split_to(bytes)
        });
        self.len -= 1;
        if self.is_empty() {
            debug_assert_eq!(self.front.len() + self.unread_bytes + self.block_bytes, 0, "records are miscounted");
            self.clear();
        } else if self.front.is_empty() {
            self.front = Bytes::new();
            self.front_charge = None;
        }
        Ok(Some(record))
    }

    fn fill_front(&mut self) -> io::Result<()> {
        self.poll_write();
        self.charge_growth();
        self.seal_tail();

        // A write that has not ended is cancelled here, and its blocks are taken from memory.
        match (self.job.take(), self.file.clone()) {
            (Some(Job::Read(mut result)), _) => match result.try_recv() {
                Ok(block) => {
                    let (block, charge) = block?;
                    self.unread_bytes -= block.len();
                    self.front = block;
                    self.front_charge = Some(charge);
                }
                Err(TryRecvError::Empty) => self.job = Some(Job::Read(result)),
                Err(error @ TryRecvError::Closed) => return Err(io::Error::other(error)),
            },
            (_, Some(file)) if self.is_on_disk() => {
                self.job = Some(Job::Read(self.spawn(file.read_next(self.unread_bytes))));
            }
            _ => {
                self.front = self.blocks.pop_front().unwrap_or_default();
                self.block_bytes -= self.front.len();
                self.charge.set(self.block_bytes);
                self.front_charge = Some(Charge::new(&self.owner.account, self.charge.kind, self.front.len()));
            }
        }
        Ok(())
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            self.block_bytes += self.tail.len();
            self.blocks.push_back(std::mem::take(&mut self.tail).into_boxed_slice().into());
        }
    }

    fn memory(&self) -> usize {
        self.block_bytes + self.tail.capacity()
    }

    fn charge_as(&mut self, kind: Kind) {
        self.charge = Charge::new(&self.owner.account, kind, self.memory());
    }

    fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> oneshot::Receiver<T> {
        let (mut sender, receiver) = oneshot::channel();
        let owner = Arc::clone(&self.owner);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = work => {
                    // Send the result before waking the owner, so that the owner finds it.
                    let _ = sender.send(result);
                    (owner.wake)();
                }
            }
        });
        receiver
    }
}
