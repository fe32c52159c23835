//! The queues of a workload, and how clients choose among nodes and write down what they see.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lapin::message::Delivery;
use lapin::types::{AMQPValue, FieldTable};
use rand::{Rng, RngExt};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Broken, QUEUE_PREFIX};
use crate::client::amqp::{self, PublishResult, Session, SessionError, Settlement};
use crate::context::Context;
use crate::history::{Actor, Kind, Record, Settle};
use crate::host::NodeIndex;

/// How long a cluster that has just begun may take until it lets queues be declared.
const DECLARE_LIMIT: Duration = Duration::from_secs(30);
/// Pause after something that failed.
const RETRY: Duration = Duration::from_millis(200);

/// The name of a workload's queue in a cluster of the run's own.
pub fn name(workload: &str, queue: usize) -> String {
    format!("{QUEUE_PREFIX}{workload}.{queue}")
}

/// The same in whichever cluster the run uses.
pub fn name_in(context: &Context, workload: &str, queue: usize) -> String {
    match &context.remote {
        Some(remote) => format!("{}{workload}.{queue}", remote.prefix),
        None => name(workload, queue),
    }
}

/// The group of a workload's first queue, as nodes call it.
pub fn first_group(workload: &str) -> String {
    format!("//{}", name(workload, 0))
}

/// Arguments of a quorum queue with so many members, and otherwise the defaults.
pub fn quorum(replicas: usize) -> FieldTable {
    let mut arguments = FieldTable::default();
    set_text(&mut arguments, "x-queue-type", "quorum");
    set_number(&mut arguments, "x-quorum-initial-group-size", replicas as i64);
    arguments
}

/// Sets an argument.
pub fn set_number(arguments: &mut FieldTable, key: &str, value: i64) {
    arguments.insert(key.into(), AMQPValue::LongLongInt(value));
}

/// Sets an argument.
pub fn set_text(arguments: &mut FieldTable, key: &str, value: &str) {
    arguments.insert(key.into(), AMQPValue::LongString(value.into()));
}

/// Declares a workload's queues 0, 1, ... with these arguments.
pub async fn declare(context: &Context, workload: &str, queues: &[FieldTable]) -> Result<(), Broken> {
    let deadline = Instant::now() + DECLARE_LIMIT;
    loop {
        match declare_once(context, workload, queues).await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(Broken::Declare(error)),
            Err(error) if context.remote.is_some() && error.is_refusal() => return Err(Broken::Declare(error)),
            Err(_) => sleep(RETRY).await,
        }
    }
}

async fn declare_once(context: &Context, workload: &str, queues: &[FieldTable]) -> Result<(), SessionError> {
    let session = context.connect(0).await?;
    for (queue, arguments) in queues.iter().enumerate() {
        let name = name_in(context, workload, queue);
        match &context.remote {
            Some(remote) => remote.declare(&session, &name, arguments.clone()).await?,
            None => session.declare(&name, arguments.clone()).await?,
        }
    }
    session.close().await;
    Ok(())
}

/// Which node a client talks to: first one by its slot, then any. In an attached run it takes the URIs in turn, as
/// applications do, so that it does not add to an outage by choosing a dead node again.
#[derive(Debug)]
pub struct Place {
    /// The position of the next endpoint, unless that is chosen at random.
    next: Option<usize>,
}

impl Place {
    /// That of the client in a slot.
    pub fn new(slot: usize) -> Self {
        Place { next: Some(slot) }
    }

    /// The node to connect to now.
    pub fn choose(&mut self, context: &Context, random: &mut impl Rng) -> NodeIndex {
        let members = context.endpoints();
        let position = self.next;
        self.next = position.filter(|_| context.remote.is_some()).map(|position| position + 1);
        match position {
            _ if members.is_empty() => 0,
            Some(position) => members[position % members.len()],
            None => members[random.random_range(0..members.len())],
        }
    }
}

/// Connects to a node. `None`, after a pause, if it does not let the client in.
pub async fn open(context: &Context, node: NodeIndex) -> Option<Session> {
    match context.connect(node).await {
        Ok(session) => Some(session),
        Err(_) => {
            context.rest(RETRY).await;
            None
        }
    }
}

/// Writes down what one process does.
#[derive(Clone)]
pub struct Scribe {
    context: Arc<Context>,
    workload: &'static str,
    node: NodeIndex,
    /// The process.
    pub process: u64,
}

