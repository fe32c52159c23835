//! Queues that live as long as somebody uses them: exclusive ones, and auto-delete ones with one consumer. Each client
//! owns one at a time, by a connection of its own, which lasts until the client ends it or the network does.
//!
//! At the end, queues whose owners still live must be there on every node, and serve their owners; those whose owners
//! are gone must go.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use lapin::options::{BasicConsumeOptions, BasicPublishOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Connection, Consumer};
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::caller::{Caller, Failure};
use super::session::{self, LIMIT, failure, texts};
use super::{Broken, OperationError, Workload};
use crate::context::Context;
use crate::host::NodeIndex;
use crate::run::stalls::{self, Limit};

const PREFIX: &str = "jepsen.exclusive.";
/// How long an owner keeps its queue, in ms.
const LIFE: std::ops::Range<u64> = 2_000..60_000;
/// One client in so many keeps its queue for as long as it may, however long its node is cut off.
const FAITHFUL: usize = 4;
/// Longer than any run.
const LONGER_THAN_A_RUN: Duration = Duration::from_secs(86_400);
/// Pause between two messages of an owner to itself.
const MESSAGE_PAUSE: Duration = Duration::from_millis(500);
/// How long an owner waits for a message to itself at the end.
const MESSAGE_LIMIT: Duration = Duration::from_secs(10);
/// How long the owner of a queue that is not there may wait until it is told.
const TOLD_LIMIT: Duration = Duration::from_secs(30);
/// How long a queue may be there without its owner.
const GONE_LIMIT: Duration = Duration::from_secs(60);
/// Longest time for a node's list of queues.
const LIST_LIMIT: Duration = Duration::from_secs(10);

/// Queues with owners.
#[derive(Default)]
pub struct Exclusive {
    /// Whose clients were stopped while they lived.
    living: Mutex<Vec<Owner>>,
    /// Names whose owners are gone, or never knew whether they had them.
    ended: Mutex<BTreeSet<String>>,
    /// Auto-delete queues that may have been declared without ever getting their consumer.
    unconsumed: Mutex<Vec<String>>,
}

/// A client with its queue.
struct Owner {
    name: String,
    caller: Caller,
    connection: Connection,
    channel: Channel,
    consumer: Consumer,
}

/// Why an owner stopped looking at its queue.
enum Because {
    /// Its time was over.
    Enough,
    /// It was told that its queue is not there any more, or its connection ended.
    Told,
    /// Clients are to stop.
    Stop,
}

async fn declare(channel: &Channel, name: &str, exclusive: bool) -> lapin::Result<Consumer> {
    // A durable auto-delete queue outlives its node's crash, without a consumer whose end would delete it.
    let queue = QueueDeclareOptions { exclusive, auto_delete: !exclusive, ..QueueDeclareOptions::default() };
    channel.queue_declare(name.into(), queue, texts(&[("x-queue-type", "classic")])).await?;
    let consume = BasicConsumeOptions { no_ack: true, ..BasicConsumeOptions::default() };
    channel.basic_consume(name.into(), "owner".into(), consume, FieldTable::default()).await
}

impl Owner {
    fn value(&self) -> Value {
        json!({"name": self.name, "node": self.caller.node})
    }

    async fn send(&self) -> bool {
        let options = BasicPublishOptions::default();
        let properties = BasicProperties::default();
        let publish = self.channel.basic_publish("".into(), self.name.as_str().into(), options, b"m", properties);
        matches!(timeout(LIMIT, publish).await, Ok(Ok(_)))
    }

    /// Uses the queue for a while.
    async fn live(&mut self, until: Instant) -> Because {
        let context = self.caller.context.clone();
        let mut next = Instant::now() + MESSAGE_PAUSE;
        loop {
            tokio::select! {
                () = context.stop.cancelled() => return Because::Stop,
                () = sleep_until(until) => return Because::Enough,
                delivery = self.consumer.next() => match delivery {
                    Some(Ok(_)) => {}
                    _ => return Because::Told,
                },
                () = sleep_until(next) => {
                    // A connection that does not work ends the consumer too.
                    self.send().await;
                    next = Instant::now() + MESSAGE_PAUSE;
                }
            }
        }
    }

    /// Whether a message to itself comes.
    async fn hears(&mut self) -> Result<bool, Broken> {
        // What was sent before may still be on its way.
        while timeout(Duration::from_millis(200), self.consumer.next()).await.is_ok_and(|next| next.is_some()) {}

        // Only the message's arrival counts, since a publish that timed out in a stall may still be sent.
        self.send().await;
        let next = stalls::timeout(&self.caller.context, MESSAGE_LIMIT, self.consumer.next()).await?;
        Ok(matches!(next, Some(Some(Ok(_)))))
    }

    fn told(&self) {
        self.caller.ok("gone", self.value());
    }

    /// Ends the connection, if it has not ended yet.
    async fn end(self) -> Caller {
        let _ = timeout(LIMIT, self.connection.close(200, "done".into())).await;
        self.caller.ok("owner_end", self.value());
        self.caller
    }
}

