//! Exports a queue as JSON Lines.

use std::io::{self, Write};

use prost::Message as _;

use crate::format::line::Line;
use crate::format::page::Page;
use crate::{Error, Link, Progress, QueueName, Result, Selection};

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

/// Writes the selected ones of the messages that a queue has now, and consumes none.
pub fn export(
    link: &dyn Link,
    queue: &QueueName,
    selection: &Selection,
    out: &mut dyn Write,
    progress: &Progress,
) -> Result<()> {
    progress.begin("exporting", 0, None);
    let mut lines = Lines { out, queue: queue.clone(), progress };
    link.logged_in(Some(&queue.vhost), "export", queue, progress, &mut || {
        link.export(queue, selection, &mut |part, page| {
            progress.account(|balance| balance.find(part.found.unwrap_or(0)));
            part.notices.into_iter().for_each(|notice| progress.notify(notice));
            lines.write_page(&Page::decode(page).map_err(warren_management::Error::internal)?)?;
            // A search may pass many pages without a line to write, and must still notice a signal.
            progress.step()
        })?;
        let balance = progress.status().balance;
        if balance.left_behind() > 0 {
            return Err(Error::Short { found: balance.found(), copied: balance.arrived() }.of(queue));
        }
        lines.out.flush().map_err(Error::Output)
    })
}
