//! Authorises and routes publishes, whatever protocol they arrive by.
//!
//! A frontend asks its [`Publisher`] for a [`Route`] and hands route and message to
//! [`Session::submit`](crate::Session::submit).
//!
//! Routing never waits. If the HTTP or LDAP backend has to be asked, it fails as if the backend had refused, and
//! [`Publisher::awaits_backend`] is true. The frontend then keeps the message, awaits [`Publisher::ask_backend`], and
//! routes the message again.

mod put;

use std::sync::Arc;

use smallvec::SmallVec;
use warren_env::time::wall_ms;
use warren_error::{BrokerError, Precondition, Refusal, no_exchange, no_queue};
use warren_metastore::projections::{HeaderLookup, StampedHeaders};
use warren_metastore::records::ExchangeKind;
use warren_proto::message::Stamps;
use warren_queue_host::route::{Route, Traced};

use crate::access::{IMPERSONATOR, Inquiries, Permission, Principal, Resource, resource_refused, topic_refused};
use crate::node::Broker;
use crate::operations::holding::check_not_holding;

pub use put::adopt_deaths;

/// Exchanges in a publisher's permission cache. It is searched linearly.
const CACHED_EXCHANGES: usize = 12;

/// One user publishing in one virtual host. Changes to bindings, permissions and tags apply to the next publish.
pub struct Publisher {
    broker: Arc<Broker>,
    user: Arc<Principal>,
    vhost: Arc<str>,
    /// Exchanges that the user may write to as of `generation`, oldest first.
    writable: SmallVec<Arc<str>, 2>,
    generation: u64,
    stamps: Option<Arc<Stamps>>,
    inquiries: Inquiries,
}

impl Publisher {
    /// A publisher for an authenticated user.
    pub fn new(broker: Arc<Broker>, user: Arc<Principal>, vhost: Arc<str>) -> Self {
        let stamps = broker.config.interceptors.incoming(broker.name());
        let inquiries = Inquiries::new(&user);
        Publisher { broker, user, vhost, writable: SmallVec::new(), generation: 0, stamps, inquiries }
    }

    /// Routes a message by its routing keys and headers.
    ///
    /// Fails with `NotFound` for a missing exchange, and with `AccessRefused` for an internal exchange or a missing
    /// write or topic permission. After a failure, ask [`awaits_backend`](Self::awaits_backend) whether it is final.
    #[inline]
    pub fn route(
        &mut self,
        exchange: &str,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
    ) -> Result<Route, BrokerError> {
        self.inquiries.begin();
        let mut route = self.attempt(exchange, keys, headers);
        self.inquiries.end();

        if let Ok(route) = &mut route
            && self.is_in_doubt(route)
        {
            route.retry_in = Some(Arc::clone(&self.vhost));
            route.repeatable = false;
        }
        route
    }

    /// Whether the latest routing failed only because a backend has yet to be asked.
    #[inline]
    pub fn awaits_backend(&self) -> bool {
        self.inquiries.are_open()
    }

    /// Waits for the answers that the latest routing lacked. The next routing uses them. Cancel safe.
    #[warren_env::boxed]
    pub async fn ask_backend(&mut self) {
        let _wait = self.user.begin_wait();
        self.inquiries.ask().await;
    }

    /// Repeats `route`, which routes one message with this publisher, until its outcome is final.
    pub async fn with_backend<T, E>(&mut self, mut route: impl FnMut(&mut Self) -> Result<T, E>) -> Result<T, E> {
        loop {
            match route(self) {
                Err(_) if self.awaits_backend() => {}
                outcome => return outcome,
            }
            self.ask_backend().await;
        }
    }

