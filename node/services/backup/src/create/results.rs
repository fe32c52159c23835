//! Saves the results of atomic commits that wait for their targets.
//!
//! A result is saved behind the messages of each target that lacks it. A restore thus treats it as that queue's
//! message, and never puts it into its source.

use std::collections::BTreeMap;

use warren_management::Code;

use super::writer::Upload;
use super::{Backup, QueueCopy};
use crate::leases::Gap;
use crate::protocol::Operation;
use crate::protocol::answers::LateResults;
use crate::{QueueName, Result};

/// What remains after the wait for the results of earlier commits.
#[derive(Default)]
pub struct Late {
    /// The queues whose results are to be saved.
    pub sources: Vec<QueueName>,
    /// One for each queue whose results cannot be saved.
    pub warnings: Vec<String>,
}

impl Backup<'_> {
    pub(super) fn await_results(&self) -> Result<Late> {
        let LateResults { sources, undecided } = self.link.late_results()?;
        let warn = |source: &QueueName| {
            format!(
                "{source} may not have applied an earlier atomic commit, whose message and results may be missing: \
                 repeat the backup once that queue has a leader"
            )
        };
        Ok(Late { sources, warnings: undecided.iter().map(warn).collect() })
    }

    /// Must come before any queue is opened. A result that has left its source by now is then found in its target.
    pub(super) fn open_results(&self, late: &mut Late, copies: &mut [QueueCopy]) -> Result<()> {
        let mut by_target: BTreeMap<QueueName, Vec<_>> = BTreeMap::new();
        for source in &late.sources {
            let scans = match self.link.scan_results(source) {
                Err(error) if error.is_transient() || error.code() == Code::NotFound => {
                    late.warnings.push(warning(source));
                    continue;
                }
                scans => scans.map_err(|error| error.of(source))?,
            };
            late.warnings.extend(scans.has_unrouted.then(|| warning(source)));
            for (target, cursor) in scans.targets {
                self.scans.add([cursor]);
                by_target.entry(target).or_default().push((source.clone(), cursor));
            }
        }

        // The targets that remain are not backed up: they are exclusive, or newer than the catalog.
        for copy in copies {
            copy.results = by_target.remove(&copy.queue).unwrap_or_default();
        }
        Ok(())
    }

    /// Appends the results that wait for a queue to its finished copy, and returns their number.
    pub(super) fn copy_results(&self, copy: &QueueCopy, warnings: &mut Vec<String>) -> Result<u64> {
        let mut count = 0;
        for (source, first) in &copy.results {
            let mut next = Some(*first);
            while let Some(cursor) = next {
                let (part, page) = match self.scans.read(Operation::Read(cursor)) {
                    // A new scan would lack the results that have reached the target since that was opened.
                    Err(error) if error.is_transient() => {
                        warnings.push(warning(source));
                        break;
                    }
                    read => read.map_err(|error| error.of(source))?,
                };

                let bytes = page.len();
                let upload = Upload::append(&mut copy.file.lock(), &page);
                self.writer.upload(upload)?;
                self.progress.add(part.messages, bytes)?;
                count += part.messages;
                next = part.cursor;
            }
        }
        Ok(count)
    }
}

fn warning(source: &QueueName) -> String {
    format!("{source} {}", Gap::Results)
}
