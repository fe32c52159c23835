//! The scans that are open on this node, between two reads of their tools.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::task::AbortHandle;
use warren_broker::clock;
use warren_broker::meter::Charge;
use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::queue::scan::Scan;
use warren_broker::stream::Reader;
use warren_management::{Error as NodeError, Result};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::NodeId;
use warren_proto::peer::StreamReply;
use warren_proto::stream::OffsetSpec;
use warren_queues::stream::Operation;

use super::search::Search;
use super::take::Taking;
use super::{Node, catalog};
use crate::format::page::{ITEM_BYTES, Item, PAGE_BYTES, Page, State};
use crate::protocol::answers::{CatalogPart, QueuePart};
use crate::protocol::{self, Cursor, Purpose};
use crate::{Error, QueueName, Reply, Request, Selection};

/// An idle scan is closed after this time. Its tool may have been killed, and an open scan keeps consumed messages on
/// disk.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for renewing the scans of one peer, so that a silent peer cannot make those of the others expire.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a scan waits for its queue to store acknowledgements.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Scans {
    /// The idle scans by cursor id, each with the timer that closes it.
    idle: Mutex<HashMap<u64, (Open, AbortHandle)>>,
}

struct Open {
    source: Source,
    charge: Charge,
    /// Set if the pages are to have only some of the source's messages.
    search: Option<Box<Search>>,
}

impl Open {
    fn new(source: Source, charge: Charge) -> Self {
        Open { source, charge, search: None }
    }
}

enum Source {
    Catalog(catalog::Parts),
    Queue(Box<Scan>),
    /// The results of atomic commits that one target lacks.
    Results(Box<Scan>),
    Take(Box<Taking>),
    /// A stream's reader, and the stream's status when the scan was opened.
    Stream(Reader, Box<StreamReply>),
}

impl Scans {
    fn take(&self, id: u64) -> Option<Open> {
        let (open, timer) = self.idle.lock().remove(&id)?;
        timer.abort();
        Some(open)
    }

    fn close_when_idle(self: &Arc<Self>, id: u64) -> AbortHandle {
        let later = Arc::downgrade(self);
        let timer = tokio::spawn(async move {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            later.upgrade().into_iter().for_each(|scans| scans.close(id));
        });
        timer.abort_handle()
    }

    /// Restarts a scan's timer. The scan stays in the map, where a concurrent read must find it.
    fn keep(self: &Arc<Self>, id: u64) {
        if let Some((_, timer)) = self.idle.lock().get_mut(&id) {
            std::mem::replace(timer, self.close_when_idle(id)).abort();
        }
    }

    fn close(&self, id: u64) {
        let open = self.take(id);
        warren_env::blocking::spawn(move || drop(open));
    }
}

impl Node {
    pub(super) async fn open_catalog(&self, scope: catalog::Scope) -> Result<Reply> {
        // Without a majority, read this node's metadata anyway and mark it as stale: nothing better can be saved.
        let is_current = self.broker.metadata().has_majority() && self.fence().await.is_ok();
        let charge = self.admit(Purpose::Backup).await?;
        let parts = catalog::read(Arc::clone(&self.broker), scope)?;
        self.advance_catalog(parts, charge, !is_current).await
    }

    pub(super) async fn open_scan(
        &self,
        queue: &QueueName,
        purpose: Purpose,
        only_open: bool,
        defer_stream: bool,
    ) -> Result<Reply> {
        let Some(open) = self.open_queue(queue, purpose).await? else { return Ok(Reply::new(QueuePart::default())) };
        let inventory = if let Source::Queue(scan) = &open.source { Some(scan.inventory()) } else { None };
        let found = inventory.map(|inventory| inventory.len() as u64);
        let largest = inventory.filter(|_| purpose == Purpose::Backup).map(|inventory| inventory.largest().into());

        // A stream has no `found` count, and gets its first page at once even with `only_open`, because its retention
        // keeps deleting during a scan. A tool defers that page only if it has no room for it.
        if only_open && found.map_or(defer_stream, |count| count > 0) {
            return Ok(Reply::new(QueuePart { found, largest, cursor: Some(self.park(open)), ..QueuePart::default() }));
        }
        self.advance_queue(open, found).await
    }

    /// Opens a search, and reads no page yet.
    pub(super) async fn open_search(&self, queue: &QueueName, selection: Selection) -> Result<Reply> {
        let open = self.open_queue(queue, Purpose::Export).await?;
        let cursor = open.map(|open| self.park(Open { search: Some(Box::new(Search::new(selection))), ..open }));
        Ok(Reply::new(QueuePart { cursor, ..QueuePart::default() }))
    }

