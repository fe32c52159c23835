//! Four quorum queues with one option each: fair groups, a delivery rate, schedule ids, and `reject-publish-dlx`. The
//! usual consumers take the messages, and the ledger finds those that are lost.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use serde_json::json;
use warren_client::amqp091::{Client, Event};
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{ConfirmSelect, ExchangeDeclare, FieldTable, Properties, QueueBind};

use super::gates::{Place, check_delays};
use crate::clients::bursts::Bursts;
use crate::clients::consumer::{self, Settlement};
use crate::clients::sender::publish_with;
use crate::clients::{Queue, connect, short};
use crate::drawn::policy;
use crate::faults::Fault;
use crate::ledger::{Arrival, Ledger, Ownership, Promises, PublishResult, Stage};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

/// The highest delivery rate in a second. Publishers are faster.
const RATE: u64 = 10;
const DELAY_MS: u64 = 2_000;
/// How far a leader's time may be from the clients', together with the tolerance of the delivery rate.
const TOLERANCE_MS: u64 = 250;

pub async fn start(world: &Rc<World>, name: &str) {
    start_fair(world, &format!("{name}-fair")).await;
    start_rate(world, &format!("{name}-rate")).await;
    start_schedule(world, &format!("{name}-ids"), Place::any(world)).await;
    start_overflow(world, &format!("{name}-full")).await;
}

fn quorum(name: &str) -> Queue {
    Queue::new(name, QueueKind::Quorum, 3)
}

fn open(world: &Rc<World>, name: &str, stages: Vec<Stage>) -> Rc<Ledger> {
    Ledger::open(world, name, Promises { keeps_order: false, ..Promises::new(stages) })
}

fn start_bursts(world: &Rc<World>, ledger: &Rc<Ledger>) {
    let mut messages = ledger.promises.published();
    messages.priorities = true;
    let properties = Box::new(move |id| messages.properties(id));
    Bursts { queue: ledger.name.clone(), has_exchange: false, properties, repeats: false }.spawn(world, ledger);
}

/// Whether cluster time passes as the clients' time does.
fn has_steady_clocks(world: &World) -> bool {
    !world.plan.faults.contains(&Fault::ClockStep)
}

/// Consumers hold no more messages of a group than its concurrency, which the audit checks.
async fn start_fair(world: &Rc<World>, name: &str) {
    let concurrency = world.pick(&[0, 2, 2, 3]);
    let mut queue = quorum(name).with("x-message-groups", true).with("x-group-concurrency", concurrency as i64);
    if world.one_in(2) {
        queue = queue.with("x-delayed-retry-type", "all").with("x-delayed-retry-min", 250_i64);
    }
    queue.set_up(world).await;

    let ownership = if concurrency == 0 { Ownership::Message } else { Ownership::Share(concurrency) };
    let ledger = open(world, name, vec![Stage { ownership, ..Stage::new(&queue, Arrival::Published) }]);
    start_bursts(world, &ledger);
    consumer::spawn(world, &queue, &ledger, Settlement::Ack);
}

/// The messages that were sent since any moment have had no more deliveries than the rate allows for that time. A
/// count by the time of arrival would not hold, since a paused node passes its deliveries on all at once.
async fn start_rate(world: &Rc<World>, name: &str) {
    policy::set_up(world, name, json!({"delivery-rate": RATE})).await;
    let queue = quorum(name);
    queue.set_up(world).await;
    let ledger = open(world, name, vec![Stage::new(&queue, Arrival::Published)]);

    let observer = Rc::clone(world);
    let send_times = RefCell::new(Vec::new());
    ledger.check_deliveries(move |ledger, id| {
        let mut send_times = send_times.borrow_mut();
        let at = send_times.partition_point(|time| *time <= ledger.sent_at(id));
        send_times.insert(at, ledger.sent_at(id));

        let is_excess = |(since, count): &(&u64, u64)| (count - 1) * 1_000 > (now() - **since + TOLERANCE_MS) * RATE;
        if let Some((since, count)) = send_times.iter().rev().zip(1..).find(is_excess)
            && observer.is_publishing()
            && has_steady_clocks(&observer)
        {
            violation!("{} made {count} deliveries in {} ms", ledger.name, now() - since);
        }
    });

    world.spawn_duty(change_rates(Rc::clone(world), name.to_owned()));
    start_bursts(world, &ledger);
    consumer::spawn(world, &queue, &ledger, Settlement::Ack);
}

