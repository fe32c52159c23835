//! Links with the distribution mode `copy` (section 3.5.2). Such a link does not consume, but reads copies of its
//! queue's messages a page at a time.

use std::sync::Arc;
use std::time::Duration;

use warren_broker::browse::{Bookmark, Page};
use warren_broker::queue::cursor::CursorError;
use warren_env::time::Instant;
use warren_metastore::projections::QueueTarget;
use warren_proto::amqp10::condition;
use warren_proto::message::DeliveryCounts;

use super::detach::deleted;
use super::{Completion, Io, Link, LinkId, Session};
use crate::context::Context;
use crate::fault::Fault;

/// How often a link at the end of its queue looks for new messages.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes of unsent output at which browsing pauses.
const HIGH_WATER: usize = 1 << 20;

pub struct Browser {
    id: LinkId,
    queue: Arc<QueueTarget>,
    bookmark: Option<Bookmark>,
    state: State,
    /// The client waits for its credit to be used up.
    drain: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It reads a page at this time, or as soon after as it has credit and room.
    Due(Instant),
    Reading,
    /// A `flow` came during the read, which may therefore lack messages that the client knows of.
    Overtaken,
}

impl Browser {
    pub fn new(id: LinkId, queue: Arc<QueueTarget>) -> Self {
        Browser { id, queue, bookmark: None, state: State::Due(Instant::now()), drain: false }
    }

    pub fn granted(&mut self, drain: bool) {
        self.drain = drain;
        self.state = match self.state {
            State::Due(_) => State::Due(Instant::now()),
            State::Reading | State::Overtaken => State::Overtaken,
        };
    }
}

impl Session {
    fn has_room_for_page(&self, io: &Io) -> bool {
        self.windows.is_open() && io.transport.output.len() < HIGH_WATER
    }

    /// Starts the reads that are due, and ends the drains that have no credit left.
    pub(super) fn browse(&mut self, io: &mut Io) {
        if self.browsers.is_empty() {
            return;
        }
        let session = self.id();
        let has_room = self.has_room_for_page(io);
        for (handle, browser) in &mut self.browsers {
            let Some(Link::Outgoing(link)) = self.links.get_mut(handle) else { continue };
            if link.credit == 0 {
                if std::mem::take(&mut browser.drain) {
                    self.windows.send_flow(link.report(0, true, None), io);
                }
            } else if has_room && matches!(browser.state, State::Due(at) if at <= Instant::now()) {
                browser.state = State::Reading;
                self.operations += 1;
                let id = browser.id;
                let page = read(Arc::clone(&self.cx), Arc::clone(&browser.queue), browser.bookmark, link.credit);
                io.operations.push(Box::pin(async move { (session, Completion::Browsed(id, page.await)) }));
            }
        }
    }

    pub(super) fn browsed(&mut self, id: LinkId, page: Result<Page, Fault>, io: &mut Io) -> Result<(), Fault> {
        if self.browsers.get(&id.handle).is_none_or(|browser| browser.id != id) {
            return Ok(());
        }
        page.and_then(|page| self.send_page(id.handle, page, io)).or_else(|fault| self.fail(id.handle, fault, io))
    }

    fn send_page(&mut self, handle: u32, mut page: Page, io: &mut Io) -> Result<(), Fault> {
        let has_room = self.has_room_for_page(io);
        let (Some(browser), Some(Link::Outgoing(link))) = (self.browsers.get_mut(&handle), self.links.get_mut(&handle))
        else {
            return Ok(());
        };

        if page.is_empty() && browser.state == State::Reading {
            browser.state = State::Due(Instant::now() + POLL_INTERVAL);
            if std::mem::take(&mut browser.drain) {
                self.windows.send_flow(link.report(0, true, None), io);
            }
            return Ok(());
        }

        // The link's credit or the room for output may have shrunk during the read. Send only what fits; the next read
        // fetches the rest again.
        page.truncate(if has_room { link.credit as usize } else { 0 });
        browser.bookmark = page.last().map(|(_, bookmark)| *bookmark).or(browser.bookmark);
        browser.state = State::Due(Instant::now());
        // Send without a delivery tag, so that the client's outcome settles nothing in the queue.
        page.into_iter()
            .try_for_each(|(message, _)| self.send_stored(handle, None, message, false, DeliveryCounts::default(), io))
    }
}

async fn read(cx: Arc<Context>, queue: Arc<QueueTarget>, from: Option<Bookmark>, credit: u32) -> Result<Page, Fault> {
    let _turn = cx.browsing.lock().await;
    let page = cx.broker.browse(&queue, from, credit as usize).await.map_err(|error| match error {
        _ if !cx.broker.metadata().has_queue(queue.group) => deleted(&queue),
        CursorError::Queue(error) => cx.fault(error),
        CursorError::Stopped => {
            Fault::new(condition::ILLEGAL_STATE, "the queue was converted, or its node is unavailable")
        }
        CursorError::Unreadable => Fault::new(condition::INTERNAL_ERROR, error),
    })?;
    if !page.is_empty() {
        cx.broker.topology().check_read(&cx.caller.user, &queue.record()).await.map_err(|error| cx.fault(error))?;
    }
    Ok(page)
}
