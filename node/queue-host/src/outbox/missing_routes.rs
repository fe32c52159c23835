//! The routes that an outbox's parked letters lack.
//!
//! A sweep reads every parked letter, and new letters wait behind it. Most changes of topology concern none of them, so
//! the worker first tries their routing keys, which are usually few.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use warren_metastore::projections::{Destination, HeaderLookup, Hop, Routed, View};
use warren_metastore::records::{Binding, Hold};
use warren_proto::amqp091::Property;
use warren_proto::ids::NodeId;
use warren_proto::table::ValueRef;

use crate::dead_letter::DropCause;
use crate::symptoms::quoted;

/// The most memory for the probes of one outbox. It also bounds the time that trying them takes.
const MAX_BYTES: usize = 32 << 10;

/// Why a letter has no route, for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MissingRoute {
    pub(super) exchange: String,
    pub(super) routing_key: Bytes,
    pub(super) cause: DropCause,
}

impl fmt::Display for MissingRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exchange = quoted(self.exchange.as_bytes());
        let key = quoted(&self.routing_key);
        match self.cause {
            DropCause::NoExchange => write!(f, "exchange {exchange} does not exist"),
            DropCause::Cycle => write!(f, "exchange {exchange} routes the key {key} only in a cycle"),
            _ if self.exchange.is_empty() => write!(f, "queue {key} does not exist"),
            _ => write!(f, "exchange {exchange} has no route for the key {key}"),
        }
    }
}

/// All but the headers that a letter's route depends on.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Probe {
    pub keys: Vec<Bytes>,
    /// The queues that would form a cycle.
    pub died_in: Vec<Bytes>,
}

/// What is known of the letters that were parked since the last sweep began.
#[derive(Default)]
pub(super) struct MissingRoutes {
    probes: BTreeSet<Probe>,
    bytes: usize,
    /// Some letter has no probe.
    is_incomplete: bool,
}

/// The exchange that an outbox's letters are published to.
pub(super) struct Origin<'a> {
    pub node: NodeId,
    pub vhost: &'a str,
    pub exchange: &'a str,
    /// How the exchange has held the letters, if it releases them.
    pub hold: Option<Hold>,
}

impl MissingRoutes {
    /// Notes a parked letter. Without a probe, any change may give it a route.
    pub fn add(&mut self, probe: Option<Probe>) {
        match probe {
            Some(probe) if self.probes.contains(&probe) => {}
            Some(Probe { keys, died_in }) if self.bytes < MAX_BYTES => {
                // Copy the names, because a slice would keep the letter's whole log entry in memory.
                let [keys, died_in]: [Vec<Bytes>; 2] =
                    [keys, died_in].map(|names| names.iter().map(|name| Bytes::copy_from_slice(name)).collect());
                let names: usize = keys.iter().chain(&died_in).map(|name| size_of::<Bytes>() + name.len()).sum();
                self.bytes += size_of::<Probe>() + names;
                self.probes.insert(Probe { keys, died_in });
            }
            Some(_) | None => self.is_incomplete = true,
        }
    }

    /// Whether one of the letters may have a route in `view`.
    pub fn may_exist(&self, view: &View, origin: &Origin<'_>) -> bool {
        let Some(vhost) = view.vhost(origin.vhost) else { return false };
        let is_dead_end = || {
            vhost.exchange(origin.exchange).is_none_or(|exchange| {
                exchange.alternate_exchange().is_none()
                    && exchange.holding_queue().is_some() == origin.hold.is_some()
                    && Binding::first_from(view.tree(), origin.vhost, origin.exchange, 1).is_empty()
            })
        };
        if !origin.exchange.is_empty() && is_dead_end() {
            return false;
        }

        let may_exist = |probe: &Probe| {
            let keys: Vec<&[u8]> = probe.keys.iter().map(|key| &key[..]).collect();
            let headers = UnknownHeaders::default();
            let mut queues = Routed::new();
            let is_repeatable = vhost.trace_route(
                origin.node,
                origin.exchange,
                origin.hold.is_some(),
                &keys,
                Some(&headers),
                &mut |_, hop| {
                    if let Hop::Binding(Destination::Queue(queue)) | Hop::Held(queue) = hop {
                        queues.push(queue);
                    }
                },
            );
            let is_new = |name: &Arc<str>| !probe.died_in.iter().any(|died| died == name.as_bytes());
            !is_repeatable || headers.were_read.get() || queues.iter().any(|queue| is_new(&queue.name))
        };
        self.is_incomplete || self.probes.iter().any(may_exist)
    }
}

/// Stands in for a letter's headers, and notes whether the route depends on them.
#[derive(Default)]
struct UnknownHeaders {
    were_read: Cell<bool>,
}

impl HeaderLookup for UnknownHeaders {
    fn header(&self, name: &str) -> Option<ValueRef<'_>> {
        self.raw_header(name.as_bytes())
    }

    fn raw_header(&self, _name: &[u8]) -> Option<ValueRef<'_>> {
        self.were_read.set(true);
        None
    }

    fn property(&self, _property: Property) -> Option<ValueRef<'_>> {
        self.were_read.set(true);
        None
    }
}
