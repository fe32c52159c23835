//! Commands for queues and their replicas.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use warren_broker::Broker;
use warren_broker::error::not_for_streams;
use warren_broker::operations::admin::DeleteConditions;
use warren_broker::replicas::InitialRole;
use warren_management::attention::{self, Scope, Thresholds};
use warren_management::members::{Bulk, QueueOutcome, Safety, Strategy};
use warren_management::messages::{self, Rendering};
use warren_management::queues::{self, Detail, Filter, QueueCounts, Selector};
use warren_management::wire::Request;
use warren_management::{Process, Progress, Result, groups, rebalance};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::QueueKind;
use warren_proto::ids::NodeId;

use super::dispatch::Call;
use super::response::{
    CommandResult, Response, listing, rows, rows_with_document, rows_with_error, rows_with_warnings, value,
};
use super::{OPERATOR, ZONE_COLUMN, context, invalid, item_timeout, operation_timeout, unavailable};

/// Bytes of a payload that `peek` shows.
const PEEK_BYTES: usize = 64;

pub async fn list(process: &dyn Process, request: &Request) -> CommandResult {
    let broker = process.broker()?;
    let flags = [("local", Filter::Local), ("online", Filter::Online), ("offline", Filter::Offline)];
    let filters: Vec<Filter> = flags.iter().filter(|(flag, _)| request.flag(flag)).map(|(_, filter)| *filter).collect();
    let live = request.wants("state") || request.columns.iter().any(|column| QueueCounts::has_column(column));
    let detail = if live { Detail::Counts(item_timeout(request)) } else { Detail::Metadata };
    let mut found = queues::list(broker, &request.vhost, &filters, detail).await?;
    if request.wants("leader") || request.wants("pid") {
        queues::find_leaders(broker, &request.vhost, &mut found.items, item_timeout(request)).await;
    }
    queues::add_statistics(process, &request.vhost, &request.columns, &mut found.items).await?;
    listing(found, "queues")
}

pub async fn attention(process: &dyn Process, request: &Request) -> CommandResult {
    let thresholds = Thresholds::parse(|name| request.number(&name.replace('_', "-")))?;
    let global = request.flag("global");
    if !global {
        process.broker()?.accounts().existing_vhost(&request.vhost)?;
    }
    let selects = |vhost: &str| global || vhost == request.vhost;
    let found = attention::list(process, Scope::Vhosts(&selects), thresholds, attention::Reader::Operator).await?;
    let warning = |node: &String| format!("the findings of {node} are missing: it is down or slow");
    rows_with_warnings(found.items, found.unresponsive.iter().map(warning).collect())
}

/// The members of a queue, with their zones if it is spread over any.
pub async fn quorum_status(broker: &Broker, queue: &QueueTarget, timeout: Duration) -> CommandResult {
    let zones = broker.placer().zones(queue);
    let members = groups::quorum_status(broker, queue, timeout).await?.into_iter().map(|member| {
        let mut row = json!(member);
        if let Some(zone) = zones.of(NodeId::of_name(&member.node)) {
            row[ZONE_COLUMN] = zone.into();
        }
        row
    });
    rows(members)
}

pub async fn purge(call: Call<'_>) -> CommandResult {
    let broker = call.broker()?;
    if call.rehearsal.is_some() {
        let queue = call.queue()?;
        broker.topology().check_purgeable(&queue)?;
        if queue.kind == QueueKind::Stream {
            return Err(not_for_streams("queue.purge", &queue.vhost, &queue.name).into());
        }
        let ready = broker.queue_stats(&queue, call.timeout()).await?.ready;
        return value(json!({"warnings": [format!("{ready} ready messages would be dropped")]}));
    }

    let messages = broker.topology().purge_queue_as(OPERATOR, call.vhost(), call.arg("queue")?).await?;
    value(json!({"messages": messages}))
}

