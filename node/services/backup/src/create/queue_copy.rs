//! Copies one queue's messages page by page, and starts again if its scan is interrupted.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};
use warren_management::Code;

use super::writer::Upload;
use super::{Backup, now};
use crate::format::manifest::{PageFile, QueueEntry};
use crate::format::page::{CONCURRENT_PAGES, PAGE_BYTES};
use crate::leases::Gap;
use crate::protocol::{Cursor, Operation, Purpose, retry};
use crate::window::Slot;
use crate::{Error, QueueName, Result};

/// One queue while it is copied.
pub(super) struct QueueCopy {
    pub queue: QueueName,
    /// Locked while a page is fetched.
    pub scan: Mutex<ScanState>,
    pub file: Mutex<PageFile>,
    /// The scans of the results that wait for this queue, each with its source.
    pub results: Vec<(QueueName, Cursor)>,
    /// Why the backup may lack messages that this queue has passed on.
    pub gap: Option<Gap>,
    /// The queue no longer existed when the backup first tried to open its scan. If a later attempt succeeds, it copies
    /// a new queue of the same name.
    pub was_deleted: bool,
}

#[derive(Default)]
pub(super) struct ScanState {
    moment: String,
    cursor: Option<Cursor>,
    /// The messages that the queue listed.
    pub found: Option<u64>,
    /// A bound on the bytes of the largest message, if the queue's node has given one.
    largest: Option<u64>,
    pub messages: u64,
    pub warnings: Vec<String>,
    notices: Vec<String>,
    pub is_complete: bool,
}

impl QueueCopy {
    pub fn new(entry: &QueueEntry) -> Self {
        let file = entry.pages();
        QueueCopy {
            queue: entry.into(),
            scan: Mutex::default(),
            file: Mutex::new(file),
            results: Vec::new(),
            gap: None,
            was_deleted: false,
        }
    }

    fn may_have_more(&self) -> bool {
        self.scan.try_lock().is_none_or(|scan| scan.cursor.is_some())
    }

    /// Leaves the copy incomplete if its queue cannot be read just now, so that the others do not wait for it.
    pub fn postpone(&self, error: Error) -> Result<()> {
        if error.is_transient() || error.code() == Code::NotFound { Ok(()) } else { Err(error.of(&self.queue)) }
    }
}

