//! The tool's side of the protocol, which pairs each operation with the type of its answer.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use warren_management::{Code, Error as NodeError};
use warren_metastore::records::QueueMark;

use super::answers::{
    Alarm, Answer, Begun, CatalogPart, CheckedRoutes, Done, Drains, LastImport, LateResults, Leased, Marked, Moves,
    Notices, Published, QueuePart, ResultScans, Survey,
};
use super::{Admission, Cursor, Marking, Operation, Purpose, QueueName, Reply, Request};
use crate::format::manifest::QueueEntry;
use crate::{Error, Progress, Result, S3Settings, Selection};

/// Attempts at a step that a change of leader may have interrupted.
const ATTEMPTS: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// A tool's connection to a node.
pub trait Link: Sync {
    /// Blocks until the node has replied.
    fn call(&self, request: Request) -> Result<Reply, NodeError>;

    /// The keys `backup.s3.*` of the configuration on the tool's machine.
    fn s3_settings(&self) -> Result<S3Settings, NodeError> {
        Ok(S3Settings::default())
    }

    /// Where the tool may keep a temporary file.
    fn spool_directory(&self) -> PathBuf {
        std::env::temp_dir()
    }

    /// Whether the operator has asked the tool's process to end.
    fn is_interrupted(&self) -> bool {
        false
    }

    /// Whether the tool's process was started without a standard output.
    fn is_stdout_closed(&self) -> bool {
        false
    }
}

