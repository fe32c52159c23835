//! Imports JSON Lines into a queue.
//!
//! Each page carries an [`ImportProgress`], which the node records once the queue has confirmed the page. Messages that
//! a run skips count as verified only if such a record shows that an earlier run imported them from the same input.

use std::io::BufRead;

use prost::Message as _;
use warren_client::Receipt;
use warren_metastore::records::ImportProgress;

use crate::format::line;
use crate::format::page::{ITEM_BYTES, PAGE_BYTES, Page};
use crate::protocol::{Admission, Marking, Operation, retry};
use crate::receipts::{Filled, LENGTH_LIMIT, TIME_TO_LIVE};
use crate::{Error, Link, Progress, QueueName, Result};

/// How to import.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ImportOptions {
    /// Leaves out so many messages at the start, to go on with an import that failed
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    pub skip: u64,
    /// Goes on where the queue's latest import stopped, even if that was killed
    #[arg(long, conflicts_with = "skip")]
    pub resume: bool,
    /// Gives each message its whole time to live again
    #[arg(long)]
    pub restart_ttl: bool,
    /// Lets a queue drop or reject what exceeds its length limit
    #[arg(long)]
    pub allow_overflow: bool,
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
    let last_import = || retry(|| link.last_import(queue)).map(|reply| reply.imported);
    let mut import = Import { link, queue, options, progress, skip: options.skip, earlier: None };
    if options.resume {
        let earlier = last_import()?.ok_or(Error::NothingToResume)?;
        import.skip = earlier.messages;
        import.earlier = Some(earlier);
        progress.notify(format!("the first {} messages are left out, since an earlier run imported them", import.skip));
    } else if options.skip > 0 {
        // Ignore an error. Without a record, the skipped messages are reported as unverified.
        let earlier = last_import().ok().flatten();
        import.earlier = earlier.filter(|earlier| earlier.messages >= options.skip);
    }

    // Take the total from the count that `check_lines` made. It is 0 for a pipe, whose length is unknown.
    let checked = progress.status().messages;
    progress.account(|balance| balance.find(checked.saturating_sub(import.skip)));
    progress.begin("importing", 0, None);

    let imported = link.logged_in(Some(&queue.vhost), "import", queue, progress, &mut || import.run(input));
    imported.map_err(|cause| match progress.status().messages {
        0 => cause,
        confirmed => Error::PartlyImported { imported: import.skip + confirmed, cause: cause.into() },
    })
}

struct Import<'a> {
    link: &'a dyn Link,
    queue: &'a QueueName,
    options: &'a ImportOptions,
    progress: &'a Progress,
    /// The number of messages to skip, from `--skip` or `--resume`.
    skip: u64,
    /// The record of the queue's latest import, if it covers at least `skip` messages. That import may have had another
    /// input.
    earlier: Option<ImportProgress>,
}

impl Import<'_> {
    fn run(&self, input: &mut dyn BufRead) -> Result<()> {
        let Import { link, queue, options, progress, skip, .. } = *self;
        let mark = link.mark(queue, Marking::Current)?;
        self.announce_missing_route();
        let mut record = ImportProgress { mark, unverified: skip, ..ImportProgress::default() };
        if skip == 0 {
            // Replace the previous import's record now, so that `--resume` cannot continue from it if this run is
            // killed before its first page.
            self.send(&Page::default(), &record)?;
        }

        let mut page = Page::default();
        let mut bytes = 0;
        let mut number = 0;
        while let Some(item) =
            line::read(input, &mut number, &queue.name).map_err(|cause| Error::Line { number, cause })?
        {
            record.messages += 1;
            record.crc32c = crc32c::crc32c_append(record.crc32c, &item.content);
            self.match_earlier(&mut record)?;

            if record.messages > skip {
                bytes += item.content.len() + ITEM_BYTES;
                page.messages.push(item);
            }
            if bytes >= PAGE_BYTES {
                bytes = 0;
                self.send(&std::mem::take(&mut page), &record)?;
            }
        }

        if options.resume && record.messages < skip {
            return Err(Error::OtherInput { messages: skip });
        }
        if record.messages < skip {
            return Err(Error::SkipBeyondInput { messages: record.messages });
        }
        if record.messages == 0 {
            // Warn, because an empty input is often the output of a failed export.
            progress.warn("the input has no messages".to_owned());
        }
        self.send(&page, &record)?;
        self.check(&record);
        Ok(())
    }

    /// Gives a notice if the queue's dead letters have no route. It is not an error, because the input does not say
    /// whether the exported queue had one.
    fn announce_missing_route(&self) {
        // Ignore an error, because the import does not depend on this notice.
        for (queue, reason) in
            self.link.check_routes(vec![self.queue.clone()], false).unwrap_or_default().missing_routes
        {
            self.progress.notify(format!("{queue} has no dead-letter route: {reason}"));
        }
    }

    /// Takes over the earlier run's mark, if the input is the same up to where that run stopped.
    fn match_earlier(&self, record: &mut ImportProgress) -> Result<()> {
        let Some(earlier) = self.earlier.as_ref().filter(|earlier| earlier.messages == record.messages) else {
            return Ok(());
        };
        if earlier.crc32c != record.crc32c {
            return if self.options.resume { Err(Error::OtherInput { messages: self.skip }) } else { Ok(()) };
        }

        if earlier.mark.is_some() {
            record.mark = earlier.mark;
            record.unverified = earlier.unverified.min(self.skip);
        }
        Ok(())
    }

    fn send(&self, page: &Page, record: &ImportProgress) -> Result<()> {
        debug_assert!(record.unverified <= self.skip && self.skip <= record.messages);
        let Import { link, queue, progress, .. } = *self;
        let ImportOptions { restart_ttl, allow_overflow, .. } = *self.options;
        let admission = Admission { restart_ttl, allow_overflow, ..Admission::default() };
        let operation =
            Operation::Import { queue: queue.clone(), admission, record: Some(Box::new(*record)), mark: None };

        progress.account(|balance| balance.find((page.messages.len() as u64).saturating_sub(balance.left_behind())));
        let reply = link.publish(&operation, &page.encode_to_vec().into(), progress)?;
        progress.account(|balance| {
            balance.remove(reply.expired, Some(TIME_TO_LIVE));
            balance.remove(reply.overflowed, Some(LENGTH_LIMIT));
        });
        Ok(())
    }

    /// Accounts for the skipped messages and for those of this run.
    fn check(&self, record: &ImportProgress) {
        let Import { link, queue, progress, skip, .. } = *self;
        let ImportProgress { mark, unverified, .. } = *record;
        let Some(before) = mark else {
            // The node reports no mark (the queue's identity and counters) to check against. Give only a notice, so
            // that a correct `--skip` still succeeds.
            if skip > 0 {
                progress.notify(format!("{queue} cannot tell whether it has the {skip} messages that are left out"));
            }
            return;
        };

        if unverified > 0 {
            progress.account(|balance| balance.unverify_earlier(unverified));
            progress.warn(format!(
                "{queue} knows of no earlier import of the first {unverified} messages, so it may lack them: if it does, import the file without --skip"
            ));
        }

        let arrived = progress.status().balance.arrived();
        let receipt = Receipt { before, confirmed: skip - unverified + arrived, ..Receipt::default() };
        Filled { queue: queue.clone(), receipt, arrived }.check(link, progress);
    }
}
