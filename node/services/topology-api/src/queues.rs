//! `/queues/NAME` and `/queues/NAME/messages`.

use warren_broker::access::Resource;
use warren_broker::error::{Missing, no_queue};
use warren_broker::node::QUEUE_TIMEOUT;
use warren_broker::operations::{Context, QueueSpec};
use warren_broker::{Broker, BrokerError};
use warren_metastore::projections::QueueTarget;
use warren_proto::ids::NodeId;
use warren_proto::table::{FieldTable, FieldValue};

use crate::fields::{Fields, check_text_argument};
use crate::target::Target;
use crate::{ApiError, Document, Response};

const QUEUE_TYPE: &str = "x-queue-type";
/// Bounds a declare whose queue is deleted again and again before it can be described.
const DECLARE_ATTEMPTS: usize = 32;

#[warren_env::boxed]
pub async fn declare(broker: &Broker, caller: &Context, name: String, body: FieldTable) -> Result<Response, ApiError> {
    let fields = Fields::new("queue", body, &["durable", "exclusive", "auto_delete", "arguments"])?;
    let mut spec = QueueSpec {
        name: name.clone(),
        passive: false,
        durable: fields.flag("durable", true)?,
        exclusive: fields.flag("exclusive", false)?,
        auto_delete: fields.flag("auto_delete", false)?,
        nowait: false,
        arguments: fields.arguments()?,
    };
    check_text_argument(&spec.arguments, "x-dead-letter-exchange")?;
    if name.is_empty() {
        return Err(ApiError::BadRequest("the queue name is empty".into()));
    }
    if name.starts_with("amq.") {
        return Err(ApiError::reserved("queue", &name, &caller.vhost));
    }
    if spec.arguments.get(QUEUE_TYPE).and_then(FieldValue::as_str) == Some("") {
        spec.arguments.remove(QUEUE_TYPE);
    }

    // Retry if a concurrent delete removes the queue, so that the declare takes effect after that delete.
    for _ in 0..DECLARE_ATTEMPTS {
        match declare_once(broker, caller, &spec).await {
            Err(ApiError::NotFound(_)) => {}
            outcome => return outcome,
        }
    }
    Err(ApiError::Unavailable(format!("queue '{name}' in vhost '{}' keeps being deleted", caller.vhost)))
}

async fn declare_once(broker: &Broker, caller: &Context, spec: &QueueSpec) -> Result<Response, ApiError> {
    let name = &spec.name;
    let declared = broker.topology().queue_declare_waiting(caller, spec.clone()).await;
    let target = broker.metadata().queue_target(&caller.vhost, name);
    if let (Err(BrokerError::PreconditionFailed(_)), None) = (&declared, &target) {
        // The queue was not created. Repeat the checks of its flags and of the queue limit, which have their own status
        // codes. Only bad arguments are reported as a conflict.
        spec.check_flags(&caller.vhost).map_err(ApiError::in_body)?;
        broker
            .topology()
            .check_queue_limit(&caller.vhost, name)
            .map_err(|error| ApiError::Forbidden(error.to_string()))?;
    }
    let status = if declared.map_err(absent)?.created { 201 } else { 200 };
    let target = target.ok_or_else(|| no_queue(&caller.vhost, name))?;
    Ok(Response { status, body: describe(broker, &target).await?, location: None })
}

#[warren_env::boxed]
pub async fn get(broker: &Broker, caller: &Context, name: &str) -> Result<Response, ApiError> {
    broker.access().check_any(&caller.user, &caller.vhost, Resource::Queue(name)).await?;
    if let Some(address) = broker.reply_addresses().reply_address(&caller.vhost, name.as_bytes())
        && broker.reply_addresses().has_requester(&address).await
    {
        return Ok(Response::ok(describe_reply_address(caller, name)));
    }
    let metadata = broker.metadata();
    let target = metadata.find(|| metadata.queue_target(&caller.vhost, name)).await;
    let target = target.ok_or_else(|| no_queue(&caller.vhost, name))?;
    describe(broker, &target).await.map(Response::ok)
}

pub async fn delete(broker: &Broker, caller: &Context, name: &str, target: &Target<'_>) -> Result<Response, ApiError> {
    let if_unused = target.flag("if_unused")?;
    let if_empty = target.flag("if_empty")?;
    match broker.topology().queue_delete(caller, name, if_unused, if_empty).await {
        Err(BrokerError::NotFound(_)) if broker.metadata().queue(&caller.vhost, name).is_none() => Ok(message_count(0)),
        Err(BrokerError::NotFound(missing)) if matches!(*missing, Missing::Queue { .. }) => Ok(message_count(0)),
        deleted => deleted.map(message_count).map_err(absent),
    }
}

#[warren_env::boxed]
pub async fn purge(broker: &Broker, caller: &Context, name: &str) -> Result<Response, ApiError> {
    Ok(message_count(broker.topology().queue_purge(caller, name).await?))
}

/// The broker reports a queue whose node is down as not found, but it does exist.
fn absent(error: BrokerError) -> ApiError {
    match &error {
        BrokerError::NotFound(missing) if !matches!(**missing, Missing::Queue { .. }) => ApiError::in_body(error),
        _ => error.into(),
    }
}

fn message_count(count: u64) -> Response {
    Response::ok(Document::Object(vec![("message_count", Document::U64(count))]))
}

async fn describe(broker: &Broker, target: &QueueTarget) -> Result<Document, ApiError> {
    let stats = broker.queue_stats(target, QUEUE_TIMEOUT).await.map_err(absent)?;
    let leader = broker.router().locate_leader(target, QUEUE_TIMEOUT).await;
    let queue = target.record();
    let nodes = broker.metadata().nodes();
    let name_of = |id: NodeId| nodes.iter().find(|node| node.id == id).map(|node| node.name.to_string());
    let home = queue.location().is_local().then_some(queue.home);
    let replicas = queue.members.iter().map(|member| member.node).chain(home).filter_map(name_of);
    let mut fields = vec![
        ("name", Document::text(&queue.name)),
        ("vhost", Document::text(&queue.vhost)),
        ("durable", Document::Bool(queue.durable)),
        ("auto_delete", Document::Bool(queue.auto_delete)),
        ("exclusive", Document::Bool(queue.exclusive_owner.is_some())),
        ("type", Document::text(queue.kind.name())),
        ("arguments", Document::arguments(&queue.arguments)),
        ("message_count", Document::U64(stats.ready)),
        ("consumer_count", Document::U32(stats.consumers.len() as u32)),
        ("replicas", Document::Texts(replicas.collect())),
    ];
    fields.extend(leader.and_then(name_of).map(|name| ("leader", Document::Text(name))));
    Ok(Document::Object(fields))
}

/// Responders ask for this to learn whether the requester is still there.
fn describe_reply_address(caller: &Context, name: &str) -> Document {
    Document::Object(vec![
        ("name", Document::text(name)),
        ("vhost", Document::text(&caller.vhost)),
        ("durable", Document::Bool(false)),
        ("auto_delete", Document::Bool(true)),
        ("exclusive", Document::Bool(true)),
        ("type", Document::text("rabbit_volatile_queue")),
        ("arguments", Document::arguments(&[])),
        ("message_count", Document::U64(0)),
        ("consumer_count", Document::U32(1)),
    ])
}