impl Backup<'_> {
    pub(super) fn copy_in_turns(&self, copies: &[QueueCopy]) -> Result<()> {
        let turns = Mutex::new(VecDeque::from_iter(copies));
        // Put a queue back in the list as soon as it is taken, so that several threads can work on the last remaining
        // queue.
        let next = || {
            let mut turns = turns.lock();
            let copy = std::iter::from_fn(|| turns.pop_front()).find(|copy| copy.may_have_more())?;
            turns.push_back(copy);
            Some(copy)
        };
        let worker = |_| -> Result<()> {
            loop {
                // Wait for room before taking a queue, so that no further page is read after another thread has failed.
                let mut slot = self.window.reserve();
                let Some(copy) = next() else { return Ok(()) };
                let copied = self.copy_page_in(&mut slot, copy).or_else(|error| copy.postpone(error));
                copied.inspect_err(|_| turns.lock().clear())?;
            }
        };
        warren_env::blocking::map_in_parallel((0..CONCURRENT_PAGES).collect(), worker).into_iter().collect()
    }

    pub(super) fn start(&self, copy: &QueueCopy) -> Result<()> {
        let mut slot = self.window.reserve();
        let mut scan = copy.scan.lock();
        scan.moment = now();
        let queue = copy.queue.clone();
        let defer_stream = !self.writer.has_room();
        let open = Operation::Scan { queue, purpose: Purpose::Backup, only_open: true, defer_stream };
        self.fetch(&mut slot, copy, scan, open)
    }

    pub(super) fn copy_page(&self, copy: &QueueCopy) -> Result<()> {
        self.copy_page_in(&mut self.window.reserve(), copy)
    }

    fn copy_page_in(&self, slot: &mut Slot<'_>, copy: &QueueCopy) -> Result<()> {
        let mut scan = copy.scan.lock();
        let Some(cursor) = scan.cursor.take() else { return Ok(()) };
        if let Some(largest) = scan.largest {
            // A page ends with the message that takes it beyond `PAGE_BYTES`.
            slot.resize(PAGE_BYTES + largest as usize);
        }
        self.fetch(slot, copy, scan, Operation::Read(cursor))
    }

    fn fetch(
        &self,
        slot: &mut Slot<'_>,
        copy: &QueueCopy,
        mut scan: MutexGuard<'_, ScanState>,
        operation: Operation,
    ) -> Result<()> {
        let (part, page) = self.scans.read(operation)?;
        slot.resize(page.len());
        scan.cursor = part.cursor;
        scan.is_complete = part.cursor.is_none();
        scan.found = scan.found.or(part.found);
        scan.largest = scan.largest.or(part.largest);
        scan.messages += part.messages;
        part.notices.iter().for_each(|notice| self.progress.notify(format!("{}: {notice}", copy.queue)));
        scan.notices.extend_from_slice(&part.notices);
        self.progress.update(|status| status.queues_done += usize::from(scan.is_complete));

        // The file is locked before the next page can be asked for, which keeps the pages in order.
        let mut file = copy.file.lock();
        drop(scan);
        let bytes = page.len();
        let upload = Upload::append(&mut file, &page);
        drop(file);

        self.writer.upload(upload)?;
        self.progress.add(part.messages, bytes)
    }

    /// Records a queue's copy in the manifest. An incomplete copy is first redone from a new scan, which is later than
    /// the cut.
    pub(super) fn finish(&self, entry: &mut QueueEntry, copy: &QueueCopy) -> Result<()> {
        // With `--skip-unavailable`, retry only a queue whose copy had begun. A node that is down may have thousands of
        // queues, and the pauses between retries would add up.
        let is_patient = !self.options.skip_unavailable || copy.scan.lock().messages > 0;
        let interrupted = Some(copy.scan.lock()).filter(|scan| !scan.is_complete).and_then(|scan| scan.found);
        let attempt = || {
            if self.discard_incomplete(copy) {
                self.start(copy)?;
            }
            while copy.may_have_more() {
                self.copy_page(copy)?;
            }
            Ok(())
        };
        let mut is_deleted = false;
        match if is_patient { retry(attempt) } else { attempt() } {
            Ok(()) => {}
            // The queue was deleted, so it is recorded as empty.
            Err(error) if error.code() == Code::NotFound => {
                is_deleted = true;
                self.progress.update(|status| status.queues_done += 1);
            }
            Err(error) if !error.is_transient() => return Err(error.of(&copy.queue)),
            Err(error) if !self.options.skip_unavailable => {
                return Err(Error::Unavailable(error.of(&copy.queue).into()));
            }
            Err(error) => {
                // Fail if the connected node itself is gone, since every queue would otherwise be skipped.
                self.link.survey()?;
                self.progress.warn(format!("the backup lacks the messages of {}: {error}", copy.queue));
                entry.skipped = Some(error.to_string());
            }
        }
        self.discard_incomplete(copy);

        let mut scan = copy.scan.lock();
        if let Some(listed) = interrupted.filter(|listed| *listed > scan.messages && entry.skipped.is_none()) {
            let event = if is_deleted { "was deleted" } else { "was interrupted" };
            let finding = format!(
                "{} {event} during its copy, which has {} messages instead of {listed}",
                copy.queue, scan.messages
            );
            if entry.is_transient || (is_deleted && !entry.passes_on) {
                self.progress.notify(finding);
            } else {
                // Warn, because the missing messages may have moved to queues that were opened earlier, or been lost
                // with the queue's node.
                scan.warnings.push(format!("{finding}: repeat the backup"));
            }
        }
        if let Some(found) = scan.found.filter(|found| *found != scan.messages) {
            return Err(Error::Short { found, copied: scan.messages }.of(&copy.queue));
        }

        entry.results = self.copy_results(copy, &mut scan.warnings)?;
        scan.messages += entry.results;
        scan.found = Some(scan.messages);

        let file = copy.file.lock();
        entry.file = file.summary;
        entry.attempt = file.attempt;
        entry.messages = scan.messages;
        entry.notices.clone_from(&scan.notices);
        entry.copied.clone_from(&scan.moment);
        Ok(())
    }

    /// Resets an incomplete copy and its file. Returns false if the copy was complete.
    fn discard_incomplete(&self, copy: &QueueCopy) -> bool {
        let mut scan = copy.scan.lock();
        if scan.is_complete {
            return false;
        }
        self.progress.update(|status| status.messages -= scan.messages);
        *scan = ScanState::default();
        copy.file.lock().discard();
        true
    }
}