/// Changes the rate during the faults, and raises it in the end so that the backlog can drain.
async fn change_rates(world: Rc<World>, name: String) {
    while world.is_publishing() {
        let (messages, period_ms) = world.pick(&[(RATE, 1_000), (RATE * 60, 60_000), (RATE, 2_000)]);
        let definition = json!({"delivery-rate": messages, "delivery-rate-period": period_ms});
        if let Err(error) = policy::set(&world, &name, definition).await {
            note!("{name} may have kept its policy: {error}");
        }
        world.sleep(500..4_000).await;
    }
    while policy::set(&world, &name, json!({"delivery-rate": 100_000})).await.is_err() {
        world.sleep(200..1_000).await;
    }
}

/// A message that was cancelled or replaced before it was due never comes, and neither does a cancellation.
async fn start_schedule(world: &Rc<World>, name: &str, place: Place) {
    let queue = quorum(name).with("x-schedule-ids", true);
    queue.set_up(world).await;
    let stages = match place {
        Place::Queue => vec![Stage::new(&queue, Arrival::Published)],
        Place::Exchange => {
            if let Err(error) = declare_delayed_exchange(world, name).await {
                violation!("the exchange {name} cannot be declared: {error}");
            }
            vec![Stage::internal(format!("amq.delayed.{name}")), Stage::new(&queue, Arrival::Retried)]
        }
    };
    let ledger = open(world, name, stages);
    check_delays(world, &ledger, |_| DELAY_MS);

    start_publishers(world, &ledger, name, Story::Schedule(place));
    consumer::spawn(world, &queue, &ledger, Settlement::Ack);
}

async fn declare_delayed_exchange(world: &World, name: &str) -> Attempt {
    let arguments = FieldTable::new().with("x-delayed-type", "direct").with("x-schedule-ids", true);
    let kind = short("x-delayed-message");
    let name = || short(name);

    let mut client = connect(world.any_node()).await?;
    client.call(ExchangeDeclare { exchange: name(), kind, durable: true, arguments, ..Default::default() }).await?;
    client.call(QueueBind { queue: name(), exchange: name(), routing_key: name(), ..Default::default() }).await?;
    Ok(())
}

/// No message is both confirmed and dead-lettered.
async fn start_overflow(world: &Rc<World>, name: &str) {
    let dead = quorum(&format!("{name}-dead"));
    let queue = quorum(name)
        .with("x-max-length", 1_i64)
        .with("x-overflow", "reject-publish-dlx")
        .with("x-dead-letter-exchange", "")
        .with("x-dead-letter-routing-key", dead.name.as_str());
    dead.set_up(world).await;
    queue.set_up(world).await;

    // The ledger has the name of the second queue, so its check sees the dead letters.
    let stages = vec![Stage::new(&queue, Arrival::Published), Stage::new(&dead, Arrival::Retried)];
    let ledger = open(world, &dead.name, stages);
    let outcomes = Rc::new(RefCell::new(Outcomes::default()));
    let observed = Rc::clone(&outcomes);
    ledger.check_deliveries(move |ledger, id| {
        observed.borrow_mut().dead.insert(id);
        observed.borrow().check(ledger, id);
    });

    start_publishers(world, &ledger, name, Story::Overflow(outcomes));
    for queue in [queue, dead] {
        consumer::spawn(world, &queue, &ledger, Settlement::Ack);
    }
}

/// What became of the messages for a full queue, by their numbers.
#[derive(Default)]
struct Outcomes {
    confirmed: BTreeSet<u64>,
    dead: BTreeSet<u64>,
}

