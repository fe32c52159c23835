//! An exchange link. At the upstream it keeps a queue, fed by an internal exchange that is bound to the upstream
//! exchange with copies of the downstream's bindings.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use warren_broker::error::no_exchange;
use warren_client::Uri;
use warren_metastore::projections::ExchangeView;
use warren_metastore::records::{Binding, ExchangeKind};
use warren_proto::amqp091::{
    ExchangeBind, ExchangeDeclare, ExchangeDelete, ExchangeUnbind, FieldTable, FieldValue, Method, ShortStr,
};

use super::hops::{Hop, Site};
use super::{INTERNAL_PURPOSE, RECEIVED_FROM, Upstream, remembered};
use crate::end::topology::{bind, check_exchange, check_queue, durable_queue, exists, short};
use crate::end::{self, End, Protocol, Subscription};
use crate::error::Result;
use crate::former::{self, Owner};
use crate::job::{Key, hash};
use crate::pump::{Pump, Transform};
use crate::rebinding;
use crate::refusals::OnRefusal;
use crate::rewrite;
use crate::sharing;
use crate::worker::{Pumps, Worker};

/// Interval between checks for changed bindings.
const BINDING_POLL: Duration = Duration::from_millis(250);
/// Bytes of the queue's name, at most. The internal exchange's has two more.
const MAX_QUEUE_NAME: usize = 253;

/// Routing keys with encoded arguments.
type Bindings = HashSet<(Arc<[u8]>, Arc<[u8]>)>;

/// Runs until the connection fails. Returns `Ok` if the cluster was renamed, which calls for another queue.
#[warren_env::boxed]
pub async fn run(worker: &Worker, upstream: &Upstream, pumps: &mut Pumps) -> Result {
    let (mut source, uri) = end::connect(worker, Protocol::Amqp091, &upstream.uris).await?;
    let hop = hop(worker, upstream, &*source, &uri);
    if uri.given.address && hop.upstream == hop.downstream {
        tracing::warn!(worker = %worker.key, "upstream has this cluster's name: messages may be dropped as cycles");
    }

    // Look for another cluster's link first. This link would replace its bindings, and later retire its queue.
    let queue = queue_name(&worker.key, &worker.link_name(), &uri);
    if must_be_alone(worker, &uri, &queue, upstream) {
        sharing::await_unused(worker, &mut *source, &queue).await?;
    }

    // Record the queue before declaring it, so that no crash leaves a queue that the cluster does not know of.
    remembered::remember(worker, upstream, &uri, &queue).await?;

    let (view, bindings) = read_bindings(worker)?;
    let mirror = Mirror { worker, uri: &uri, hop: hop.clone(), queue: queue.clone(), view, bindings };
    mirror.declare(&mut *source, upstream).await?;
    let internal = mirror.rebuild(&mut *source).await?;
    let pump = pumps.forward.insert(new_pump(worker, upstream, source, &uri, &worker.key.source, hop)?);
    let mut link = Link { upstream, mirror, internal, pump, is_subscribed: false };

    let report_started = || worker.started([("uri".into(), uri.to_string())]);
    let predecessors = former::predecessors(worker, &queue);
    if !predecessors.is_empty() {
        report_started();
        if link.serve(former::retire_first(worker, upstream, &predecessors, &mut pumps.second)).await?
            == Served::Renamed
        {
            return Ok(());
        }
    }
    link.subscribe().await?;
    report_started();

    let upkeep = async {
        former::retire_all(worker, Owner::Link(upstream), &mut pumps.second).await;
        std::future::pending::<()>().await;
    };
    link.serve(upkeep).await.map(drop)
}

/// Whether a second consumer of the link's queue would be a stranger. A queue inside this cluster has no such rival, and
/// two upstreams with one address share their queue on purpose.
fn must_be_alone(worker: &Worker, uri: &Uri, queue: &str, upstream: &Upstream) -> bool {
    !Protocol::Amqp091.is_local(uri)
        && !remembered::is_used_by(worker, &remembered::other_links(worker), queue, &upstream.uris)
}