/// One ready message, under the keys that rabbitmq-queues gives its parts. The first has position 1.
pub async fn peek(broker: &Broker, request: &Request) -> CommandResult {
    let offset = request.number::<usize>("position")?.and_then(|position| position.checked_sub(1));
    let offset = offset.ok_or_else(|| invalid("position value must be a positive integer"))?;
    let rendering = Rendering { base64: false, truncate: PEEK_BYTES };
    let found = messages::peek(broker, &context(request), request.text("queue")?, offset, 1, rendering).await?.pop();
    let found = found.ok_or_else(|| unavailable("Target queue does not have a message at that position"))?;
    let mut parts = found["properties"].as_object().cloned().unwrap_or_default();
    if let Some(Value::Object(headers)) = parts.remove("headers") {
        parts.extend(headers.into_iter().map(|(name, value)| (format!("header.{name}"), value)));
    }
    parts.insert("exchange".to_owned(), found["exchange"].clone());
    parts.insert("routing_keys".to_owned(), json!([found["routing_key"]]));
    parts.insert(format!("payload (max {PEEK_BYTES} bytes)"), found["payload"].clone());
    if found["payload_encoding"] == "base64" {
        parts.insert("payload_encoding".to_owned(), "base64".into());
    }
    let document = json!({"result": "ok", "message": parts});
    rows_with_document(parts.iter().map(|(key, value)| json!({"keys": key, "values": value})), document)
}

pub async fn delete(call: Call<'_>) -> CommandResult {
    let request = call.request;
    let broker = call.broker()?;
    let conditions = DeleteConditions {
        if_empty: request.flag("if-empty"),
        needs_all_replicas: false,
        if_unused: request.flag("if-unused"),
    };
    let name = request.text("queue")?;
    if call.rehearsal.is_some() {
        let (_, stats) =
            broker.topology().check_deletion(OPERATOR, &request.vhost, name, conditions, call.timeout()).await?;
        let count = stats.map_or("any".to_owned(), |stats| stats.messages().to_string());
        return value(json!({"warnings": [format!("the queue would be deleted with {count} messages")]}));
    }

    let messages =
        broker.topology().delete_queue_as(OPERATOR, &request.vhost, name, conditions, item_timeout(request)).await?;
    value(json!({"messages": messages}))
}

pub async fn convert(broker: &Broker, queue: &QueueTarget, request: &Request) -> Result<()> {
    check_new_type(request)?;
    queues::convert_to_quorum(broker, OPERATOR, queue, operation_timeout(request)).await
}

pub async fn plan_conversion(broker: &Broker, queue: &QueueTarget, request: &Request) -> CommandResult {
    check_new_type(request)?;
    let warnings = queues::conversion_warnings(broker, queue).await?;
    value(json!({"warnings": warnings}))
}

fn check_new_type(request: &Request) -> Result<()> {
    if request.optional("to") != Some("quorum") {
        return Err(invalid("`--to quorum` is required; it is an ha-mode policy that mirrors a classic queue"));
    }
    Ok(())
}

pub async fn grow(broker: &Arc<Broker>, request: &Request, progress: &Progress) -> CommandResult {
    let node = request.text("member")?;
    let strategy = strategy(request)?;
    let role = role(request)?;
    outcomes(request, bulk(broker, request, progress)?.grow(node, strategy, role).await?)
}

pub async fn grow_to_count(broker: &Arc<Broker>, request: &Request, progress: &Progress) -> CommandResult {
    let strategy = strategy(request)?;
    let role = role(request)?;
    let count = request.number::<usize>("count")?.filter(|count| *count > 0);
    let count = count.ok_or_else(|| invalid("count must be greater than 0"))?;
    outcomes(request, bulk(broker, request, progress)?.grow_to_count(count, strategy, role).await)
}

pub async fn shrink(broker: &Arc<Broker>, request: &Request, progress: &Progress) -> CommandResult {
    outcomes(request, bulk(broker, request, progress)?.shrink(request.text("member")?, safety(request)).await)
}

pub async fn force_shrink(broker: &Arc<Broker>, request: &Request, progress: &Progress) -> CommandResult {
    if !request.flag("i-accept-data-loss") {
        return Err(invalid(
            "messages that only the other replicas hold will be lost, and those replicas are deleted if their nodes \
             return: confirm with --i-accept-data-loss",
        ));
    }
    outcomes(request, bulk(broker, request, progress)?.force_shrink().await)
}