impl Exclusive {
    /// A new queue, or why it is not to be had.
    #[allow(clippy::result_large_err, reason = "the caller is given back")]
    async fn own(&self, mut caller: Caller, name: String) -> Result<Owner, Caller> {
        let exclusive = caller.below(3) > 0;
        let Ok((connection, channel)) = session::connect(&caller.context, caller.node).await else {
            caller.move_on();
            return Err(caller);
        };
        let value = json!({"name": name, "node": caller.node, "exclusive": exclusive});
        let failure = match timeout(LIMIT, declare(&channel, &name, exclusive)).await {
            Ok(Ok(consumer)) => {
                caller.ok("own", value);
                return Ok(Owner { name, caller, connection, channel, consumer });
            }
            Ok(Err(error)) => failure(&error),
            Err(_) => Failure::unknown("no answer"),
        };
        if !exclusive {
            self.unconsumed.lock().unwrap_or_else(PoisonError::into_inner).push(name.clone());
        }
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).insert(name);
        let _ = timeout(LIMIT, connection.close(200, "done".into())).await;
        caller.failed("own", value, &Failure { certain: false, ..failure });
        caller.move_on();
        Err(caller)
    }

    async fn end(&self, owner: Owner) -> Caller {
        let name = owner.name.clone();
        let caller = owner.end().await;
        self.ended.lock().unwrap_or_else(PoisonError::into_inner).insert(name);
        caller
    }

    /// A queue whose owner lives is there, on every node, and serves it; else its owner is told.
    async fn examine(&self, owner: &mut Owner) -> Result<(), Broken> {
        let context = owner.caller.context.clone();
        let began_ns = context.recorder.now();
        let mut everywhere = true;
        for (node, names) in listed(&context).await? {
            let found = names.contains(&owner.name);
            everywhere &= found;
            owner.caller.ok("exists", json!({"name": owner.name, "node": node, "found": found}));
        }
        if !everywhere {
            let told = async { while matches!(owner.consumer.next().await, Some(Ok(_))) {} };
            if stalls::timeout(&context, TOLD_LIMIT, told).await?.is_some() {
                owner.told();
            }
            return Ok(());
        }
        owner.caller.invoke("heard", &owner.value());
        if owner.hears().await? {
            owner.caller.ok("heard", owner.value());
        } else if !owner.connection.status().connected() && stalls::was_disrupted(&context, began_ns).await {
            // A stall can outlast the connection's heartbeats.
            return Err(Broken::Stalled);
        } else {
            owner.caller.failed("heard", owner.value(), &Failure::certain("no message came"));
        }
        Ok(())
    }
}

/// Subscribes and leaves, since an auto-delete queue stays until it has had a consumer. The queue need not exist.
async fn consume_once(context: &Context, name: &str) -> Result<(), Broken> {
    let node = *context.cluster.members().first().ok_or(Broken::NoMember)?;
    let connected = session::connect(context, node).await;
    let (connection, channel) = connected.map_err(|failure| Broken::Connect { node, reason: failure.why })?;
    let consume = channel.basic_consume(name.into(), "owner".into(), Default::default(), FieldTable::default());
    let _consumer = timeout(LIMIT, consume).await;
    let _ = timeout(LIMIT, connection.close(200, "done".into())).await;
    Ok(())
}

/// The queues of this workload that each node lists.
async fn listed(context: &Context) -> Result<Vec<(NodeIndex, BTreeSet<String>)>, Broken> {
    let mut all = Vec::new();
    for node in context.cluster.members() {
        let rows = context.cluster.node(node).rows("ctl", &["list_queues", "name"], LIST_LIMIT).await;
        let rows = rows.map_err(|error| Broken::ListQueues { node, error })?;
        let names = rows.iter().filter_map(|row| row["name"].as_str()).filter(|name| name.starts_with(PREFIX));
        all.push((node, names.map(str::to_owned).collect()));
    }
    Ok(all)
}

impl Workload for Exclusive {
    fn name(&self) -> &'static str {
        "exclusive"
    }

    fn set_up<'a>(&'a self, _: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move { Ok(()) })
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut caller = Caller::new(&context, self.name(), slot);
            for count in 0u64.. {
                if !caller.pace().await {
                    return;
                }
                let name = format!("{PREFIX}{slot}-{count}");
                let life = Duration::from_millis(caller.random.random_range(LIFE));
                let life = if slot.is_multiple_of(FAITHFUL) { LONGER_THAN_A_RUN } else { life };
                let mut owner = match self.own(caller, name).await {
                    Ok(owner) => owner,
                    Err(back) => {
                        caller = back;
                        continue;
                    }
                };
                match owner.live(Instant::now() + life).await {
                    Because::Stop => {
                        self.living.lock().unwrap_or_else(PoisonError::into_inner).push(owner);
                        return;
                    }
                    Because::Enough => caller = self.end(owner).await,
                    Because::Told => {
                        owner.told();
                        caller = self.end(owner).await;
                        caller.move_on();
                    }
                }
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { session::probe(context, node).await })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let living = std::mem::take(&mut *self.living.lock().unwrap_or_else(PoisonError::into_inner));
            for mut owner in living {
                // What ended while the cluster was healed ended its queue too.
                match owner.connection.status().connected() {
                    true => self.examine(&mut owner).await?,
                    false => owner.told(),
                }
                self.end(owner).await;
            }
            let unconsumed = std::mem::take(&mut *self.unconsumed.lock().unwrap_or_else(PoisonError::into_inner));
            for name in &unconsumed {
                consume_once(context, name).await?;
            }
            let mut limit = Limit::start(context, GONE_LIMIT);
            let last = loop {
                let all = listed(context).await?;
                if all.iter().all(|(_, names)| names.is_empty()) || limit.has_passed().await {
                    break all;
                }
                sleep(Duration::from_millis(500)).await;
            };
            let caller = Caller::new(context, self.name(), 0);
            let ended = self.ended.lock().unwrap_or_else(PoisonError::into_inner).clone();
            for name in &ended {
                for (node, names) in &last {
                    caller.ok("exists", json!({"name": name, "node": node, "found": names.contains(name)}));
                }
            }
            Ok(())
        })
    }
}
