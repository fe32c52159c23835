//! The node's side: authorises a request, and carries it out or passes it on to the queue's leader.

mod catalog;
mod destinations;
mod disks;
mod exports;
mod imports;
mod leases;
mod prepare;
mod publish;
mod put;
mod queue_marks;
mod results;
mod routes;
mod scans;
mod search;
mod take;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use warren_broker::alarms::Work;
use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::operations::Context;
use warren_broker::{Broker, Publisher};
use warren_cluster::peer_calls::{Codec, Method};
use warren_management::{Actor, Code, Error as NodeError, Result};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;

use crate::format::page::Page;
use crate::protocol::answers::{Alarm, Done};
use crate::protocol::{Cursor, Operation, Purpose};
use crate::{Error, METHOD, QueueName, Reply, Request};

pub use take::Take;

const REQUEST: Codec<Request> =
    Codec { encode: |request| Ok(Request::encode(request)), decode: |payload| Ok(Request::decode(&payload)?) };
const FORWARD: Method<Request, Bytes> = Method::new(METHOD, REQUEST, Codec::RAW);
/// The timeout of a forwarded request. It is longer than the peer's own wait for its queue, so that the caller gets the
/// peer's error.
const PEER_TIMEOUT: Duration = Duration::from_secs(120);

/// A running node, as one caller may use it.
#[derive(Clone)]
pub struct Node {
    /// The node's broker.
    pub broker: Arc<Broker>,
    /// Who asks.
    pub actor: Actor,
    /// The largest body that an import may have. The limit does not apply to restores.
    pub max_message_size: usize,
}

impl Node {
    /// Carries out a request to its end, even if the caller leaves: a page is never left half done for that reason.
    pub fn serve(self, request: Request) -> Pin<Box<dyn Future<Output = Result<Reply>> + Send>> {
        // Boxed, so that the callers' crates do not compile all of this again.
        Box::pin(async { tokio::spawn(async move { self.route(request).await }).await.map_err(NodeError::internal)? })
    }

    async fn route(&self, request: Request) -> Result<Reply> {
        self.authorise(&request.operation).await?;
        self.check_not_standby(&request.operation)?;
        self.check_quota(&request)?;
        if !request.page.is_empty() && self.broker.alarms().pressure(Work::Publish).is_some() {
            return Ok(Reply::new(Alarm { blocked: true }));
        }
        let _charge = self.broker.sessions().budget().forwarding.charge(request.page.len());
        let node = match &request.operation {
            _ if request.forwarded => self.broker.me(),
            Operation::Scan { queue, .. } | Operation::ScanResults(queue) => self.leader(queue).await?,
            Operation::Search(queue, selection) => {
                selection.conditions.check()?;
                self.leader(queue).await?
            }
            Operation::Take(_, Take { cursor: Some(cursor), .. }) => self.node_of_take(cursor),
            Operation::Take(queue, _) | Operation::Lease { queue, .. } => self.leader(queue).await?,
            Operation::Put(put) => self.leader(&put.queue).await?,
            Operation::Read(cursor) | Operation::Close(cursor) => NodeId(cursor.node),
            _ => self.broker.me(),
        };
        match request.operation {
            Operation::Scan { purpose: Purpose::Export, .. }
            | Operation::Search(..)
            | Operation::Read(Cursor { is_export: true, .. }) => self.export_page(node, request).await,
            _ => self.carry_out_on(node, request).await,
        }
    }

    /// A warm standby's queues get their messages only from the primary, and give none away.
    fn check_not_standby(&self, operation: &Operation) -> Result<()> {
        let queue = match operation {
            Operation::Put(put) => &put.queue,
            Operation::Import { queue, .. }
            | Operation::Take(queue, _)
            | Operation::Scan { queue, .. }
            | Operation::Search(queue, _)
            | Operation::ScanResults(queue)
            | Operation::Lease { queue, .. } => queue,
            _ => return Ok(()),
        };
        Ok(self.broker.check_not_standby(&queue.vhost)?)
    }

    /// Refuses a page if its virtual host has reached its quota. Tools wait for an alarm to end, but not for a quota,
    /// since the filled queues may have no consumers.
    fn check_quota(&self, request: &Request) -> Result<()> {
        let vhost = match &request.operation {
            _ if request.page.is_empty() => return Ok(()),
            Operation::Put(put) => &put.queue.vhost,
            Operation::Import { queue, .. } => &queue.vhost,
            _ => return Ok(()),
        };
        if self.broker.quotas().is_reached(vhost) {
            let reason = warren_broker::quota::reason(vhost);
            return Err(NodeError::new(Code::Invalid, format!("{reason}; raise it or make room, and try again")));
        }
        Ok(())
    }

    async fn carry_out_on(&self, node: NodeId, request: Request) -> Result<Reply> {
        if node == self.broker.me() { self.carry_out(request).await } else { self.forward(node, request).await }
    }

    async fn authorise(&self, operation: &Operation) -> Result<()> {
        let Actor::User(user) = &self.actor else { return Ok(()) };
        match operation {
            Operation::Scan { queue, purpose: Purpose::Export, .. } | Operation::Search(queue, _) => {
                let caller = Context { user: Arc::clone(user), vhost: queue.vhost.as_str().into(), connection: 0 };
                self.broker.topology().queue_to_read(&caller, &queue.name).await?;
            }
            Operation::Take(queue, _) => {
                self.actor.require_administrator()?;
                self.broker.topology().check_read(user, &self.target(queue).await?.record()).await?;
            }
            // An import needs the same rights as a put, because a line can claim any `user_id`, exchange and history.
            Operation::Import { queue, .. } => {
                Publisher::new(Arc::clone(&self.broker), Arc::clone(user), queue.vhost.as_str().into())
                    .with_backend(|publisher| publisher.route_put(&queue.name))
                    .await?;
            }
            // These need no check: a user's requests come from a tool inside the node, which knows only the cursors
            // that it was given.
            Operation::Read(_) | Operation::Close(_) | Operation::Log { .. } => {}
            _ => self.actor.require_administrator()?,
        }
        Ok(())
    }