    /// `None` for a type of queue that stores no messages.
    async fn open_queue(&self, queue: &QueueName, purpose: Purpose) -> Result<Option<Open>> {
        let target = self.target(queue).await?;
        let mut charge = self.admit(purpose).await?;
        let source = match target.kind {
            QueueKind::MqttQos0 => return Ok(None),
            QueueKind::Stream => self.scan_stream(&target).await?,
            QueueKind::Classic | QueueKind::Quorum => {
                self.await_settlements(&target).await;
                let scan = self.scan_queue(&target).await?;
                charge.set(charge.bytes() + scan.inventory().memory());
                Source::Queue(Box::new(scan))
            }
        };
        Ok(Some(Open::new(source, charge)))
    }

    pub(super) fn park_take(&self, taking: Box<Taking>) -> Cursor {
        let charge = self.broker.sessions().budget().scans.charge(taking.memory());
        self.park(Open::new(Source::Take(taking), charge))
    }

    pub(super) fn park_results(&self, scan: Scan) -> Cursor {
        let charge = self.broker.sessions().budget().scans.charge(scan.inventory().memory());
        self.park(Open::new(Source::Results(Box::new(scan)), charge))
    }

    pub(super) fn resume_take(&self, id: u64) -> Result<Box<Taking>, Error> {
        match self.broker.service::<Scans>().take(id).map(|open| open.source) {
            Some(Source::Take(taking)) => Ok(taking),
            _ => Err(Error::ScanLost),
        }
    }

    pub(super) async fn read_scan(&self, id: u64) -> Result<Reply> {
        let open = self.broker.service::<Scans>().take(id).ok_or(Error::ScanLost)?;
        match open.source {
            Source::Catalog(parts) => self.advance_catalog(parts, open.charge, false).await,
            _ => self.advance_queue(open, None).await,
        }
    }

    pub(super) fn close_scan(&self, id: u64) {
        self.broker.service::<Scans>().close(id);
    }

    pub(super) async fn keep_scans(&self, cursors: &[Cursor]) {
        let scans = self.broker.service::<Scans>();
        for of_node in cursors.chunk_by(|a, b| a.node == b.node) {
            let node = NodeId(of_node[0].node);
            if node == self.broker.me() {
                of_node.iter().for_each(|cursor| scans.keep(cursor.id));
            } else if self.is_up(node) {
                let request = Request::new(protocol::Operation::KeepScans(of_node.to_vec()), Bytes::new());
                let _ = tokio::time::timeout(RENEWAL_TIMEOUT, self.forward(node, request)).await;
            }
        }
    }

    /// Keeps the messages whose acknowledgements have reached the leader out of the scan that follows. A queue that
    /// cannot write, as on a full disk, is scanned all the same.
    async fn await_settlements(&self, target: &QueueTarget) {
        if target.location().is_group() && !self.broker.metadata().is_standby_vhost(&target.vhost) {
            let _ = self.broker.router().settled_stats(target, SETTLE_TIMEOUT).await;
        }
    }

    pub(super) async fn scan_queue(&self, target: &QueueTarget) -> Result<Scan> {
        let scan = tokio::time::timeout(QUEUE_TIMEOUT, self.broker.scan_local(target)).await;
        Ok(scan.ok().flatten().ok_or(Error::NoLeader)?)
    }

    async fn scan_stream(&self, target: &QueueTarget) -> Result<Source> {
        let router = self.broker.router();
        // This query goes through the log, so the status that follows is not that of a former leader.
        router.call_stream(router.nobody(), target, Operation::QueryOffset(String::new())).await?;
        let status = router.call_stream(router.nobody(), target, Operation::QueryStatus(true)).await?;
        let first = OffsetSpec::First.resolve(&status.extent.unwrap_or_default());
        Ok(Source::Stream(Reader::new(router.streams(), target.group, first), Box::new(status)))
    }

    /// Charges a new scan to the memory budget.
    async fn admit(&self, purpose: Purpose) -> Result<Charge> {
        let budget = self.broker.sessions().budget();
        budget.check_room("a copy of a queue")?;
        match purpose {
            // Charge nothing: a backup keeps all queues open, but reads only a few pages at a time.
            Purpose::Backup => Ok(budget.scans.charge(0)),
            Purpose::Export => self.admit_export().await,
        }
    }

