//! Two operators change a queue's settings through different nodes at once. Each change is harmless, but the two
//! together would drop messages, so one of them has to be refused.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::sleep;
use warren_broker::changes::{Mode, PolicyEdit};
use warren_broker::definitions::{Count, Document, ImportOptions};
use warren_broker::operations::Actor;
use warren_broker::operations::policy::PolicySpec;
use warren_broker::policy::Kind;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, FieldTable, FieldValue};

use crate::clients::{Queue, connect_without_heartbeats as connect, publisher};
use crate::drawn::policy;
use crate::scripts::confirmed;
use crate::world::{Attempt, World};

const MESSAGES: u64 = 5;
/// An import takes longer to plan than the other changes, so each pair also starts this many milliseconds apart.
const HEAD_STARTS_MS: RangeInclusive<i64> = -30..=30;

/// A way to give the queue a limit below its backlog.
#[derive(Debug, Clone, Copy)]
enum Limit {
    Policy,
    Import,
}

/// A way to remove what makes the limit harmless.
#[derive(Debug, Clone, Copy)]
enum Exposure {
    /// Removes `x-overflow = reject-publish`.
    Arguments,
    /// Removes the same argument.
    Import,
    /// Removes a policy that outranks the limit.
    ClearPolicy,
}

async fn import(world: &World, node: usize, definitions: Value) -> Attempt {
    let document = Document::parse(definitions.to_string().as_bytes())?;
    let options = ImportOptions { updates_arguments: true, ..ImportOptions::default() };
    let import = world.operate(node, move |broker| async move {
        broker.import_definitions(&Actor::Operator, document, options, &Count::default()).await
    });
    import.await.map(drop)
}

async fn limit(world: &World, queue: &str, way: Limit) -> Attempt {
    let (name, pattern, definition) = (format!("cap-{queue}"), format!("^{queue}$"), json!({"max-length": 2}));
    match way {
        Limit::Policy => {
            let spec = PolicySpec { vhost: "/".into(), name, pattern, apply_to: "all".into(), priority: 0, definition };
            policy::change(world, 1, Kind::Policy, PolicyEdit::Set(spec), Mode::Safe).await
        }
        Limit::Import => {
            let policy = json!({"vhost": "/", "name": name, "pattern": pattern, "definition": definition});
            import(world, 1, json!({"policies": [policy]})).await
        }
    }
}

async fn expose(world: &World, queue: &str, way: Exposure) -> Attempt {
    match way {
        Exposure::Arguments => {
            let (queue, patch) = (queue.to_owned(), FieldTable::new().with("x-overflow", FieldValue::Void));
            let change = world.operate(2, |broker| async move {
                let target = broker.topology().existing_queue("/", &queue)?;
                broker.set_arguments(&Actor::Operator, &target, &patch, Mode::Safe).await
            });
            change.await.map(drop)
        }
        Exposure::Import => {
            let arguments = json!({"x-queue-type": "quorum", "x-quorum-initial-group-size": 3});
            let queue = json!({"vhost": "/", "name": queue, "durable": true, "arguments": arguments});
            import(world, 2, json!({"queues": [queue]})).await
        }
        Exposure::ClearPolicy => policy::clear(world, 2, Kind::Policy, queue).await,
    }
}

async fn prepare(world: &World, name: &str, exposure: Exposure) -> Attempt {
    let mut queue = Queue::new(name, QueueKind::Quorum, 3);
    match exposure {
        Exposure::Arguments | Exposure::Import => queue = queue.with("x-overflow", "reject-publish"),
        Exposure::ClearPolicy => policy::set(world, name, json!({"max-length": 50})).await?,
    }
    let mut client = connect(0).await?;
    queue.declare(&mut client).await?;
    client.call(ConfirmSelect::default()).await?;
    for _ in 0..MESSAGES {
        publisher::publish(&mut client, "", name, &Bytes::from("order"));
        confirmed(&mut client).await?;
    }
    client.close().await;
    Ok(())
}

async fn race(world: &World, queue: &str, (way, exposure): (Limit, Exposure), head_start_ms: i64) -> Attempt {
    prepare(world, queue, exposure).await?;
    let delay = |ms: i64| sleep(Duration::from_millis(ms.max(0).unsigned_abs()));
    let outcomes = tokio::join!(
        async {
            delay(-head_start_ms).await;
            limit(world, queue, way).await
        },
        async {
            delay(head_start_ms).await;
            expose(world, queue, exposure).await
        },
    );
    sleep(Duration::from_millis(200)).await;

    let ready = world.queue_stats(queue).await?.ready;
    match outcomes {
        _ if ready != MESSAGES => Err(format!("{way:?} and {exposure:?} left {ready} of {MESSAGES} messages").into()),
        (Ok(()), Err(refusal)) | (Err(refusal), Ok(())) if refusal.to_string().contains("needs --force") => Ok(()),
        outcomes => Err(format!("{way:?} and {exposure:?} ended with {outcomes:?}").into()),
    }
}

/// Races each way to set a limit against each way to expose the queue to it. Names every pair that fails.
pub async fn all_pairs(world: &World) -> Attempt {
    let mut failures = Vec::new();
    for way in [Limit::Policy, Limit::Import] {
        for exposure in [Exposure::Arguments, Exposure::Import, Exposure::ClearPolicy] {
            for head_start_ms in HEAD_STARTS_MS.step_by(3) {
                let queue = format!("{way:?}-{exposure:?}-{head_start_ms}");
                if let Err(failure) = race(world, &queue, (way, exposure), head_start_ms).await {
                    failures.push(failure.to_string());
                    break;
                }
            }
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(format!("{} pairs: {}", failures.len(), failures.join("; ")).into()) }
}