/// A link whose queue is declared and bound.
struct Link<'a> {
    upstream: &'a Upstream,
    mirror: Mirror<'a>,
    /// The internal exchange that feeds the queue.
    internal: String,
    pump: &'a mut Pump,
    is_subscribed: bool,
}

#[derive(PartialEq)]
enum Served {
    WorkDone,
    Renamed,
}

impl Link<'_> {
    async fn subscribe(&mut self) -> Result {
        let upstream = self.upstream;
        let tag = upstream.tag(&self.mirror.worker.key.upstream);
        let arguments = FieldTable::new();
        let subscription =
            Subscription { queue: &self.mirror.queue, tag: &tag, prefetch: upstream.prefetch, arguments: &arguments };
        self.pump.source.subscribe(&subscription).await?;
        self.is_subscribed = true;
        self.check_alone().await
    }

    async fn check_alone(&mut self) -> Result {
        let Mirror { worker, uri, queue, .. } = &self.mirror;
        if self.is_subscribed && must_be_alone(worker, uri, queue, self.upstream) {
            sharing::check_alone(&mut *self.pump.source, queue).await?;
        }
        Ok(())
    }

    /// Forwards messages and mirrors bindings until `work` is done, or the cluster is renamed.
    async fn serve(&mut self, work: impl Future<Output = ()>) -> Result<Served> {
        let worker = self.mirror.worker;
        let mut work = pin!(work);
        let mut poll = tokio::time::interval(BINDING_POLL);
        poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        let mut rebind_at = rebinding::next(self.mirror.bindings.len());
        let mut check_at = sharing::next_check();
        loop {
            tokio::select! {
                () = &mut work => return Ok(Served::WorkDone),
                turned = self.pump.turn() => turned?,
                _ = poll.tick() => {
                    // After a rename, leave the queue only if it is recorded. Nothing would ever drain an unrecorded
                    // queue.
                    let is_renamed = worker.cluster_name() != self.mirror.hop.downstream.cluster;
                    if is_renamed && remembered::is_current(worker, &self.mirror.queue) {
                        return Ok(Served::Renamed);
                    }
                    if check_at <= Instant::now() {
                        self.check_alone().await?;
                        check_at = sharing::next_check();
                    }
                    self.mirror.update(&mut *self.pump.source, &self.internal).await?;
                    if rebind_at <= Instant::now() {
                        self.pump.source.apply(self.mirror.copies(&self.internal).collect()).await?;
                        rebind_at = rebinding::next(self.mirror.bindings.len());
                    }
                }
            }
            if self.is_subscribed {
                worker.follow(self.pump);
            }
        }
    }
}

/// The hop from the broker that `source` is connected to.
fn hop(worker: &Worker, upstream: &Upstream, source: &dyn End, uri: &Uri) -> Hop {
    let cluster =
        source.server_properties().get("cluster_name").and_then(FieldValue::as_str).unwrap_or_default().to_owned();
    Hop {
        upstream: Site { cluster, vhost: uri.vhost.clone() },
        downstream: Site { cluster: worker.cluster_name(), vhost: worker.key.vhost.clone() },
        max_hops: upstream.max_hops,
    }
}

/// A pump for the messages of the upstream's `exchange`.
pub fn open_pump(
    worker: &Worker,
    upstream: &Upstream,
    source: Box<dyn End>,
    uri: &Uri,
    exchange: &str,
) -> Result<Pump> {
    let hop = hop(worker, upstream, &*source, uri);
    new_pump(worker, upstream, source, uri, exchange, hop)
}

