//! Exports a queue as JSON Lines, and imports such lines.

use std::io::{self, BufRead, Write};

use prost::Message as _;
use warren_client::Receipt;

use crate::balance::{LENGTH_LIMIT, TIME_TO_LIVE};
use crate::format::line::{self, Line};
use crate::format::page::{ITEM_BYTES, PAGE_BYTES, Page};
use crate::protocol::{Admission, Marking, Operation, Position, Purpose, Tool};
use crate::receipts::Filled;
use crate::{Error, Link, Progress, QueueName, Result};

/// How to import.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ImportOptions {
    /// Leaves out so many messages at the start, to go on with an import that failed
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub skip: u64,
    /// Goes on where the queue's latest import through this node stopped, even if that was killed
    #[arg(long, conflicts_with = "skip")]
    pub resume: bool,
    /// Gives each message its whole time to live again
    #[arg(long)]
    pub restart_ttl: bool,
    /// Lets a queue drop or reject what exceeds its length limit
    #[arg(long)]
    pub allow_overflow: bool,
}

/// Counts the bytes that are written.
struct Counted<'a> {
    out: &'a mut dyn Write,
    bytes: usize,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|written| self.bytes += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Writes the lines of one queue, in small pieces: `out` should have a buffer.
pub struct Lines<'a> {
    pub out: &'a mut dyn Write,
    /// Its virtual host is empty if that is not known.
    pub queue: QueueName,
    pub progress: &'a Progress,
}

impl Lines<'_> {
    pub fn write(&mut self, mut line: Line) -> Result<()> {
        line.vhost = Some(self.queue.vhost.clone()).filter(|vhost| !vhost.is_empty());
        line.queue = Some(self.queue.name.clone());
        let mut out = Counted { out: &mut *self.out, bytes: 0 };
        serde_json::to_writer(&mut out, &line).map_err(|error| Error::Output(error.into()))?;
        out.write_all(b"\n").map_err(Error::Output)?;
        self.progress.account(|balance| balance.arrive(1));
        self.progress.add(1, out.bytes)
    }

    pub fn write_page(&mut self, page: &Page) -> Result<()> {
        page.messages.iter().try_for_each(|item| self.write(Line::of(item)))?;
        page.intact_chunks().try_for_each(|chunk| Line::of_chunk(&chunk).try_for_each(|line| self.write(line)))
    }
}

/// Writes all messages that a queue has now, and consumes none.
pub fn export(link: &dyn Link, queue: &QueueName, out: &mut dyn Write, progress: &Progress) -> Result<()> {
    progress.begin("exporting", 0, None);
    let mut lines = Lines { out, queue: queue.clone(), progress };
    link.logged("export", queue, progress, &mut || {
        link.scan(
            Operation::Scan { queue: queue.clone(), purpose: Purpose::Export, only_open: false },
            &mut |reply| {
                progress.account(|balance| balance.find(reply.found.unwrap_or(0)));
                reply.notices.into_iter().for_each(|notice| progress.warn(notice));
                lines.write_page(&Page::decode(reply.page).map_err(warren_management::Error::internal)?)
            },
        )?;
        let balance = progress.status().balance;
        if balance.left_behind > 0 {
            return Err(Error::Short { found: balance.found, copied: balance.arrived }.of(queue));
        }
        lines.out.flush().map_err(Error::Output)
    })
}

/// Fails at the first line that [`import`] could not read.
pub fn check_lines(input: &mut dyn BufRead, progress: &Progress) -> Result<()> {
    progress.begin("checking", 0, None);
    let mut number = 0;
    while let Some(item) = line::read(input, &mut number, "").map_err(|cause| Error::Line { number, cause })? {
        progress.add(1, item.content.len())?;
    }
    Ok(())
}

