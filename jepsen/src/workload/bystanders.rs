//! The clients that every run has beside its workloads: one on each node, with a classic queue on that node.
//!
//! They have a virtual host of their own, so that no imported policy mirrors their queues or removes their messages.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lapin::types::FieldTable;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::caller::{Caller, Failure};
use super::{Broken, OperationError, Workload, hosts, queues};
use crate::check::neighbours::{LIMIT_NS, ROUND_TRIP, WORKLOAD};
use crate::client::amqp::{self, Nack, PublishResult, Session, SessionError, Settlement};
use crate::cluster::Node;
use crate::context::Context;
use crate::host::NodeIndex;

const VHOST: &str = "jepsen-bystanders";
/// The pause between two round trips.
const PAUSE: Duration = Duration::from_millis(250);
/// Longer than the checker allows, and shorter than the session's own limits, so that silence is not taken for an error.
const ROUND_TRIP_LIMIT: Duration = Duration::from_nanos(LIMIT_NS + 1_000_000_000);
/// The limit for each step of the set-up.
const SET_UP_LIMIT: Duration = Duration::from_secs(30);

/// The bystanders of a cluster.
pub struct Bystanders {
    nodes: usize,
}

impl Bystanders {
    /// One for each of the first `nodes` nodes.
    pub fn new(nodes: usize) -> Self {
        Bystanders { nodes }
    }
}

async fn create_vhost(context: &Context, node: &Node) -> io::Result<()> {
    node.run("ctl", &["add_vhost", VHOST], SET_UP_LIMIT).await?;
    node.run("ctl", &["set_permissions", "-p", VHOST, "guest", ".*", ".*", ".*"], SET_UP_LIMIT).await?;

    // The user's configuration may give every new virtual host limits and operator policies.
    if context.options.config.is_some() || !context.options.node_setting.is_empty() {
        node.run("ctl", &["clear_vhost_limits", "-p", VHOST], SET_UP_LIMIT).await?;
        for policy in node.rows("ctl", &["list_operator_policies", "-p", VHOST], SET_UP_LIMIT).await? {
            let name = policy["name"].as_str().unwrap_or_default();
            node.run("ctl", &["clear_operator_policy", "-p", VHOST, name], SET_UP_LIMIT).await?;
        }
    }

    // A bystander must need no other node, so its queue has no replicas.
    hosts::keep_on_one_node(node, VHOST, "one-copy", ".*").await
}

async fn connect(context: &Context, node: NodeIndex) -> Result<Session, SessionError> {
    let session = Session::open_in(context.cluster.node(node).amqp(), VHOST).await?;
    session.confirm().await?;
    Ok(session)
}

async fn declare(session: &Session, node: NodeIndex) -> Result<(), SessionError> {
    let mut arguments = FieldTable::default();
    queues::set_text(&mut arguments, "x-queue-type", "classic");
    queues::set_text(&mut arguments, "x-queue-leader-locator", "client-local");
    session.declare(&queues::name(WORKLOAD, node), arguments).await
}

/// Publishes a message and takes it out again. Returns the session for the next round trip.
async fn round_trip(
    context: &Context,
    node: NodeIndex,
    session: Option<Session>,
    value: &str,
) -> Result<Session, Failure> {
    let session = match session {
        Some(session) => session,
        None => connect(context, node).await.map_err(Failure::certain)?,
    };
    let queue = queues::name(WORKLOAD, node);

    let confirm = session.publish(&queue, value, SET_UP_LIMIT).await.map_err(Failure::certain)?;
    match amqp::outcome(confirm, Nack::SaysNothing, SET_UP_LIMIT).await {
        PublishResult::Confirmed => {}
        PublishResult::Unknown(why) => return Err(Failure::certain(why)),
        PublishResult::Refused(why) => {
            // The queue is gone if its node was wiped. It is declared only then, since that needs the metadata.
            declare(&session, node).await.map_err(Failure::certain)?;
            return Err(Failure::certain(why));
        }
    }

    // Messages of round trips that failed come first.
    while let Some(delivery) = session.get(&queue).await.map_err(Failure::certain)? {
        amqp::settle(&delivery, Settlement::Ack).await.map_err(Failure::certain)?;
        if delivery.data == value.as_bytes() {
            return Ok(session);
        }
    }
    Err(Failure::certain("its queue lacks the message that was just confirmed"))
}

impl Workload for Bystanders {
    fn name(&self) -> &'static str {
        WORKLOAD
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let created = create_vhost(context, context.cluster.node(0)).await;
            created.map_err(|error| Broken::SetUp { workload: WORKLOAD, reason: error.to_string() })?;

            // The other nodes learn of the virtual host a moment later.
            let deadline = Instant::now() + SET_UP_LIMIT;
            for node in 0..self.nodes {
                while let Err(error) = async { declare(&connect(context, node).await?, node).await }.await {
                    if Instant::now() > deadline {
                        return Err(Broken::Declare(error));
                    }
                    sleep(PAUSE).await;
                }
            }
            Ok(())
        })
    }

    fn processes(&self, _: usize) -> usize {
        self.nodes
    }

    fn process(&self, context: Arc<Context>, node: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut caller = Caller::new(&context, WORKLOAD, node);
            caller.node = node;
            let mut session = None;
            let mut counter = 0_u64;
            while context.rest(PAUSE).await {
                counter += 1;
                let value = format!("{node}-{counter}");
                let told = json!({"value": value});
                caller.invoke(ROUND_TRIP, &told);

                let ended = timeout(ROUND_TRIP_LIMIT, round_trip(&context, node, session.take(), &value)).await;
                match ended.unwrap_or_else(|_| Err(Failure::unknown("no answer"))) {
                    Ok(kept) => {
                        caller.ok(ROUND_TRIP, told);
                        session = Some(kept);
                    }
                    Err(failure) => caller.failed(ROUND_TRIP, told, &failure),
                }
            }
            if let Some(session) = session {
                session.close().await;
            }
        })
    }

    /// The workloads' own probes show that each node has recovered.
    fn probe<'a>(&'a self, _: &'a Arc<Context>, _: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async { Ok(()) })
    }

    fn finish<'a>(&'a self, _: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async { Ok(()) })
    }
}