fn new_pump(
    worker: &Worker,
    upstream: &Upstream,
    source: Box<dyn End>,
    uri: &Uri,
    exchange: &str,
    hop: Hop,
) -> Result<Pump> {
    let transform = transform(worker, upstream, uri, exchange, hop);
    let mut pump = Pump::new(worker, source, end::downstream(worker)?, upstream.ack_mode, transform);
    pump.on_refusal = OnRefusal::Wait;
    Ok(pump)
}

/// The two names between which the exchange that feeds `queue` alternates.
pub fn internal_exchanges(queue: &str) -> [String; 2] {
    ["A", "B"].map(|suffix| format!("{queue} {suffix}"))
}

/// The name of a link's queue at the upstream, while its [link name](Worker::link_name) is `cluster`.
pub(super) fn queue_name(key: &Key, cluster: &str, uri: &Uri) -> String {
    let mut name = format!("federation: {} -> {cluster}", key.source);
    if uri.vhost != key.vhost {
        name = format!("{name}:{}:{}", key.vhost, key.name);
    } else if key.source != key.name {
        name = format!("{name}:{}", key.name);
    }
    if name.len() <= MAX_QUEUE_NAME {
        return name;
    }
    format!("{}{:016x}", &name[..name.floor_char_boundary(MAX_QUEUE_NAME - 16)], hash(0, name.as_bytes()))
}

fn transform(worker: &Worker, upstream: &Upstream, uri: &Uri, source: &str, hop: Hop) -> Transform {
    let entry = hop.upstream.entry().with("uri", uri.to_string()).with("exchange", source);
    let exchange = worker.key.name.clone();
    let trust_user_id = upstream.trust_user_id;
    Box::new(move |delivery| {
        let mut forwards = false;
        let message = rewrite::properties(delivery.message, |properties| {
            properties.user_id.take_if(|_| !trust_user_id);
            let headers = properties.headers.get_or_insert_default();
            forwards = hop.forwards(headers);
            rewrite::prepend(headers, RECEIVED_FROM, entry.clone().with("redelivered", delivery.redelivered));
        })?;
        Ok(forwards.then(|| message.readdressed(&exchange, message.routing_key())))
    })
}

fn read_bindings(worker: &Worker) -> Result<(Arc<ExchangeView>, Bindings)> {
    let view = worker.broker.metadata().projections().load();
    let key = &worker.key;
    let exchange = view.exchange(&key.vhost, &key.name).ok_or_else(|| no_exchange(&key.vhost, &key.name))?;
    let bindings = Binding::list_from(view.tree(), &key.vhost, &key.name)?;
    Ok((Arc::clone(exchange), bindings.into_iter().map(|binding| (binding.key, binding.arguments)).collect()))
}

/// The link's topology at the upstream.
struct Mirror<'a> {
    worker: &'a Worker,
    uri: &'a Uri,
    hop: Hop,
    queue: String,
    /// The downstream exchange when `bindings` were read. A change to them replaces it.
    view: Arc<ExchangeView>,
    bindings: Bindings,
}

