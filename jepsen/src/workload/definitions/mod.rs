//! The load on the user's imported queues: a publisher and a consumer for one queue of each kind.
//!
//! It runs on those queues themselves, in their virtual hosts, so that the broker applies the same arguments and
//! policies as it would in the real cluster.

mod survey;

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, join_all};
use lapin::types::FieldTable;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::queues::{self, Place, Receiver, Scribe};
use super::{Broken, OperationError, Workload};
use crate::check::user_queues::{LISTING, UserQueue, WORKLOAD};
use crate::client::amqp::{self, Nack, PublishResult, Session, Settlement};
use crate::context::Context;
use crate::host::NodeIndex;
use crate::run::stalls;

const COMMAND_LIMIT: Duration = Duration::from_secs(60);
/// The limit for declaring queues again while faults are in force, and clients may be told to stop.
const REDECLARE_LIMIT: Duration = Duration::from_secs(5);
/// The pause after a failure.
const RETRY: Duration = Duration::from_millis(200);
/// So many publishers run at the full `--rate`. More of them share that load.
const AT_FULL_RATE: usize = 4;
const PREFETCH: u16 = 50;
/// The silence after which the final drain asks whether its queue is empty.
const QUIET: Duration = Duration::from_secs(2);
const DRAIN_LIMIT: Duration = Duration::from_secs(90);
/// The file in the run's directory that has the definitions of the loaded queues.
const LOADED_FILE: &str = "loaded-queues.json";

/// The workload of `--definitions`.
pub struct Definitions {
    /// The entries of the file's list `queues`.
    imported: Vec<Value>,
    /// False if the user's settings turn `classic_queue.fsync` off.
    syncs_classic: bool,
    /// The queues that get the load, by their numbers in the history. Known after the set-up.
    loaded: OnceLock<Vec<UserQueue>>,
}

impl Definitions {
    /// The load for a file's queues, or `None` if it has none. Of the user's `settings`, later lines win.
    pub fn new(definitions: &Value, settings: &[&String]) -> Option<Self> {
        let imported = definitions["queues"].as_array().filter(|queues| !queues.is_empty())?;
        let mut pairs = settings.iter().filter_map(|line| line.split_once('='));
        let fsync = pairs.rfind(|(key, _)| key.trim() == "classic_queue.fsync");
        let syncs_classic = fsync.is_none_or(|(_, value)| warren_config::value::boolean(value.trim()).unwrap_or(false));
        Some(Definitions { imported: imported.clone(), syncs_classic, loaded: OnceLock::new() })
    }

    fn loaded(&self) -> &[UserQueue] {
        self.loaded.get().map_or(&[], Vec::as_slice)
    }

    async fn prepare(&self, context: &Context) -> io::Result<()> {
        let node = context.cluster.node(0);
        let mut queues = survey::survey(node, context.options.nodes, &self.imported).await?;
        queues.iter_mut().for_each(|queue| queue.syncs_classic = self.syncs_classic);
        context.note(LISTING, json!(queues));
        queues.retain(|queue| queue.load.is_some());
        queues.sort_by_key(|queue| queue.load);

        let is_loaded =
            |entry: &&Value| queues.iter().any(|queue| entry["vhost"] == queue.vhost && entry["name"] == queue.name);
        let entries: Vec<&Value> = self.imported.iter().filter(is_loaded).collect();
        let permission = |queue: &UserQueue| json!({"user": "guest", "vhost": queue.vhost, "configure": ".*", "write": ".*", "read": ".*"});
        let permissions: Vec<Value> = queues.iter().map(permission).collect();
        std::fs::write(
            context.directory.join(LOADED_FILE),
            json!({"permissions": permissions, "queues": entries}).to_string(),
        )?;
        declare(context, 0, COMMAND_LIMIT).await?;

        self.loaded.get_or_init(|| queues);
        Ok(())
    }
}

/// Declares the loaded queues that are missing, as their applications would, and lets the clients use them.
async fn declare(context: &Context, node: NodeIndex, limit: Duration) -> io::Result<()> {
    let file = context.directory.join(LOADED_FILE);
    context.cluster.node(node).run("ctl", &["import_definitions", &file.to_string_lossy()], limit).await.map(drop)
}

/// The clients of one loaded queue.
struct Load<'a> {
    context: &'a Arc<Context>,
    queue: &'a UserQueue,
    /// The queue's number in the history.
    number: usize,
}

