//! From an exchange, routing keys and headers to queues.

#![allow(clippy::disallowed_types, reason = "sets of what was met, which nobody lists")]

use std::collections::HashSet;
use std::sync::Arc;

use smallvec::SmallVec;
use warren_proto::ids::NodeId;

use super::destinations::{Destination, Destinations};
use super::exchange::ExchangeView;
use super::headers::HeaderLookup;
use super::queue_target::QueueTarget;
use super::vhost::VhostView;
use crate::records::{Exchange, Hold, Stored};

/// The queues that a message reaches, each once. Up to four need no allocation.
pub type Routed = SmallVec<Arc<QueueTarget>, 4>;

/// The `x-recent-history` exchanges that a message passes, each once.
pub type HistoryExchanges = Vec<Arc<Stored<Exchange>>>;

/// One step of a message's way, from an exchange.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Hop {
    /// A binding matched. Several may lead to one destination.
    Binding(Destination),
    /// No binding matched, so it goes to the alternate exchange of this name.
    Alternate(Arc<str>),
    /// The exchange holds it in this queue.
    Held(Arc<QueueTarget>),
}

/// Things remembered by a plain search before a hash set is worth it.
const SEARCHED: usize = 16;

impl VhostView {
    /// Adds to `out`, which must be empty, the queues that a message reaches. The default exchange is the queue of
    /// the routing key; a direct exchange with one key is one more look-up; neither allocates.
    pub fn route_into(&self, exchange: &str, keys: &[&[u8]], headers: Option<&dyn HeaderLookup>, out: &mut Routed) {
        if exchange.is_empty() {
            self.route_default(keys, out);
        } else if let Some(exchange) = self.exchange(exchange) {
            self.route_from(exchange, keys, headers, out);
        }
    }

    /// [`route_into`](Self::route_into) for a message published on `node`, without which `x-local-random` routes
    /// nowhere. Returns whether the result may be reused for equal keys and headers in this view.
    pub fn route_on(
        &self,
        node: NodeId,
        exchange: &str,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
        out: &mut Routed,
    ) -> bool {
        self.route_with_history(node, exchange, keys, headers, out, &mut Vec::new())
    }

    /// [`route_on`](Self::route_on) that also adds to `passed` the exchanges that are to remember the message.
    pub fn route_with_history(
        &self,
        node: NodeId,
        exchange: &str,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
        out: &mut Routed,
        passed: &mut HistoryExchanges,
    ) -> bool {
        if exchange.is_empty() {
            self.route_default(keys, out);
            return true;
        }
        self.exchange(exchange).is_none_or(|exchange| self.walk(Some(node), exchange, keys, headers, out, passed))
    }

    /// [`route_into`](Self::route_into) for an exchange already looked up in this view.
    pub fn route_from(
        &self,
        exchange: &ExchangeView,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
        out: &mut Routed,
    ) {
        self.walk(None, exchange, keys, headers, out, &mut Vec::new());
    }

    /// Routes a message that leaves an exchange's holding queue.
    pub fn route_released(
        &self,
        node: NodeId,
        exchange: &str,
        hold: Hold,
        keys: &[&[u8]],
        headers: &dyn HeaderLookup,
    ) -> (Routed, HistoryExchanges) {
        let mut routed = Routed::new();
        let mut passed = Vec::new();
        if let Some(exchange) = self.exchange(exchange) {
            let node = Some(node);
            let headers = Some(headers);
            let out = &mut routed;
            let walk =
                Walk { vhost: self, node, keys, headers, queues: Seen::default(), exchanges: Seen::default(), out };
            walk.run(exchange, exchange.record().hold() == Some(hold), &mut passed, &mut ());
        }
        (routed, passed)
    }

    /// Routes a message as [`route_on`](Self::route_on) does, and tells `observe` each hop with the exchange that it
    /// starts from. With `is_released`, the first exchange has held the message already. Returns whether equal messages
    /// take the same way.
    pub fn trace_route(
        &self,
        node: NodeId,
        exchange: &str,
        is_released: bool,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
        observe: &mut dyn FnMut(&str, Hop),
    ) -> bool {
        let out = &mut Routed::new();
        if exchange.is_empty() {
            self.route_default(keys, out);
            out.drain(..).for_each(|queue| observe("", Hop::Binding(Destination::Queue(queue))));
            return true;
        }

        let Some(first) = self.exchange(exchange) else { return true };
        let node = Some(node);
        let walk = Walk { vhost: self, node, keys, headers, queues: Seen::default(), exchanges: Seen::default(), out };
        walk.run(first, is_released, &mut Vec::new(), &mut Tracer(observe))
    }

    fn walk(
        &self,
        node: Option<NodeId>,
        exchange: &ExchangeView,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
        out: &mut Routed,
        passed: &mut HistoryExchanges,
    ) -> bool {
        debug_assert!(out.is_empty());
        if let [key] = keys
            && let Some(Destinations::One(Destination::Queue(queue))) = exchange.direct(key)
            && exchange.holding_queue().is_none()
        {
            out.push(queue.clone());
            return true;
        }
        if exchange.record().name.is_empty() {
            self.route_default(keys, out);
            return true;
        }
        let walk = Walk { vhost: self, node, keys, headers, queues: Seen::default(), exchanges: Seen::default(), out };
        walk.run(exchange, false, passed, &mut ())
    }