impl Outcomes {
    fn check(&self, ledger: &Ledger, id: u64) {
        if self.confirmed.contains(&id) && self.dead.contains(&id) {
            violation!("{}#{id} was confirmed, and dropped from its full queue", ledger.name);
        }
    }
}

/// What a publisher does again and again.
#[derive(Clone)]
enum Story {
    Schedule(Place),
    Overflow(Rc<RefCell<Outcomes>>),
}

/// Publishes one message at a time, and waits for its confirm.
struct Publisher {
    world: Rc<World>,
    ledger: Rc<Ledger>,
    queue: String,
    story: Story,
}

fn start_publishers(world: &Rc<World>, ledger: &Rc<Ledger>, queue: &str, story: Story) {
    for story in std::iter::repeat_n(story, 2) {
        let publisher = Publisher { world: Rc::clone(world), ledger: Rc::clone(ledger), queue: queue.into(), story };
        world.spawn_duty(publisher.run());
    }
}

impl Publisher {
    async fn run(self) {
        while self.world.is_publishing() {
            if let Err(error) = self.session().await {
                note!("a publisher of {} failed: {error}", self.queue);
            }
            self.world.sleep(20..300).await;
        }
    }

    async fn session(&self) -> Attempt {
        let me = self.world.new_id();
        let mut client = connect(self.world.any_node()).await?;
        client.call(ConfirmSelect::default()).await?;

        while self.world.is_publishing() && !self.world.one_in(50) {
            match &self.story {
                Story::Schedule(place) => self.schedule(&mut client, me, *place).await?,
                Story::Overflow(outcomes) => {
                    let (id, body) = self.ledger.send(me, 20);
                    if self.publish(&mut client, &body, FieldTable::new()).await? {
                        self.ledger.resolve(id, PublishResult::Confirmed);
                        outcomes.borrow_mut().confirmed.insert(id);
                        outcomes.borrow().check(&self.ledger, id);
                    }
                }
            }
            self.world.sleep(1..200).await;
        }
        Ok(())
    }

    /// Publishes a delayed message, and then leaves, replaces or cancels it. The ledger learns of its confirm only if
    /// it is left, because the outcome of an interrupted or late removal is open.
    async fn schedule(&self, client: &mut Client, me: u64, place: Place) -> Attempt {
        let Publisher { world, ledger, .. } = self;
        let schedule_id = world.new_id() as i64;
        let header = if place == Place::Exchange { "x-delay" } else { "x-opt-delivery-delay" };
        let delayed = || FieldTable::new().with(header, DELAY_MS as i64).with("x-schedule-id", schedule_id);

        let (first, body) = ledger.send(me, 20);
        if !self.publish(client, &body, delayed()).await? {
            return Ok(());
        }
        if world.one_in(3) {
            ledger.resolve(first, PublishResult::Confirmed);
            return Ok(());
        }

        world.sleep(0..600).await;
        let (second, body) = ledger.send(me, 20);
        let (headers, result) = match world.one_in(2) {
            true => (delayed(), PublishResult::Confirmed),
            false => (FieldTable::new().with("x-schedule-cancel", schedule_id), PublishResult::Returned),
        };
        if self.publish(client, &body, headers).await? {
            ledger.resolve(second, result);
            if has_steady_clocks(world) && now() + TOLERANCE_MS < ledger.sent_at(first) + DELAY_MS {
                ledger.resolve(first, PublishResult::Returned);
            }
        }
        Ok(())
    }

    /// Returns whether the message was confirmed.
    async fn publish(&self, client: &mut Client, body: &Bytes, headers: FieldTable) -> Attempt<bool> {
        let exchange = if matches!(self.story, Story::Schedule(Place::Exchange)) { self.queue.as_str() } else { "" };
        let properties = Properties { headers: Some(headers), ..Properties::persistent() };
        publish_with(client, exchange, &self.queue, body, &properties);

        while client.events().is_empty() {
            client.exchange().await?;
        }
        match Vec::from_iter(client.events().drain(..)).as_slice() {
            [Event::Confirm { accepted, .. }] => Ok(*accepted),
            other => Err(format!("{other:?}").into()),
        }
    }
}