    fn attempt(
        &mut self,
        exchange: &str,
        keys: &[&[u8]],
        headers: Option<&dyn HeaderLookup>,
    ) -> Result<Route, BrokerError> {
        let view = self.broker.metadata().projections().peek();
        let mut route = Route { generation: view.generation() + self.user.revision(), ..Route::default() };
        route.exchange = Some(self.check_write(exchange, route.generation)?);

        let missing = || no_exchange(&self.vhost, exchange);
        let vhost = view.vhost(&self.vhost).ok_or_else(missing)?;
        if exchange.is_empty() {
            for address in keys.iter().filter_map(|key| self.broker.reply_addresses.reply_address(&self.vhost, key)) {
                if !route.replies.contains(&address) {
                    route.replies.push(address);
                }
            }
        } else {
            let found = vhost.exchange(exchange).ok_or_else(missing)?;
            // Refuse the publish if the exchange has lost its holding queue, which is deleted when the node of its last
            // replica is removed. Messages must not be confirmed until a declare has recreated the queue.
            if let Some(lost) = found.holding_queue().filter(|name| vhost.queue(name).is_none()) {
                return Err(no_queue(&self.vhost, lost));
            }

            let record = found.record();
            if record.internal {
                return Err(Refusal::InternalExchange {
                    exchange: exchange.to_string(),
                    vhost: self.vhost.to_string(),
                }
                .into());
            }
            if record.kind == ExchangeKind::Topic {
                let mut refused = None;
                for key in keys {
                    let decision = self.user.may_use_topic(vhost, record, Permission::Write, key);
                    match self.inquiries.decide(decision, exchange, Some(key)) {
                        Some(true) => {}
                        // Check the remaining keys too, so that one wait for the backend gets the answers for all keys.
                        None => refused = Some(key),
                        Some(false) => {
                            refused = Some(key);
                            break;
                        }
                    }
                }
                if let Some(key) = refused {
                    return Err(topic_refused(&self.user, &self.vhost, exchange, Permission::Write, key));
                }
            }
        }

        if vhost.record().is_some_and(|vhost| vhost.tracing) {
            route.traced = Some(Arc::new(Traced { vhost: Arc::clone(&self.vhost), user: Arc::clone(&self.user.name) }));
        }
        route.stamps = self.stamps.clone();
        let stamped =
            route.stamps.as_deref().map(|stamps| StampedHeaders { stamps, now_ms: wall_ms(), published: headers });
        let headers = stamped.as_ref().map(|stamped| stamped as &dyn HeaderLookup).or(headers);

        let queues = &mut route.queues;
        let passed = &mut route.history.exchanges;
        route.repeatable = vhost.route_with_history(self.broker.me(), exchange, keys, headers, queues, passed);

        // The default exchange skips holding queues. Return an error for a key that names one, rather than confirm a
        // message that goes nowhere.
        if exchange.is_empty() && route.queues.len() + route.replies.len() < keys.len() {
            let mut named = keys.iter().filter_map(|key| vhost.queue(std::str::from_utf8(key).ok()?));
            named.try_for_each(|queue| check_not_holding(&queue.record()))?;
        }
        route.history.routed_at = view.applied();
        Ok(route)
    }

    /// Whether an identical publish may use `route` again without being checked.
    #[inline]
    pub fn may_reuse(&self, route: &Route) -> bool {
        route.repeatable
            && route.generation == self.broker.metadata().projections().generation() + self.user.revision()
            && !self.is_in_doubt(route)
    }

    /// Whether a route may be empty only because this node has missed a declaration.
    #[inline]
    fn is_in_doubt(&self, route: &Route) -> bool {
        route.is_empty() && self.broker.metadata().may_lack_routes()
    }

    /// Whether [`may_reuse`](Self::may_reuse) notices every change of the user's rights at once.
    #[inline]
    pub fn notices_revocations(&self) -> bool {
        !self.user.has_remote_authority()
    }

    /// Whether routing can ever have to wait for a backend.
    #[inline]
    pub fn has_backend(&self) -> bool {
        self.user.has_remote_authority()
    }

    /// Checks a message's `user_id`. Fails with `PreconditionFailed` unless it names the user or the user is an
    /// impersonator.
    pub fn check_user_id(&self, claimed: impl AsRef<[u8]>) -> Result<(), BrokerError> {
        let claimed = claimed.as_ref();
        if claimed == self.user.name.as_bytes() || self.user.has_current_tag(self.broker.metadata(), IMPERSONATOR) {
            return Ok(());
        }
        Err(Precondition::OtherUserId {
            claimed: String::from_utf8_lossy(claimed).to_string(),
            user: self.user.name.to_string(),
        }
        .into())
    }

    fn check_write(&mut self, exchange: &str, generation: u64) -> Result<Arc<str>, BrokerError> {
        if self.generation != generation {
            self.generation = generation;
            self.writable.clear();
        }
        if let Some(name) = self.writable.iter().find(|name| ***name == *exchange) {
            return Ok(Arc::clone(name));
        }

        let resource = Resource::Exchange(exchange);
        let decision = self.user.may_use(self.broker.metadata(), &self.vhost, Permission::Write, resource);
        if self.inquiries.decide(decision, exchange, None) != Some(true) {
            return Err(resource_refused(&self.user, &self.vhost, Permission::Write, resource));
        }
        if self.writable.len() == CACHED_EXCHANGES {
            self.writable.remove(0);
        }
        let name = Arc::<str>::from(exchange);
        self.writable.push(Arc::clone(&name));
        Ok(name)
    }
}
