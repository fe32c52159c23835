//! Charges listings and exports of definitions to the memory budget, whichever interface asks for them.
//!
//! Building a listing takes several times the size of its reply. So a listing first takes a [`ListingPermit`] for an
//! estimate of that memory, and large listings queue for their permits. The finished reply is charged to a separate
//! account until it is sent, so that a slow client does not hold the permit.
//!
//! A node takes no permit for its part of a peer's listing, since two nodes that waited for each other would deadlock.
//! The permits on the asking node bound those parts.

use std::time::Duration;

use warren_broker::Broker;
use warren_broker::budget::Budget;
use warren_broker::meter::Charge;
use warren_broker::reservations::Reservation;

use crate::{Code, Error, Result};

/// The longest wait for a permit. Monitoring clients have timed out by then.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks whether clients have taken their replies.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A listing up to this estimate does not wait behind large ones. A default page of queues is below it.
const SMALL: usize = 1 << 20;

// Estimates in bytes, for each object.
/// A row with statistics, counting its three copies: gathered, merged and serialised.
const FULL_ROW: usize = 8 << 10;
/// A row without statistics. Also the cost of each object when a listing is sorted to choose a page.
const PLAIN_ROW: usize = 2 << 10;
/// An object that is only counted, or an entry of the metadata tree.
const COUNTED: usize = 512;
/// An object that is only named, to choose a page or an order.
const NAMED: usize = 64;

/// Clients assumed on each other node, in case they are not spread evenly.
const MIN_CLIENTS_OF_PEER: usize = 256;
/// The buffered chunks of an export of definitions.
const EXPORT_BUFFERS: usize = 512 << 10;

/// The objects whose number decides the size of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// Queues, or their replicas.
    Queues,
    /// Exchanges.
    Exchanges,
    /// Bindings.
    Bindings,
    /// Connections, channels, consumers and publishers.
    Clients,
    /// Sums over all queues.
    Totals,
    /// Users, permissions, policies and whatever else is read from the metadata tree.
    Settings,
    /// An export of definitions, which is streamed.
    Definitions,
}

/// How many of the objects get a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rows {
    /// Every object gets a row.
    All,
    /// This many objects, chosen by their names.
    Page(usize),
    /// This many objects, chosen by a field that has to be gathered for all.
    SortedPage(usize),
}

/// Estimates the bytes that it takes to build a listing, of one virtual host or of all.
pub fn estimate(broker: &Broker, subject: Subject, vhost: Option<&str>, rows: Rows) -> usize {
    let view = broker.metadata().projections().load();
    let names: Vec<&str> = match vhost {
        Some(name) => vec![name],
        None => view.vhosts().map(|vhost| &*vhost.name).collect(),
    };
    let vhosts = names.iter().filter_map(|name| view.vhost(name));
    let entries = view.size().nodes as usize;

    match subject {
        Subject::Queues => rows.bytes(vhosts.map(|vhost| vhost.queue_count()).sum(), FULL_ROW),
        Subject::Exchanges => rows.bytes(vhosts.map(|vhost| vhost.exchange_count()).sum(), FULL_ROW),
        // The rows of all bindings are built before a page is chosen. Each queue has a binding to the default exchange.
        Subject::Bindings => vhosts.map(|vhost| vhost.binding_count() + vhost.queue_count()).sum::<usize>() * PLAIN_ROW,
        Subject::Clients => {
            let own = broker.connections().len() + broker.connections().channel_count();
            let peers = broker.metadata().nodes().len().saturating_sub(1);
            (own + peers * own.max(MIN_CLIENTS_OF_PEER)) * FULL_ROW + view.queue_count() * COUNTED
        }
        Subject::Totals => names.len() * PLAIN_ROW + view.queue_count() * COUNTED,
        Subject::Settings => entries * COUNTED + view.size().bytes as usize,
        Subject::Definitions => entries * NAMED + EXPORT_BUFFERS,
    }
}

impl Rows {
    /// The bytes for `objects` whose rows take `row` bytes each.
    fn bytes(self, objects: usize, row: usize) -> usize {
        match self {
            Rows::All => objects * row,
            Rows::Page(size) => objects.min(size) * row + objects * NAMED,
            Rows::SortedPage(size) => objects.min(size) * row + objects * PLAIN_ROW,
        }
    }
}

/// The right to build one listing.
#[derive(Debug)]
pub struct ListingPermit<'a> {
    estimate: usize,
    /// The memory reserved for building the listing. `None` for a small listing, which is charged to the memory budget
    /// for replies from the start.
    _reservation: Option<Reservation<'a>>,
    reply: Charge,
}

impl<'a> ListingPermit<'a> {
    /// Waits until there is room for `estimate` bytes. A listing that exceeds the limit is built alone. Cancel safe.
    pub async fn take(budget: &'a Budget, estimate: usize) -> Result<Self> {
        let is_small = estimate <= SMALL;
        if is_small && !budget.replies.is_spent() {
            return Ok(ListingPermit { estimate, _reservation: None, reply: budget.replies.charge(estimate) });
        }

        let reserve = async {
            loop {
                let reservation = budget.listings.reserve(estimate).await;
                if is_small || !budget.replies.is_spent() {
                    return reservation;
                }

                // Release the reservation while waiting for replies to be sent, so that clients that do not read cannot
                // block small listings.
                drop(reservation);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let reservation = tokio::time::timeout(TURN_TIMEOUT, reserve).await.map_err(|_| {
            Error::new(Code::Timeout, "the node is busy with other listings; try again later, or ask for a page")
        })?;
        Ok(ListingPermit { estimate, _reservation: Some(reservation), reply: budget.replies.charge(0) })
    }

    /// Releases the permit, and returns a charge to hold until the reply is sent. The charge is `reply_bytes`, or the
    /// estimate if the size is unknown.
    pub fn finish(self, reply_bytes: Option<usize>) -> Charge {
        let mut reply = self.reply;
        reply.set(reply_bytes.unwrap_or(self.estimate));
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    const LIMIT: usize = 8 * SMALL;

    #[tokio::test]
    async fn large_listings_take_turns_and_small_ones_pass() {
        let budget = Budget::new(LIMIT as u64);
        let first = ListingPermit::take(&budget, 2 * LIMIT).await.unwrap();
        let mut second = pin!(ListingPermit::take(&budget, 2 * SMALL));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(ListingPermit::take(&budget, SMALL).now_or_never().is_some());

        let _reply = first.finish(Some(100));
        assert_eq!((budget.listings.used(), budget.replies.used()), (0, 100));
        assert!(second.await.is_ok());
    }

    #[tokio::test]
    async fn unread_replies_hold_up_only_large_listings() {
        let budget = Budget::new(LIMIT as u64);
        let unread = ListingPermit::take(&budget, LIMIT).await.unwrap().finish(None);
        let mut large = pin!(ListingPermit::take(&budget, 2 * SMALL));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(ListingPermit::take(&budget, SMALL).now_or_never().is_some());

        drop(unread);
        assert!(large.await.is_ok());
    }
}
