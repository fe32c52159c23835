//! The events `consumer.created` and `consumer.deleted`.

use std::sync::Arc;

use bytes::Bytes;
use warren_cluster::events::{EventKind, Events};
use warren_proto::table::FieldTable;

/// The consumers of a session whose creation and deletion are reported as events.
///
/// Invariant: consumers whose creation was reported come first, so the last entry shows whether any is unreported.
#[derive(Default)]
pub(super) struct ConsumerEvents {
    consumers: Vec<ReportedConsumer>,
    /// The session's number of consumers when they were last compared.
    compared: usize,
}

/// Reports the consumer's end when it is dropped, if its start was reported.
struct ReportedConsumer {
    tag: Bytes,
    fields: FieldTable,
    reported_to: Option<Arc<Events>>,
}

impl Drop for ReportedConsumer {
    fn drop(&mut self) {
        if let Some(events) = &self.reported_to {
            events.emit(EventKind::ConsumerDeleted, || std::mem::take(&mut self.fields));
        }
    }
}

impl ConsumerEvents {
    pub fn add(&mut self, tag: Bytes, fields: FieldTable) {
        self.consumers.push(ReportedConsumer { tag, fields, reported_to: None });
    }

    /// Compares the list with the session's `count` consumers, and reports the difference.
    pub fn report(&mut self, events: &Arc<Events>, count: usize, exists: impl Fn(&[u8]) -> bool) {
        if self.consumers.last().is_none_or(|last| last.reported_to.is_some() && self.compared == count) {
            return;
        }

        self.compared = count;
        self.consumers.retain(|consumer| exists(&consumer.tag));
        for consumer in self.consumers.iter_mut().filter(|consumer| consumer.reported_to.is_none()) {
            consumer.reported_to = Some(Arc::clone(events));
            events.emit(EventKind::ConsumerCreated, || consumer.fields.clone());
        }
    }

    pub fn check_invariants(&self) {
        let is_ordered = self.consumers.is_sorted_by_key(|consumer| consumer.reported_to.is_none());
        assert!(is_ordered, "the start of a consumer would never be reported");
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_consumer_is_reported_once_at_each_end_and_a_refused_one_never() {
        let events = Arc::new(Events::default());
        events.set_enabled(true);
        let reported = || Vec::from_iter(events.backlog.take_all().iter().map(|event| event.kind));
        let mut consumers = ConsumerEvents::default();

        for tag in ["accepted", "refused"] {
            consumers.add(tag.into(), FieldTable::new());
            consumers.check_invariants();
            consumers.report(&events, 1, |tag| tag == b"accepted");
        }
        assert_eq!(reported(), [EventKind::ConsumerCreated]);

        consumers.report(&events, 0, |_| false);
        assert_eq!(reported(), [EventKind::ConsumerDeleted]);
    }
}