impl dyn Link + '_ {
    fn ask<A: Answer>(&self, operation: Operation) -> Result<A> {
        Ok(self.call(Request::new(operation, Bytes::new()))?.answer()?)
    }

    /// Has the node carry out an operation that only succeeds or fails.
    pub(crate) fn run(&self, operation: Operation) -> Result<()> {
        self.ask(operation).map(|Done {}| ())
    }

    pub(crate) fn survey(&self) -> Result<Survey> {
        self.ask(Operation::Survey)
    }

    /// Refuses a cluster that would silently miss messages in a backup, or skip some in a restore.
    pub(crate) fn require_supported_cluster(&self) -> Result<()> {
        if self.survey()?.has_warren_0_8 { Ok(()) } else { Err(Error::ClusterTooOld) }
    }

    pub(crate) fn moves(&self) -> Result<Moves> {
        self.ask(Operation::Moves)
    }

    pub(crate) fn late_results(&self) -> Result<LateResults> {
        self.ask(Operation::LateResults)
    }

    pub(crate) fn scan_results(&self, source: &QueueName) -> Result<ResultScans> {
        self.ask(Operation::ScanResults(source.clone()))
    }

    pub(crate) fn drains(&self) -> Result<Drains> {
        self.ask(Operation::Drains)
    }

    pub(crate) fn lease(&self, queue: &QueueName, backup: u64, ttl_ms: u32) -> Result<Leased> {
        self.ask(Operation::Lease { queue: queue.clone(), backup, ttl_ms })
    }

    pub(crate) fn begin(&self, backup: u64, queues: &[QueueEntry], again: bool) -> Result<Begun> {
        self.ask(Operation::Begin { backup, again, queues: queues.to_vec() })
    }

    pub(crate) fn compare_retention(&self, queues: &[QueueEntry]) -> Result<Notices> {
        self.ask(Operation::CompareRetention(queues.to_vec()))
    }

    pub(crate) fn check_routes(&self, queues: Vec<QueueName>, needs_exchange: bool) -> Result<CheckedRoutes> {
        self.ask(Operation::CheckRoutes { queues, needs_exchange })
    }

    pub(crate) fn last_import(&self, queue: &QueueName) -> Result<LastImport> {
        self.ask(Operation::LastImport(queue.clone()))
    }

    /// Asks for a queue's mark. Returns `None` if the requested mark is not stored, or the node's release has no marks.
    pub(crate) fn mark(&self, queue: &QueueName, which: Marking) -> Result<Option<QueueMark>> {
        let admission = Admission::default();
        let Marked { mark } =
            retry(|| self.ask(Operation::Import { queue: queue.clone(), admission, record: None, mark: Some(which) }))?;
        Ok(mark)
    }

    pub(crate) fn define(&self, definitions: &Bytes, is_forced: bool, progress: &Progress) -> Result<Notices> {
        let operation = if is_forced { Operation::DefineForced } else { Operation::Define };
        let notices = self.send(&operation, definitions, progress)?;
        progress.add(0, definitions.len()).map(|()| notices)
    }

    pub(crate) fn store_records(&self, vhost: Option<String>, page: &Bytes, progress: &Progress) -> Result<()> {
        let Done {} = self.send(&Operation::Records { vhost }, page, progress)?;
        progress.add(0, page.len())
    }

    /// Sends the page of a `Put` or an `Import`, and counts its messages.
    pub(crate) fn publish(&self, operation: &Operation, page: &Bytes, progress: &Progress) -> Result<Published> {
        let published: Published = self.send(operation, page, progress)?;
        progress.update(|status| {
            status.expired += published.expired;
            status.revived += published.revived;
            status.balance.arrive(published.messages);
        });
        progress.add(published.messages, page.len()).map(|()| published)
    }

    /// Sends a page, and waits out resource alarms as a publisher does.
    fn send<A: Answer>(&self, operation: &Operation, page: &Bytes, progress: &Progress) -> Result<A> {
        loop {
            let reply = self.call(Request::new(operation.clone(), page.clone()))?;
            let Alarm { blocked } = reply.answer()?;
            progress.update(|status| status.blocked = blocked);
            if !blocked {
                return Ok(reply.answer()?);
            }
            progress.step()?;
            std::thread::sleep(PAUSE);
        }
    }

    /// One step of a queue's scan: its `Scan` or a `Read`.
    pub(crate) fn read_queue(&self, operation: Operation) -> Result<(QueuePart, Bytes)> {
        let reply = self.call(Request::new(operation, Bytes::new()))?;
        Ok((reply.answer()?, reply.page))
    }

    /// Reads all parts of a `Catalog` or of `Queues`.
    pub(crate) fn scan_catalog(
        &self,
        operation: Operation,
        each: &mut dyn FnMut(CatalogPart, Bytes) -> Result<()>,
    ) -> Result<()> {
        self.scan(operation, |part: &CatalogPart| part.cursor, each)
    }

    pub(crate) fn export(
        &self,
        queue: &QueueName,
        selection: &Selection,
        each: &mut dyn FnMut(QueuePart, Bytes) -> Result<()>,
    ) -> Result<()> {
        let queue = queue.clone();
        let cursor_of = |part: &QueuePart| part.cursor;
        if selection.is_all() {
            let operation = Operation::Scan { queue, purpose: Purpose::Export, only_open: false, defer_stream: false };
            return self.scan(operation, cursor_of, each);
        }

        // A node that cannot decode an operation reports an internal error, which would not name the remedy.
        let is_too_old = || self.survey().is_ok_and(|survey| !survey.can_search);
        let outcome = self.scan(Operation::Search(queue, Box::new(selection.clone())), cursor_of, each);
        outcome
            .map_err(|error| if error.code() == Code::Internal && is_too_old() { Error::CannotSearch } else { error })
    }

    /// Opens a scan and reads it to its end.
    fn scan<A: Answer>(
        &self,
        mut operation: Operation,
        cursor_of: fn(&A) -> Option<Cursor>,
        each: &mut dyn FnMut(A, Bytes) -> Result<()>,
    ) -> Result<()> {
        loop {
            // The reply outlives `each`, so an export's page is charged until it is written.
            let reply = self.call(Request::new(operation, Bytes::new()))?;
            let part = reply.answer()?;
            let Some(cursor) = cursor_of(&part) else { return each(part, reply.page) };
            each(part, reply.page).inspect_err(|_| drop(self.run(Operation::Close(cursor))))?;
            operation = Operation::Read(cursor);
        }
    }

    /// Runs `work`, and has the node log its start and its outcome.
    pub(crate) fn logged(
        &self,
        action: &str,
        subject: &dyn fmt::Display,
        progress: &Progress,
        work: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        self.logged_in(None, action, subject, progress, work)
    }

    /// Like `logged`, but the node's history lists the entries under `vhost`, if one is given.
    pub(crate) fn logged_in(
        &self,
        vhost: Option<&str>,
        action: &str,
        subject: &dyn fmt::Display,
        progress: &Progress,
        work: &mut dyn FnMut() -> Result<()>,
    ) -> Result<()> {
        let log = |outcome, messages| {
            let vhost = vhost.map(str::to_owned);
            self.run(Operation::Log {
                action: action.to_owned(),
                subject: subject.to_string(),
                outcome,
                messages,
                vhost,
            })
        };
        log("started".to_owned(), 0)?;
        let result = work();
        let outcome = result.as_ref().map_or_else(|error| format!("failed: {error}"), |()| "finished".to_owned());
        // Ignore a failure to log: the work's result stands even if the node has stopped since.
        let _ = log(outcome, progress.status().messages);
        result
    }
}

/// Runs an idempotent step, and retries it after transient errors.
pub fn retry<T>(mut step: impl FnMut() -> Result<T>) -> Result<T> {
    for _ in 1..ATTEMPTS {
        match step() {
            Err(error) if error.is_transient() => std::thread::sleep(PAUSE),
            outcome => return outcome,
        }
    }
    step()
}