impl Load<'_> {
    async fn open(&self, node: NodeIndex) -> Result<Session, OperationError> {
        Ok(Session::open_in(self.context.cluster.node(node).amqp(), &self.queue.vhost).await?)
    }

    /// Publishes through a node until clients are to stop, or a publish is not confirmed.
    async fn publish(&self, node: NodeIndex, pause: Duration) -> Result<(), OperationError> {
        let session = self.open(node).await?;
        session.confirm().await?;
        let scribe = Scribe::new(self.context, WORKLOAD, node);
        let limit = self.context.options.confirm_timeout();

        let mut counter = 0_u64;
        while self.context.rest(pause).await {
            counter += 1;
            let value = format!("{}-{counter}", scribe.process);
            scribe.enqueue(self.number, &value);
            let outcome = match session.publish(&self.queue.name, &value, limit).await {
                Ok(confirm) => amqp::outcome(confirm, Nack::SaysNothing, limit).await,
                Err(error) => PublishResult::Unknown(error.to_string()),
            };
            scribe.enqueued(self.number, &value, &outcome);
            match outcome {
                PublishResult::Confirmed => {}
                // The message came back: the queue was transient, or has expired.
                PublishResult::Refused(_) => return Ok(declare(self.context, node, REDECLARE_LIMIT).await?),
                PublishResult::Unknown(outcome) => return Err(OperationError::Unsuccessful { outcome }),
            }
        }
        session.close().await;
        Ok(())
    }

    async fn subscribe(&self, node: NodeIndex) -> Result<Subscription, OperationError> {
        let session = self.open(node).await?;
        session.prefetch(PREFETCH).await?;
        let mut arguments = FieldTable::default();
        if self.queue.kind == "stream" {
            queues::set_text(&mut arguments, "x-stream-offset", "first");
        }
        let messages = session.consume(&self.queue.name, WORKLOAD, arguments).await?;

        let receiver = Receiver { queue: self.number, consumer: self.context.new_process(), gets: false };
        Ok(Subscription { session, messages, receiver, scribe: Scribe::new(self.context, WORKLOAD, node) })
    }

    /// Consumes through a node until clients are to stop, or the subscription breaks.
    async fn consume(&self, node: NodeIndex) -> Result<(), OperationError> {
        let mut subscription = self.subscribe(node).await?;
        let mut taken = Ok(());
        while taken.is_ok() && !self.context.stop.is_cancelled() {
            taken = subscription.take_until_quiet().await;
        }
        subscription.end().await;
        taken
    }

    /// Takes everything out, and records that the queue is empty. One subscription lasts throughout, since its end may
    /// delete the queue.
    async fn drain(&self, node: NodeIndex) -> Result<(), OperationError> {
        let mut subscription = self.subscribe(node).await?;
        let drained = async {
            loop {
                subscription.take_until_quiet().await?;
                if self.is_drained(node).await? {
                    return Ok::<(), OperationError>(());
                }
            }
        };
        let drained = drained.await;
        if drained.is_ok() {
            subscription.scribe.ok("drain", json!({"queue": self.number, "node": node}));
        }
        subscription.end().await;
        drained
    }

    async fn is_drained(&self, node: NodeIndex) -> Result<bool, OperationError> {
        const DEPTHS: [&str; 3] = ["messages_ready", "messages_unacknowledged", "messages_delayed"];
        let arguments = [&["list_queues", "-p", &self.queue.vhost, "name"][..], &DEPTHS].concat();
        let rows = self.context.cluster.node(node).rows("ctl", &arguments, COMMAND_LIMIT).await?;
        let row = rows.iter().find(|row| row["name"] == self.queue.name);
        let row = row.ok_or_else(|| OperationError::QueueNotListed { queue: self.queue.name.clone() })?;
        let depth = |column: &str| row[column].as_u64().unwrap_or(0);

        // A stream keeps what was read, so its reader must have got as many messages as it has.
        if self.queue.kind == "stream" {
            let read = self.context.recorder.look(|records| {
                let own = records.iter().filter(|record| record.workload == WORKLOAD && record.f == "dequeue");
                own.filter(|record| record.value["queue"] == self.number).count()
            });
            return Ok(read as u64 >= depth("messages_ready"));
        }
        Ok(DEPTHS.into_iter().all(|column| depth(column) == 0))
    }
}

/// A consumer that acknowledges everything.
struct Subscription {
    session: Session,
    messages: lapin::Consumer,
    receiver: Receiver,
    scribe: Scribe,
}

impl Subscription {
    async fn take_until_quiet(&mut self) -> Result<(), OperationError> {
        while let Ok(next) = timeout(QUIET, self.messages.next()).await {
            let delivery = next.ok_or(OperationError::Cancelled)??;
            self.receiver.got(&self.scribe, &delivery);
            self.receiver.settle(&self.scribe, &delivery, Settlement::Ack).await?;
        }
        Ok(())
    }

    async fn end(self) {
        self.receiver.ends(&self.scribe);
        self.session.close().await;
    }
}

impl Workload for Definitions {
    fn name(&self) -> &'static str {
        WORKLOAD
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            self.prepare(context).await.map_err(|error| Broken::SetUp { workload: WORKLOAD, reason: error.to_string() })
        })
    }

    fn processes(&self, _: usize) -> usize {
        2 * self.loaded().len()
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let number = slot / 2;
            let load = Load { context: &context, queue: &self.loaded()[number], number };
            let publishes = slot.is_multiple_of(2);

            // These are read at the end only: a consumer's end would delete the one, and the other loses nothing by it.
            if !publishes && (load.queue.auto_delete || load.queue.kind == "stream") {
                return;
            }

            let pause = context.options.pause() * self.loaded().len().div_ceil(AT_FULL_RATE) as u32;
            let mut random = context.streams.stream(&format!("{WORKLOAD}/{slot}"));
            let mut place = Place::new(slot);
            while context.rest(RETRY).await {
                // The history has what went wrong, and the client tries another node.
                let node = place.choose(&context, &mut random);
                let _ = if publishes { load.publish(node, pause).await } else { load.consume(node).await };
            }
        })
    }

    /// A queue that is full or gone may refuse a probe, so the final drain is what shows that each has recovered.
    fn probe<'a>(&'a self, _: &'a Arc<Context>, _: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async { Ok(()) })
    }

    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let node = *context.cluster.members().first().ok_or(Broken::NoMember)?;
            let drain = |(number, queue)| async move {
                let load = Load { context, queue, number };
                let retried = async {
                    while load.drain(node).await.is_err() {
                        sleep(RETRY).await;
                        let _ = declare(context, node, REDECLARE_LIMIT).await;
                    }
                };
                // The checker names a queue that was not drained.
                let _ = stalls::timeout(context, DRAIN_LIMIT, retried).await;
            };
            join_all(self.loaded().iter().enumerate().map(drain).collect::<Vec<_>>()).await;
            Ok(())
        })
    }
}
