//! How a session appears in statistics, events and traces.

use std::sync::Arc;

use warren_metastore::projections::QueueTarget;

use crate::session::Session;
use crate::session::report::events::{Owner, is_traced};
use crate::stats::Protocol;

impl Session {
    /// Counts the session's traffic from now on. The broker's own sessions are not counted.
    pub fn count_as(&mut self, protocol: Protocol, vhost: &Arc<str>) {
        self.reporting.count_as(&self.driver.router.stats, self.driver.id(), protocol, vhost);
    }

    /// Counts the client as one consumer or as none from the next flush on, however many queues it consumes.
    pub fn count_as_consumer(&mut self, consumes: bool) {
        self.reporting.count_as_consumer(consumes);
    }

    /// Reports how many publishers share the session.
    pub fn count_publishers(&mut self, publishers: usize) {
        self.reporting.count_publishers(publishers);
    }

    /// Names the session's connection and channel in events and traces.
    pub fn report_as(&mut self, connection: &Arc<impl Owner + 'static>, channel: u16) {
        self.reporting.report_as(connection, channel);
    }

    /// Traces deliveries that bypass the session, if the queue's virtual host is traced.
    pub fn trace_deliveries<'a>(&self, queue: &QueueTarget, containers: impl Iterator<Item = &'a [u8]>) {
        let metadata = self.driver.router.metadata();
        if is_traced(metadata, queue) {
            containers.for_each(|container| self.reporting.trace_delivery(metadata, queue, container, false));
        }
    }
}