pub async fn force_checkpoint(broker: &Arc<Broker>, request: &Request, progress: &Progress) -> CommandResult {
    // A replica that is down misses the checkpoint, which is only a warning: nothing depends on it.
    match outcomes(request, bulk(broker, request, progress)?.force_snapshot().await)? {
        Response::Partial(rows, error) => Ok(Response::Warned(rows, vec![error.message])),
        response => Ok(response),
    }
}

pub async fn scrub(broker: &Broker, request: &Request) -> CommandResult {
    rows(warren_management::scrub::run(broker, &selector(request)?).await?)
}

pub async fn rebalance(
    broker: &Arc<Broker>,
    request: &Request,
    queue_type: &str,
    progress: &Progress,
) -> CommandResult {
    match queue_type {
        "all" | "classic" | "quorum" | "stream" => rows(
            rebalance::rebalance(broker, OPERATOR, &selector(request)?, operation_timeout(request), progress).await?,
        ),

        other => Err(invalid(format!("type must be `all`, `quorum` or `stream`, not `{other}`"))),
    }
}

pub async fn versions(broker: &Broker, request: &Request) -> CommandResult {
    rows(groups::versions(broker, &selector(request)?).await.into_iter().map(|replica| {
        let mut row = json!(replica);
        row["effective"] = replica.effective.map_or("".into(), Value::from);
        row["supported"] = replica.supported.map(|(from, to)| format!("{from}..{to}")).unwrap_or_default().into();
        row
    }))
}

pub fn role(request: &Request) -> Result<InitialRole> {
    let Some(name) = request.non_empty("membership") else { return Ok(InitialRole::default()) };
    InitialRole::from_name(name)
        .ok_or_else(|| invalid(format!("membership must be promotable, voter or non_voter, not '{name}'")))
}

pub fn safety(request: &Request) -> Safety {
    if request.flag("force") { Safety::Force } else { Safety::KeepMajority }
}

fn strategy(request: &Request) -> Result<Strategy> {
    match request.text("strategy")? {
        "all" => Ok(Strategy::All),
        "even" => Ok(Strategy::Even),
        other => Err(invalid(format!("strategy must be `all` or `even`, not `{other}`"))),
    }
}

pub(super) fn selector(request: &Request) -> Result<Selector> {
    let all = Selector::new(request.optional("vhost-pattern"), request.optional("queue-pattern"))?;
    Ok(match request.optional("type") {
        Some("classic") => all.of_kind(QueueKind::Classic),
        Some("quorum") => all.of_kind(QueueKind::Quorum),
        Some("stream") => all.of_kind(QueueKind::Stream),
        _ => all,
    })
}

fn bulk<'a>(broker: &'a Arc<Broker>, request: &Request, progress: &'a Progress) -> Result<Bulk<'a>> {
    Bulk::new(broker, OPERATOR, &selector(request)?, progress)
}

fn outcomes(request: &Request, outcomes: Vec<QueueOutcome>) -> CommandResult {
    let failed = outcomes.iter().filter(|outcome| outcome.result.is_err()).count();
    let failure =
        (failed > 0).then(|| format!("failed for {failed} of {} queues: see the column `result`", outcomes.len()));
    let incomplete = outcomes.iter().filter(|outcome| matches!(outcome.result, Ok(Some(_)))).count();
    let loss = (incomplete > 0)
        .then(|| format!("{incomplete} queues were reduced to an incomplete copy: see the column `result`"));

    let shown =
        outcomes.into_iter().filter(|outcome| !matches!(outcome.result, Ok(None)) || !request.flag("errors-only"));
    match failure {
        Some(failure) => {
            rows_with_error(shown, Some(unavailable([failure].into_iter().chain(loss).collect::<Vec<_>>().join("\n"))))
        }
        None => rows_with_warnings(shown, Vec::from_iter(loss)),
    }
}