impl Scribe {
    /// That of a new process.
    pub fn new(context: &Arc<Context>, workload: &'static str, node: NodeIndex) -> Self {
        Scribe { context: context.clone(), workload, node, process: context.new_process() }
    }

    /// The name of one of the workload's queues.
    pub fn name_of(&self, queue: usize) -> String {
        name_in(&self.context, self.workload, queue)
    }

    /// The name for an exclusive queue of this process. The broker chooses it, unless names need the run's prefix.
    pub fn exclusive_queue(&self) -> String {
        let remote = self.context.remote.as_ref();
        remote.map_or_else(String::new, |remote| format!("{}exclusive.{}", remote.prefix, self.process))
    }

    fn record(&self, kind: Kind, f: &str, value: Value) -> Record {
        let mut record = Record::new(Actor::Process(self.process), kind, f, value);
        (record.workload, record.node) = (self.workload.to_owned(), Some(self.node));
        record
    }

    fn add(&self, record: Record) {
        self.context.recorder.add(record);
    }

    /// A message is about to be published.
    pub fn enqueue(&self, queue: usize, value: &str) {
        self.add(self.record(Kind::Invoke, "enqueue", json!({"queue": queue, "value": value})));
    }

    /// What became of it.
    pub fn enqueued(&self, queue: usize, value: &str, outcome: &PublishResult) {
        let (kind, error) = match outcome {
            PublishResult::Confirmed => (Kind::Ok, None),
            PublishResult::Refused(error) => (Kind::Fail, Some(error.clone())),
            PublishResult::Unknown(error) => (Kind::Info, Some(error.clone())),
        };
        let record = self.record(kind, "enqueue", json!({"queue": queue, "value": value}));
        self.add(Record { error, ..record });
    }

    /// Something that happened without being asked for.
    pub fn ok(&self, f: &str, value: Value) {
        self.add(self.record(Kind::Ok, f, value));
    }

    /// Something of which nobody knows what came of it.
    pub fn info(&self, f: &str, value: Value, error: String) {
        self.add(Record { error: Some(error), ..self.record(Kind::Info, f, value) });
    }

    /// A delivery is settled; nothing will show that the node knows.
    pub fn settled(&self, f: &str, value: Value) {
        self.add(Record { settle: Some(Settle::Sent), ..self.record(Kind::Ok, f, value) });
    }
}

/// The value in a message's body, which spaces may pad to a size.
fn identity(delivery: &Delivery) -> String {
    String::from_utf8_lossy(delivery.data.trim_ascii_end()).into_owned()
}

/// Who got a message, and whether it asked for that one.
#[derive(Debug, Clone, Copy)]
pub struct Receiver {
    /// The queue.
    pub queue: usize,
    /// The consumer, under a number that nobody else has.
    pub consumer: u64,
    /// Whether it asks for one message at a time.
    pub gets: bool,
}

impl Receiver {
    fn of(&self, value: &str) -> Value {
        json!({"queue": self.queue, "value": value, "consumer": self.consumer})
    }

    /// A message reached it. Returns the message's value.
    pub fn got(&self, scribe: &Scribe, delivery: &Delivery) -> String {
        let value = identity(delivery);
        let mut told = self.of(&value);
        told["redelivered"] = json!(delivery.redelivered);
        told["acquired"] = json!(amqp::count(delivery, "x-acquired-count"));
        told["delivery_count"] = json!(amqp::count(delivery, "x-delivery-count"));
        told["got"] = json!(self.gets);
        if let Some(deaths) = amqp::deaths(delivery) {
            told["deaths"] = deaths;
        }
        if let Some(commit) = delivery.properties.correlation_id() {
            told["commit"] = json!(commit.as_str());
        }
        scribe.ok("dequeue", told);
        value
    }

    /// It settles a message. That is written down before it is sent: what another consumer gets because of it comes
    /// later.
    pub async fn settle(
        &self,
        scribe: &Scribe,
        delivery: &Delivery,
        settlement: Settlement,
    ) -> Result<(), SessionError> {
        let mut told = self.of(&identity(delivery));
        let f = match settlement {
            Settlement::Ack => "ack",
            Settlement::Requeue => "nack",
            Settlement::Return => {
                told["counted"] = json!(true);
                "nack"
            }
            Settlement::Reject => "reject",
        };
        scribe.settled(f, told);
        amqp::settle(delivery, settlement).await
    }

    /// From here on what it gets is not looked at any more. Written down before its queue hears of it.
    pub fn ends(&self, scribe: &Scribe) {
        scribe.ok("end", json!({"queue": self.queue, "consumer": self.consumer}));
    }
}