    /// The default exchange does not lead to holding queues: that would bypass the permissions of their exchanges.
    fn bound_by_default(&self, key: &[u8]) -> Option<&Arc<QueueTarget>> {
        self.queues.get(key).filter(|queue| Hold::of_queue(&queue.name, queue.kind).is_none())
    }

    fn route_default(&self, keys: &[&[u8]], out: &mut Routed) {
        let mut seen = Seen::default();
        for key in keys {
            if let Some(queue) = self.bound_by_default(key)
                && (keys.len() == 1 || seen.insert(Arc::as_ptr(queue)))
            {
                out.push(queue.clone());
            }
        }
    }
}

/// Hears of a walk's hops. Publishes walk with `()`, for which the compiler leaves all of that out.
trait Observer {
    #[inline]
    fn hop(&mut self, _from: &ExchangeView, _hop: impl FnOnce() -> Hop) {}
}

impl Observer for () {}

struct Tracer<'a>(&'a mut dyn FnMut(&str, Hop));

impl Observer for Tracer<'_> {
    fn hop(&mut self, from: &ExchangeView, hop: impl FnOnce() -> Hop) {
        (self.0)(&from.record().name, hop());
    }
}

/// The exchanges reached from one, breadth first, each once.
struct Walk<'v, 'm> {
    vhost: &'v VhostView,
    node: Option<NodeId>,
    keys: &'m [&'m [u8]],
    headers: Option<&'m dyn HeaderLookup>,
    queues: Seen<QueueTarget>,
    exchanges: Seen<ExchangeView>,
    out: &'m mut Routed,
}

impl<'v> Walk<'v, '_> {
    /// Returns whether the result is repeatable. `is_released`: the first exchange has held the message already.
    fn run(
        mut self,
        first: &'v ExchangeView,
        is_released: bool,
        passed: &mut HistoryExchanges,
        observer: &mut impl Observer,
    ) -> bool {
        let mut open: SmallVec<&'v ExchangeView, 4> = SmallVec::new();
        self.exchanges.insert(first);
        open.push(first);

        // Breadth first. Each exchange is visited once, so a cycle of bindings ends.
        let mut next = 0;
        while let Some(&exchange) = open.get(next) {
            next += 1;

            // A held message goes to the holding queue instead of the exchange's bindings.
            if let Some(name) = exchange.holds(self.headers).filter(|_| next > 1 || !is_released) {
                if let Some(queue) = self.vhost.queue(name).filter(|queue| self.queues.insert(Arc::as_ptr(queue))) {
                    observer.hop(exchange, || Hop::Held(Arc::clone(queue)));
                    self.out.push(Arc::clone(queue));
                }
                continue;
            }
            if exchange.record().kind.is_recent_history() {
                passed.push(Arc::clone(exchange.record()));
            }

            let mut none = true;
            if exchange.record().name.is_empty() {
                none = self.default_exchange(exchange, observer);
            } else {
                exchange.for_each_match(self.node, self.keys, self.headers, &mut |destination| {
                    none = false;
                    observer.hop(exchange, || Hop::Binding(destination.clone()));
                    match destination {
                        Destination::Queue(queue) => {
                            if self.queues.insert(Arc::as_ptr(queue)) {
                                self.out.push(queue.clone());
                            }
                        }
                        Destination::Exchange(name) => {
                            open.extend(self.vhost.exchange(name).map(|x| &**x).filter(|x| self.exchanges.insert(*x)));
                        }
                    }
                });
            }

            if none && let Some(alternate) = exchange.alternate_exchange() {
                observer.hop(exchange, || Hop::Alternate(Arc::clone(alternate)));
                open.extend(self.vhost.exchange(alternate).map(|x| &**x).filter(|x| self.exchanges.insert(*x)));
            }
        }

        open.iter().all(|exchange| exchange.is_repeatable())
    }

    /// Routes through the default exchange, as the alternate of another exchange. Returns true if no queue matched.
    fn default_exchange(&mut self, exchange: &ExchangeView, observer: &mut impl Observer) -> bool {
        let mut none = true;
        for queue in self.keys.iter().filter_map(|key| self.vhost.bound_by_default(key)) {
            none = false;
            observer.hop(exchange, || Hop::Binding(Destination::Queue(Arc::clone(queue))));
            if self.queues.insert(Arc::as_ptr(queue)) {
                self.out.push(queue.clone());
            }
        }
        none
    }
}

/// A set of addresses that starts as a list.
struct Seen<T> {
    list: SmallVec<*const T, SEARCHED>,
    set: HashSet<*const T, foldhash::fast::RandomState>,
}

impl<T> Default for Seen<T> {
    fn default() -> Self {
        Seen { list: SmallVec::new(), set: HashSet::default() }
    }
}

impl<T> Seen<T> {
    /// Whether it is new.
    fn insert(&mut self, item: *const T) -> bool {
        if !self.set.is_empty() {
            return self.set.insert(item);
        }
        if self.list.contains(&item) {
            return false;
        }
        if self.list.len() < SEARCHED {
            self.list.push(item);
        } else {
            self.set.extend(self.list.drain(..));
            self.set.insert(item);
        }
        true
    }
}
