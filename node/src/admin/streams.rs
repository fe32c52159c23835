//! Commands for streams.

use serde_json::json;
use warren_broker::Broker;
use warren_broker::operations::stream::Partition;
use warren_broker::stream::Operation;
use warren_management::streams::{self, Side};
use warren_management::wire::Request;
use warren_management::{Listing, Result, connections, members};
use warren_proto::table::FieldTable;

use super::response::{CommandResult, done, listing, reply, rows};
use super::{OPERATOR, context, invalid, item_timeout, unavailable};

const DEFAULT_PARTITIONS: usize = 3;

pub async fn status(broker: &Broker, request: &Request) -> CommandResult {
    let stream = broker.topology().stream(&request.vhost, request.text("queue")?).await?;
    rows(streams::status(broker, &stream).await)
}

pub async fn restart(broker: &Broker, request: &Request) -> CommandResult {
    let stream = broker.topology().stream(&request.vhost, request.text("queue")?).await?;
    let replicas = streams::status(broker, &stream).await;
    let best = replicas.iter().filter(|replica| replica.role == "replica").min_by_key(|replica| replica.missing_bytes);
    let node = request.non_empty("preferred-leader-node").or(best.map(|replica| replica.node.as_str()));

    // The only replica would win any election, so there is nothing to do while it leads.
    if node.is_none() && matches!(&replicas[..], [only] if only.role == "writer") {
        return done();
    }
    let node = node.ok_or_else(|| unavailable("the stream has no other running replica"))?;
    reply(members::transfer_leadership(broker, OPERATOR, &stream, node).await)
}

pub async fn lost(broker: &Broker, request: &Request) -> CommandResult {
    let stream = broker.topology().stream(&request.vhost, request.text("queue")?).await?;
    rows(broker.router().streams().lost_segments(&stream).await.0)
}

pub async fn discard_lost(broker: &Broker, request: &Request) -> CommandResult {
    let stream = broker.topology().stream(&request.vhost, request.text("queue")?).await?;
    let (lost, certain) = broker.router().streams().lost_segments(&stream).await;
    if !certain && !request.flag("force") {
        return Err(unavailable("a replica that is down may have the data: start it, or give --force"));
    }
    for hole in &lost {
        broker
            .router()
            .call_stream(broker.router().nobody(), &stream, Operation::DiscardSegment(hole.first_offset))
            .await?;
        tracing::warn!(stream = %stream.name, vhost = %stream.vhost, segment = hole.first_offset, "stream segment discarded");
    }
    rows(lost)
}

pub async fn tracking(broker: &Broker, request: &Request) -> CommandResult {
    let stream = broker.topology().stream(&request.vhost, request.text("queue")?).await?;
    let tracking = streams::tracking(broker, &stream).await?;
    rows([("offset", tracking.offsets), ("writer", tracking.writers)].into_iter().flat_map(|(kind, table)| {
        table.into_iter().map(move |(name, value)| json!({"type": kind, "name": name, "tracking_value": value}))
    }))
}

pub async fn reset_offset(broker: &Broker, request: &Request) -> CommandResult {
    let stream = broker.topology().stream(&request.vhost, request.text("stream")?).await?;
    reply(streams::reset_offset(broker, OPERATOR, &stream, request.text("reference")?).await)
}

pub async fn connections(broker: &Broker, request: &Request) -> CommandResult {
    let Listing { items, unresponsive } = connections::list(broker, item_timeout(request)).await;
    let mut items: Vec<_> = items.iter().map(|item| json!(item)).filter(|row| row["protocol"] == "stream").collect();
    items.iter_mut().for_each(|row| row["conn_name"] = row["name"].clone());
    listing(Listing { items, unresponsive }, "nodes")
}

pub async fn clients(broker: &Broker, request: &Request, side: Side) -> CommandResult {
    let (mut items, unresponsive) = streams::clients(broker, side).await;
    items.retain(|client| client.info.vhost == request.vhost);
    listing(Listing { items, unresponsive }, "nodes")
}

fn arguments(request: &Request) -> Result<FieldTable> {
    let mut table = FieldTable::new();
    for option in ["max-length-bytes", "stream-max-segment-size-bytes", "initial-cluster-size"] {
        if let Some(text) = request.non_empty(option) {
            let number = crate::config::value::bytes(text).map_err(|why| invalid(format!("--{option}: {why}")))?;
            table.push(&format!("x-{option}"), i64::try_from(number).unwrap_or(i64::MAX));
        }
    }
    for (option, argument) in [("max-age", "x-max-age"), ("leader-locator", "x-queue-leader-locator")] {
        if let Some(text) = request.non_empty(option) {
            table.push(argument, text);
        }
    }
    Ok(table)
}

pub async fn add_super(broker: &Broker, request: &Request) -> CommandResult {
    let name = request.text("name")?;
    let keys = request.non_empty("binding-keys");
    let count = request.number::<usize>("partitions")?;
    if keys.is_some() && count.is_some() {
        return Err(invalid("give --partitions or --binding-keys, not both"));
    }
    let partitions = Partition::conventional(name, keys, count.unwrap_or(DEFAULT_PARTITIONS))?;
    match broker.topology().super_stream_create(&context(request), name, &partitions, arguments(request)?).await? {
        true => done(),
        false => Err(unavailable("the exchange or one of the streams exists already")),
    }
}

pub async fn delete_super(broker: &Broker, request: &Request) -> CommandResult {
    reply(broker.topology().super_stream_delete(&context(request), request.text("name")?).await)
}
