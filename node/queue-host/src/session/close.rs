//! Ends a session without losing what it has published.

use std::time::Duration;

use warren_env::time::Instant;

use super::Session;
use super::registry::{SessionEvent, Sessions};
use crate::queue_rpc::protocol::{QueueEvent, QueueRequest, ToSession};

/// How long an ended session goes on resending what its queues have not applied.
const LINGER: Duration = Duration::from_secs(60);

/// How often an ended session looks at what is pending.
const LINGER_TICK: Duration = Duration::from_millis(100);

impl Session {
    /// Ends the session: what it published is still brought to its queues. Each of them ends its consumers and takes
    /// back what was not settled as soon as it has everything, whatever the others do. The receiver hears when all of
    /// that is applied; whoever waits should do so for a bounded time.
    pub fn close(mut self) -> tokio::sync::oneshot::Receiver<()> {
        self.tick(&mut Vec::new());
        self.credit_due.clear();
        self.flush();
        self.transaction = None;
        self.by_tag.clear();
        self.report_consumers();
        self.consumers = Default::default();
        self.unacked = Default::default();
        let (done, closed) = tokio::sync::oneshot::channel();
        if self.stranded.is_none() && self.backlog.is_none() && self.clients.values().all(|c| c.gone) {
            self.broker.sessions().unregister(self.me);
            let _ = done.send(());
            return closed;
        }
        let (events, mut receiver) = Sessions::channel(self.broker.entry_reader());
        for session in self.identities() {
            self.broker.sessions().reroute(session, events.clone());
        }
        self.events = events;
        // Replies that were on their way to the connection are lost to the session: ask again soon.
        let now = Instant::now();
        for (_, client) in self.clients.iter_mut() {
            client.hurry(now, &mut self.outbox);
        }
        tokio::spawn(async move {
            let mut deadline = Instant::now() + LINGER;
            let mut tick = tokio::time::interval(LINGER_TICK);
            let mut done = Some(done);
            loop {
                self.leave_idle_queues();
                if !self.is_waiting() {
                    break;
                }
                if let Some(backlog) = &self.backlog {
                    deadline = deadline.max(backlog.served_at() + LINGER);
                }
                // Nobody is kept waiting for a node that is down.
                if self.stranded.is_none()
                    && self.backlog.is_none()
                    && self.clients.values().all(|c| c.gone || c.is_idle() || c.is_away())
                    && let Some(done) = done.take()
                {
                    let _ = done.send(());
                }
                tokio::select! {
                    event = receiver.recv() => match event {
                        Some(event) => self.handle_while_closing(event),
                        None => break,
                    },
                    _ = tick.tick() => self.tick(&mut Vec::new()),
                    () = tokio::time::sleep_until(deadline) => break,
                }
                // Each round looks at all queues, so it takes all the replies that have come.
                while let Some(event) = receiver.try_recv() {
                    self.handle_while_closing(event);
                }
                self.flush();
            }
            for session in self.identities() {
                self.broker.sessions().unregister(session);
            }
            if let Some(done) = done {
                let _ = done.send(());
            }
        });
        closed
    }

    fn handle_while_closing(&mut self, event: SessionEvent) {
        match event {
            // A delivery goes back with all the rest.
            SessionEvent::Queue(ToSession { event: QueueEvent::Deliver { .. }, .. }) | SessionEvent::Close(_) => {}
            SessionEvent::Queue(to) => self.handle(to, &mut Vec::new()),
            SessionEvent::NodeUp(node) => self.node_up(node),
            SessionEvent::Missed { group, .. } => self.missed(group),
        }
    }

    /// Tells queues that have everything that the session ends.
    fn leave_idle_queues(&mut self) {
        // Any of them may yet get a message that is routed again.
        if self.stranded.is_some() {
            return self.flush();
        }
        for (group, client) in self.clients.iter_mut().filter(|(_, c)| !c.gone && !c.leaving && c.is_idle()) {
            if self.backlog.as_ref().is_some_and(|backlog| backlog.holds(*group)) {
                continue;
            }
            client.leaving = true;
            for session in [Some(self.me), Some(client.enqueuer).filter(|e| *e != self.me)].into_iter().flatten() {
                self.next_correlation += 1;
                client.command(self.next_correlation, QueueRequest::SessionGone { session });
            }
            client.mark_dirty(&mut self.dirty);
        }
        self.flush();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for session in self.identities() {
            self.broker.sessions().unregister(session);
        }
    }
}