impl Mirror<'_> {
    async fn declare(&self, end: &mut dyn End, upstream: &Upstream) -> Result {
        let name = &self.worker.key.source;
        let like = self.view.record();
        if !exists(end, check_exchange(name)).await? {
            let arguments = FieldTable::decode_bare(&like.arguments).unwrap_or_default();
            let declare = ExchangeDeclare {
                exchange: short(name),
                kind: short(like.kind.name()),
                durable: like.durable,
                auto_delete: like.auto_delete,
                arguments,
                ..Default::default()
            };
            end.apply(vec![declare.into()]).await?;
        }
        match end.apply(vec![durable_queue(&self.queue, upstream.queue_arguments.clone()).into()]).await {
            Err(error) if error.is_precondition_failed() && exists(end, check_queue(&self.queue)).await? => {
                tracing::warn!(worker = %self.worker.key, %error, "upstream queue keeps its arguments until it is deleted");
                Ok(())
            }
            other => other.map(drop),
        }
    }

    /// Replaces the internal exchange, whose bindings cannot be listed, and returns the new one's name. The old one
    /// is deleted last, so that no message is missed.
    async fn rebuild(&self, end: &mut dyn End) -> Result<String> {
        let [a, b] = internal_exchanges(&self.queue);
        if !exists(end, check_exchange(&a)).await? {
            return self.switch(end, &b, &a).await.map(|()| a);
        }
        if exists(end, check_exchange(&b)).await? {
            // Both exchanges exist, so an earlier switch was interrupted. Either may lack bindings, so complete `a`
            // first.
            self.switch(end, &b, &a).await?;
        }
        self.switch(end, &a, &b).await.map(|()| b)
    }

    async fn switch(&self, end: &mut dyn End, old: &str, new: &str) -> Result {
        if !exists(end, check_exchange(new)).await? {
            self.declare_internal(end, new).await?;
        }
        let mut methods = vec![bind(new, "", &self.queue)];
        methods.extend(self.copies(new));
        methods.push(ExchangeDelete { exchange: short(old), ..Default::default() }.into());
        end.apply(methods).await.map(drop)
    }

    /// An upstream without federation gets a fanout. The link checks the hops too, so that only costs traffic.
    async fn declare_internal(&self, end: &mut dyn End, name: &str) -> Result {
        let declare = |kind: &str| ExchangeDeclare {
            exchange: short(name),
            kind: short(kind),
            durable: true,
            auto_delete: true,
            internal: true,
            arguments: self.hop.exchange_arguments().with(INTERNAL_PURPOSE, "federation"),
            ..Default::default()
        };
        // Try the exchange type on a separate connection, because RabbitMQ 3 closes the connection if it does not know
        // the type.
        if let Ok((mut probe, _)) = end::connect(self.worker, Protocol::Amqp091, std::slice::from_ref(self.uri)).await {
            let declared = probe.apply(vec![declare("x-federation-upstream").into()]).await.is_ok();
            let _ = timeout(self.worker.settings.exchange_shutdown.close_timeout, probe.close()).await;
            if declared {
                return Ok(());
            }
        }
        end.apply(vec![declare(ExchangeKind::Fanout.name()).into()]).await.map(drop)
    }

    /// The methods that bind the `internal` exchange as the downstream's is bound.
    fn copies(&self, internal: &str) -> impl Iterator<Item = Method> {
        self.bindings.iter().filter_map(move |(key, arguments)| self.copy(internal, key, arguments)).map(Method::from)
    }

    fn copy(&self, internal: &str, key: &[u8], arguments: &[u8]) -> Option<ExchangeBind> {
        let arguments = self.hop.propagate(&self.worker.key.name, FieldTable::decode_bare(arguments).ok()?)?;
        Some(ExchangeBind {
            destination: short(internal),
            source: short(&self.worker.key.source),
            routing_key: ShortStr::truncated_raw(key),
            arguments,
            ..Default::default()
        })
    }

    async fn update(&mut self, end: &mut dyn End, internal: &str) -> Result {
        let metadata = self.worker.broker.metadata();
        let key = &self.worker.key;
        if metadata
            .projections()
            .peek()
            .exchange(&key.vhost, &key.name)
            .is_none_or(|view| Arc::ptr_eq(view, &self.view))
        {
            return Ok(());
        }
        let (view, bindings) = read_bindings(self.worker)?;
        let mut methods = Vec::new();
        for (key, arguments) in bindings.difference(&self.bindings) {
            methods.extend(self.copy(internal, key, arguments).map(Method::from));
        }
        for (key, arguments) in self.bindings.difference(&bindings) {
            methods.extend(self.copy(internal, key, arguments).map(unbind));
        }
        (self.view, self.bindings) = (view, bindings);
        end.apply(methods).await.map(drop)
    }
}

fn unbind(ExchangeBind { destination, source, routing_key, arguments, .. }: ExchangeBind) -> Method {
    ExchangeUnbind { destination, source, routing_key, arguments, ..Default::default() }.into()
}