    async fn carry_out(&self, Request { operation, page, forwarded, .. }: Request) -> Result<Reply> {
        let decoded = |page: Bytes| Page::decode(page).map_err(NodeError::internal);
        match operation {
            Operation::Catalog => return self.open_catalog(catalog::Scope::All).await,
            Operation::Queues => return self.open_catalog(catalog::Scope::Queues).await,
            Operation::Scan { queue, purpose, only_open, defer_stream } => {
                return self.open_scan(&queue, purpose, only_open, defer_stream).await;
            }
            Operation::Search(queue, selection) => return self.open_search(&queue, *selection).await,
            Operation::Take(queue, take) => return self.take_here(&queue, take).await,
            Operation::Lease { queue, backup, ttl_ms } => {
                return self.lease(&queue, backup, ttl_ms).await.map(Reply::new);
            }
            Operation::Read(cursor) => return self.read_scan(cursor.id).await,
            Operation::Survey => return self.survey().map(Reply::new),
            Operation::LateResults => return Ok(Reply::new(self.late_results().await)),
            Operation::ScanResults(queue) => return self.scan_results(&queue).await.map(Reply::new),
            Operation::Drains => return Ok(Reply::new(self.drains().await)),
            Operation::DiskRoom => return Ok(Reply::new(self.disk_room())),
            Operation::Moves => return Ok(Reply::new(self.cluster_moves().await)),
            Operation::Define => return self.define(page, false).await.map(Reply::new),
            Operation::DefineForced => return self.define(page, true).await.map(Reply::new),
            Operation::Begin { backup, queues, again } => {
                return self.begin(backup, &queues, again).await.map(Reply::new);
            }
            Operation::Put(put) => return self.put(&put, decoded(page)?).await.map(Reply::new),
            Operation::Import { queue, mark: Some(which), .. } => {
                return self.mark(&queue, which).await.map(Reply::new);
            }
            Operation::Import { queue, admission, record, .. } => {
                return self.import(&queue, decoded(page)?, admission, record.as_deref()).await.map(Reply::new);
            }
            Operation::LastImport(queue) => return self.last_import(&queue).await.map(Reply::new),
            Operation::Close(cursor) => self.close_scan(cursor.id),
            Operation::KeepScans(cursors) => self.keep_scans(&cursors).await,
            Operation::Check { backup, queues, append, again } => self.check(backup, &queues, append, again).await?,
            Operation::CompareRetention(queues) => return Ok(Reply::new(self.compare_retention(&queues))),
            Operation::CheckRoutes { queues, needs_exchange } => {
                return self.check_routes(queues, needs_exchange).await.map(Reply::new);
            }
            Operation::Declare(definition) => self.declare(&definition).await?,
            Operation::Hold { hold, ttl_ms } => self.hold(hold, ttl_ms, forwarded).await,
            Operation::Renew(queues) => self.renew(&queues).await?,
            Operation::Await(queue) => self.await_put(&queue).await?,
            Operation::Records { vhost } => self.restore_records(decoded(page)?, vhost.as_deref()).await?,
            Operation::Log { action, subject, outcome, messages, vhost } => {
                tracing::info!(actor = %self.actor, action, subject, outcome, messages, "copy of messages");
                // Leave the cause of a failure out of the history, since it may quote a message.
                warren_management::history::Operation::new(&action, self.actor.name())
                    .with("vhost", vhost)
                    .with("name", subject)
                    .with("outcome", outcome.split(':').next())
                    .with("messages", messages)
                    .record(&self.broker);
            }
        }
        Ok(Reply::new(Done {}))
    }

    async fn forward(&self, node: NodeId, request: Request) -> Result<Reply> {
        let request = Request { node: None, forwarded: true, ..request };
        Reply::decode(FORWARD.ask(self.broker.transport(), node, &request, PEER_TIMEOUT).await)
    }

    async fn leader(&self, queue: &QueueName) -> Result<NodeId> {
        let leader = self.broker.router().locate_leader(&*self.target(queue).await?, QUEUE_TIMEOUT).await;
        Ok(leader.filter(|node| self.is_up(*node)).ok_or(Error::NoLeader)?)
    }

    /// Looks up a queue, and catches up with the metadata leader before it returns `NotFound`. A backup takes that
    /// error to mean that the queue was deleted.
    async fn target(&self, queue: &QueueName) -> Result<Arc<QueueTarget>> {
        if self.broker.metadata().queue_target(&queue.vhost, &queue.name).is_none() {
            self.fence().await?;
        }
        let target = self.broker.metadata().queue_target(&queue.vhost, &queue.name);
        Ok(target.ok_or_else(|| warren_broker::error::no_queue(&queue.vhost, &queue.name))?)
    }

    fn is_up(&self, node: NodeId) -> bool {
        node == self.broker.me() || self.broker.queue_transport().is_up(node)
    }

    async fn fence(&self) -> Result<()> {
        Ok(self.broker.metadata().fence(QUEUE_TIMEOUT).await?)
    }
}
