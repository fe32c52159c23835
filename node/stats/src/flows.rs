//! Meters for the traffic between channels, exchanges and queues.

use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use warren_proto::ids::GroupId;

use super::Meter;

/// Flows of channels that a node counts, and as many again without a channel. Their number is a product of the objects'
/// numbers, and each takes about 250 bytes.
const MAX_FLOWS: usize = 50_000;

/// The traffic that two or three objects have in common.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Flow {
    /// Their virtual host.
    pub vhost: Arc<str>,
    /// A session, by its id on this node.
    pub session: Option<u64>,
    /// The exchange that was published to.
    pub exchange: Option<Arc<str>>,
    /// The queue that it routed to; without an exchange, the queue that delivered.
    pub queue: Option<GroupId>,
}

#[derive(Debug, Default)]
struct Table {
    by_session: FxHashMap<Option<u64>, FxHashMap<Flow, Arc<Meter>>>,
    /// The number of flows without a session, and with one.
    sizes: [usize; 2],
    refused: u64,
}

/// The flows of a node's clients.
#[derive(Debug, Default)]
pub struct Flows(Mutex<Table>);

impl Flows {
    /// All flows, including those of queues and exchanges that were deleted since the last sample.
    pub fn list(&self) -> Vec<(Flow, Arc<Meter>)> {
        self.0.lock().by_session.values().flatten().map(|(flow, meter)| (flow.clone(), Arc::clone(meter))).collect()
    }

    /// How often a flow got no meter for lack of room.
    pub fn refused(&self) -> u64 {
        self.0.lock().refused
    }

    pub(super) fn meter(&self, flow: Flow) -> Option<Arc<Meter>> {
        let Table { by_session, sizes, refused } = &mut *self.0.lock();
        let meters = by_session.entry(flow.session).or_default();
        if let Some(meter) = meters.get(&flow) {
            return Some(Arc::clone(meter));
        }
        let size = &mut sizes[usize::from(flow.session.is_some())];
        if *size == MAX_FLOWS {
            *refused += 1;
            return None;
        }
        *size += 1;
        Some(Arc::clone(meters.entry(flow).or_insert_with(|| Arc::new(Meter::of_messages()))))
    }

    /// Drops a flow, unless a recorder holds its meter.
    pub(super) fn remove(&self, flow: &Flow) {
        let Table { by_session, sizes, .. } = &mut *self.0.lock();
        if let Some(meters) = by_session.get_mut(&flow.session)
            && meters.get(flow).is_some_and(|meter| Arc::strong_count(meter) == 1)
        {
            meters.remove(flow);
            sizes[usize::from(flow.session.is_some())] -= 1;
        }
    }

    pub(super) fn end_session(&self, session: u64) {
        let Table { by_session, sizes: [_, size], .. } = &mut *self.0.lock();
        *size -= by_session.remove(&Some(session)).map_or(0, |meters| meters.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flow(session: Option<u64>, queue: u64) -> Flow {
        Flow { vhost: "/".into(), session, exchange: Some("x".into()), queue: Some(GroupId(queue)) }
    }

    #[test]
    fn channels_share_a_bound_and_give_their_room_back() {
        let flows = Flows::default();
        assert!((0..MAX_FLOWS as u64).all(|queue| flows.meter(flow(Some(1), queue)).is_some()));
        assert!(flows.meter(flow(Some(2), 0)).is_none());
        assert!(flows.meter(flow(Some(1), 0)).is_some() && flows.meter(flow(None, 0)).is_some());
        flows.remove(&flow(Some(1), 0));
        assert!(flows.meter(flow(Some(2), 0)).is_some());
        flows.end_session(1);
        assert!(flows.meter(flow(Some(2), 1)).is_some());
        assert_eq!((flows.list().len(), flows.refused()), (3, 1));
    }
}
