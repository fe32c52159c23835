//! A session's turns at the [window](warren_memory::admission) of its virtual host.
//!
//! A *turn* is the window's permission to send publishes. It lasts until the requests are handed to the transport, so
//! that a fan-out still shares its bodies. Only publishes need one. A settlement waits only if it is behind a publish
//! to the same queue.

use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;
use warren_env::time::Instant;
use warren_memory::admission::{TenantWindow, Waiter};
use warren_memory::intake::UnsentCharge;
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::SessionRef;
use warren_raft::failpoint;

use super::table::Load;
use crate::queue_rpc::protocol::{NO_TERM, QueueEvent, ToSession};
use crate::queue_rpc::router::QueueRouter;

/// A session with no more bytes of publishes than this needs no turn, like a sparse flow of fq_codel. So a client that
/// waits for each confirm is not delayed by heavy publishers in its own virtual host.
const SPARSE_BYTES: usize = 16 << 10;

/// The size that the window counts for `bytes`. A failpoint multiplies it by 1024, because the simulation's few small
/// messages would otherwise never fill a window.
#[inline]
fn weigh(bytes: usize) -> usize {
    if failpoint::is_set("admission.heavy") { bytes << 10 } else { bytes }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Idle,
    Waiting,
    Sending,
    /// The session may always publish without asking its virtual host's window.
    Exempt,
}

#[derive(Default)]
pub(in crate::session) struct SendAdmission {
    state: State,
    /// The virtual host's limit on publishes in flight. `None` until the session first has to ask it before sending.
    window: Option<Arc<Mutex<TenantWindow>>>,
    /// The bytes in flight that the window knows of.
    reported: usize,
    /// Charges the publishes that wait for a turn to the virtual host's intake account. Set together with `window`.
    unsent: Option<Box<UnsentCharge>>,
}

impl SendAdmission {
    pub fn exempt() -> Self {
        SendAdmission { state: State::Exempt, ..SendAdmission::default() }
    }

    /// Asks for a turn to send publishes, starting with those for `target`. If this returns false, the session is
    /// queued at the window and is woken for its turn. The session's ticks ask again, because the window can also gain
    /// room as time passes.
    pub fn take(&mut self, router: &QueueRouter, session: SessionRef, target: &QueueTarget, load: Load) -> bool {
        // Do not scale the size of a single publish, or no session in the simulation would stay below `SPARSE_BYTES`.
        let bytes = if load.publishes > 1 { weigh(load.memory) } else { load.memory };
        if matches!(self.state, State::Sending | State::Exempt) || bytes <= SPARSE_BYTES {
            return true;
        }

        if self.window.is_none() {
            self.window = Some(router.sessions().windows.of(&target.vhost));
            self.unsent = Some(Box::new(UnsentCharge::new(&router.sessions().budget().intake.account(&target.vhost))));
        }
        self.reported = load.memory_in_flight;
        let has_turn = self.update(router, session, |window| {
            window.set_in_flight(session, weigh(load.memory_in_flight));
            let bytes = weigh(load.memory - load.memory_in_flight);
            let publish_bytes = weigh(load.memory / load.publishes.max(1));
            window.request_turn(Waiter { session, queue: target.group, bytes, publish_bytes });
        });
        self.state = if has_turn { State::Sending } else { State::Waiting };
        has_turn
    }

    /// Ends the turn, and tells the window what was sent and answered. The session stays in line while it `waits`.
    #[inline]
    pub fn report(&mut self, router: &QueueRouter, session: SessionRef, load: Load, waits: bool) {
        let in_flight = load.memory_in_flight;
        if let Some(unsent) = &mut self.unsent {
            unsent.set(if waits { load.memory - in_flight } else { 0 });
        }

        let ends_turn = self.state == State::Sending || (self.state == State::Waiting && !waits);
        if self.window.is_none() || (!ends_turn && in_flight == self.reported) {
            return;
        }

        self.reported = in_flight;
        if ends_turn {
            self.state = State::Idle;
        }
        self.update(router, session, |window| {
            window.set_in_flight(session, weigh(in_flight));
            if ends_turn {
                window.end_turn(session);
            }
        });
    }

    /// Leaves the window for good.
    pub fn leave(&mut self, router: &QueueRouter, session: SessionRef) {
        self.update(router, session, |window| window.remove(session));
        self.window = None;
        self.unsent = None;
    }

    /// Applies `change` to the window, and wakes the other sessions that are granted a turn as a result. Returns
    /// whether this session has a turn.
    fn update(&self, router: &QueueRouter, me: SessionRef, change: impl FnOnce(&mut TenantWindow)) -> bool {
        let Some(window) = &self.window else { return false };
        let tenants = router.sessions().budget().intake.tenants();
        let mut window = window.lock();
        window.advance(Instant::now(), router.queue_transport().window_scale() as u32);
        window.share_disk(router.disk.window_scale(), tenants);
        change(&mut window);
        let granted: SmallVec<Waiter, 4> = std::iter::from_fn(|| window.grant_turn()).collect();
        let has_turn = window.has_turn(me);
        drop(window);

        for Waiter { session, queue, .. } in granted.into_iter().filter(|waiter| waiter.session != me) {
            let event = QueueEvent::Ping;
            router.sessions().dispatch(ToSession { session, group: queue, leader: me.node, term: NO_TERM, event });
        }
        has_turn
    }

    /// Checks the invariants that hold between a session's calls, given the streams' bytes in flight and whether any
    /// stream is deferred.
    pub fn check_invariants(&self, in_flight: usize, waits: bool) {
        assert_ne!(self.state, State::Sending, "a session keeps its turn after sending");
        assert!(waits || self.state != State::Waiting, "a session is in line with nothing to send");
        assert!(self.window.is_none() || self.reported == in_flight, "the window has outdated bytes in flight");
    }
}