/// Puts messages at the end of a queue, without routing them.
pub fn import(
    link: &dyn Link,
    queue: &QueueName,
    input: &mut dyn BufRead,
    options: &ImportOptions,
    progress: &Progress,
) -> Result<()> {
    let resumed = options.resume.then(|| last_import(link, queue, progress)).transpose()?;
    let skip = resumed.map_or(options.skip, |position| position.messages);
    // Inputs that begin alike share a mark. The position tells them apart, if this node still knows it.
    let last = (options.skip > 0).then(|| link.ask(Operation::LastImport(queue.clone())));
    let mut unmatched = last.and_then(|reply| reply.ok()?.imported);

    // Those that `check_lines` has counted. The length of a pipe is not known.
    let checked = progress.status().messages;
    progress.account(|balance| balance.find(checked.saturating_sub(skip)));
    progress.begin("importing", 0, None);

    let admission =
        Admission { restart_ttl: options.restart_ttl, allow_overflow: options.allow_overflow, source_limits: None };
    let send = |page: Page, end: Position| -> Result<()> {
        let operation = Operation::Import { queue: queue.clone(), admission, end: Some(end), mark: None };
        progress.account(|balance| balance.find((page.messages.len() as u64).saturating_sub(balance.left_behind)));
        let reply = link.send(&operation, &page.encode_to_vec().into(), progress)?;
        progress.account(|balance| {
            balance.remove(reply.expired, Some(TIME_TO_LIVE));
            balance.remove(reply.overflowed, Some(LENGTH_LIMIT));
        });
        Ok(())
    };

    let imported = link.logged("import", queue, progress, &mut || {
        let mut receipt = None;
        let mut has_transient = false;
        let mut page = Page::default();
        let mut bytes = 0;
        let mut number = 0;
        let mut read = Position::default();
        while let Some(item) =
            line::read(input, &mut number, &queue.name).map_err(|cause| Error::Line { number, cause })?
        {
            read.messages += 1;
            read.crc32c = crc32c::crc32c_append(read.crc32c, &item.content);
            if resumed.is_some_and(|resumed| resumed.messages == read.messages && resumed != read) {
                return Err(Error::OtherInput { messages: skip });
            }
            unmatched.take_if(|last| *last == read && last.messages >= skip);
            if read.messages == 1 {
                receipt = open_receipt(link, queue, Tool::Import(read.crc32c), skip, progress)?;
            }

            has_transient = has_transient || line::is_transient(&item);
            if read.messages > skip {
                bytes += item.content.len() + ITEM_BYTES;
                page.messages.push(item);
            }
            if bytes >= PAGE_BYTES {
                bytes = 0;
                send(std::mem::take(&mut page), read)?;
            }
        }

        if options.resume && read.messages < skip {
            return Err(Error::OtherInput { messages: skip });
        }
        if read.messages < skip {
            return Err(Error::SkipBeyondInput { messages: read.messages });
        }
        if read.messages == 0 {
            // An export that failed leaves such an input.
            progress.warn("the input has no messages".to_owned());
        }
        send(page, read)?;

        let Some(mut receipt) = receipt else { return Ok(()) };
        if unmatched.is_some() && receipt.confirmed > 0 {
            warn_of_skipped(queue, std::mem::take(&mut receipt.confirmed), progress);
        }
        let arrived = progress.status().balance.arrived;
        receipt.confirmed += arrived;
        Filled { queue: queue.clone(), receipt, arrived }.check(link, progress, || Ok(has_transient))
    });
    imported.map_err(|cause| match progress.status().messages {
        0 => cause,
        confirmed => Error::PartlyImported { imported: skip + confirmed, cause: cause.into() },
    })
}

/// An import that goes on also answers for the `skip` messages of the run before it.
fn open_receipt(
    link: &dyn Link,
    queue: &QueueName,
    tool: Tool,
    skip: u64,
    progress: &Progress,
) -> Result<Option<Receipt>> {
    let new_receipt = |before| Receipt { before, ..Receipt::default() };
    if skip == 0 {
        return Ok(link.mark(queue, Marking::Begin(tool))?.map(new_receipt));
    }
    if let Some(before) = link.mark(queue, Marking::Earlier(tool))? {
        return Ok(Some(Receipt { confirmed: skip, ..new_receipt(before) }));
    }

    // This mark is not stored, or a further run would take it to cover the skipped messages.
    let before = link.mark(queue, Marking::Current)?;
    // A cluster without the flag stores no marks, so there the depth has to do.
    if link.ask(Operation::Survey)?.has_warren_0_4 || before.is_some_and(|mark| mark.depth < skip) {
        warn_of_skipped(queue, skip, progress);
    }
    Ok(before.map(new_receipt))
}

fn warn_of_skipped(queue: &QueueName, skip: u64, progress: &Progress) {
    progress.account(|balance| {
        balance.found = balance.found.saturating_add(skip);
        balance.unverified = balance.unverified.saturating_add(skip);
    });
    progress.warn(format!(
        "{queue} knows of no earlier import of this input, so it may lack the {skip} messages that are left out"
    ));
}

fn last_import(link: &dyn Link, queue: &QueueName, progress: &Progress) -> Result<Position> {
    let position = link.ask(Operation::LastImport(queue.clone()))?.imported.ok_or(Error::NothingToResume)?;
    progress
        .notify(format!("the first {} messages are left out, since an earlier run imported them", position.messages));
    Ok(position)
}