    /// Reads a page, and keeps the scan if it has more. Each page has a new cursor, so a lost reply leaves no silent
    /// gap.
    async fn advance_queue(&self, Open { source, charge, mut search }: Open, found: Option<u64>) -> Result<Reply> {
        let _page = self.broker.sessions().budget().forwarding.charge(PAGE_BYTES);
        let (mut part, mut page, mut rest) = match source {
            Source::Queue(scan) => {
                warren_env::blocking::spawn(|| read_queue(scan)).await.map_err(NodeError::internal)??
            }
            Source::Results(scan) => {
                warren_env::blocking::spawn(|| read_results(scan)).await.map_err(NodeError::internal)??
            }
            Source::Stream(reader, status) => read_stream(reader, status).await?,
            Source::Catalog(_) | Source::Take(_) => return Err(Error::ScanLost.into()),
        };
        part.found = found;

        // Leave the runtime's threads: a search parses every message, and dropping its scan may block.
        let finish = move || {
            if let Some(search) = &mut search {
                page = search.reduce(page, &mut part, rest.is_none());
                rest = rest.filter(|_| !search.is_complete());
            }
            (part, page.encode_to_vec(), rest.map(|source| Open { source, charge, search }))
        };
        let (part, page, rest) = warren_env::blocking::spawn(finish).await.map_err(NodeError::internal)?;
        let cursor = rest.map(|open| self.park(open));
        Ok(Reply::with_page(QueuePart { cursor, ..part }, page.into()))
    }

    /// Reads the next part of the catalog, and keeps the scan if it has more. The last part is empty.
    async fn advance_catalog(&self, mut parts: catalog::Parts, charge: Charge, stale: bool) -> Result<Reply> {
        let _page = self.broker.sessions().budget().forwarding.charge(PAGE_BYTES);
        let next = parts.recv().await.ok_or(Error::ScanLost)??;
        let cursor = next.is_some().then(|| self.park(Open::new(Source::Catalog(parts), charge)));
        let (part, page) = next.unwrap_or_default();
        Ok(Reply::with_page(CatalogPart { cursor, stale, ..part }, page))
    }

    /// Keeps a scan until its next read.
    fn park(&self, open: Open) -> Cursor {
        let scans = self.broker.service::<Scans>();
        let id = warren_env::random::id() & Cursor::EXACT_BITS;
        scans.idle.lock().insert(id, (open, scans.close_when_idle(id)));
        Cursor { node: self.broker.me().0, id, is_export: false }
    }
}

fn read_queue(mut scan: Box<Scan>) -> Result<(QueuePart, Page, Option<Source>), Error> {
    let read = scan.read(PAGE_BYTES)?.into_iter();
    let page = Page {
        messages: read.map(|(listed, content)| Item::new(&listed, content, clock::to_wall)).collect(),
        ..Page::default()
    };
    let part = QueuePart { messages: page.messages.len() as u64, ..QueuePart::default() };
    Ok((part, page, (scan.inventory().len() > 0).then_some(Source::Queue(scan))))
}

/// A result has no state yet. Its delay and its time to live begin when its target takes it.
fn read_results(mut scan: Box<Scan>) -> Result<(QueuePart, Page, Option<Source>), Error> {
    let item = |(_, content)| Item { content, state: State::Unknown.into(), ..Item::default() };
    let page = Page { messages: scan.read(PAGE_BYTES)?.into_iter().map(item).collect(), ..Page::default() };
    let part = QueuePart { messages: page.messages.len() as u64, ..QueuePart::default() };
    Ok((part, page, (scan.inventory().len() > 0).then_some(Source::Results(scan))))
}

async fn read_stream(
    mut reader: Reader,
    mut status: Box<StreamReply>,
) -> Result<(QueuePart, Page, Option<Source>), Error> {
    let end = status.extent.unwrap_or_default().next_offset;
    let mut page = Page::default();
    let mut bytes = 0;
    let mut messages = 0;
    let mut notices = Vec::new();
    while reader.offset() < end && bytes < PAGE_BYTES {
        let from = reader.offset();
        tokio::time::timeout(QUEUE_TIMEOUT, reader.fill()).await.map_err(|_| Error::NoLeader)??;
        if reader.offset() > from {
            notices.push(format!(
                "offsets {from} to {} were deleted before they could be copied",
                reader.offset().min(end) - 1
            ));
        }
        // The whole buffer is taken, so that an idle scan holds none of the consumers' budget.
        for chunk in std::iter::from_fn(|| reader.pop()).filter(|chunk| chunk.first_offset() < end) {
            bytes += chunk.stored().len() + ITEM_BYTES;
            messages += chunk.next_offset() - chunk.first_offset();
            page.chunks.push(chunk.stored().clone());
        }
    }
    let has_more = reader.offset() < end;
    if !has_more {
        // Stored offsets and sequences go into the last page, so that a restored stream never has an offset beyond its
        // end.
        (page.offsets, page.sequences) = (std::mem::take(&mut status.offsets), std::mem::take(&mut status.sequences));
    }
    let part = QueuePart { messages, notices, ..QueuePart::default() };
    Ok((part, page, has_more.then_some(Source::Stream(reader, status))))
}
