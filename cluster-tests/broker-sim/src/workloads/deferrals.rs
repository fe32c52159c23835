//! A claim brings exactly the messages that are deferred under its token, oldest first and ahead of the backlog.
//!
//! A worker defers its jobs under a few tokens, claims one token at a time, and defers what it gets again. Each claim
//! comes with credit for just that token's jobs. A lost token or claim therefore shows as a message of the backlog, and a
//! repeated claim as a job of another token. Now and then the worker goes on through another node.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use warren_client::{amqp10, amqp091};
use warren_metastore::records::QueueKind;
use warren_proto::amqp10::{Accepted, DeliveryId, Encoded, Map, Modified, Role, Sections, Symbol, Value, write_array};
use warren_proto::amqp091::{ConfirmSelect, Properties, QueueDelete, RawPublish};
use warren_proto::message::directives::{DEFERRAL_TOKEN, DELIVERY_TIME};

use crate::clients::{Queue, connect, short, uri};
use crate::health::Needs;
use crate::node::{AMQP_PORT, HOSTS};
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

/// The first messages of a queue are the jobs. As many follow as its backlog, which can thus use up any credit.
const JOBS: u64 = 8;
const TOKENS: [&str; 3] = ["red", "green", "blue"];
/// The year 2100, in ms since 1970, so that only a claim brings a job back.
const DELIVERY_TIME_MS: i64 = 4_102_444_800_000;

pub fn start(world: &Rc<World>, name: &str) {
    world.spawn_duty(run(Rc::clone(world), name.to_owned()));
}

async fn run(world: Rc<World>, name: String) {
    while world.is_publishing() {
        // What a failed worker has left under way must not meet the next one.
        let queue = Queue::new(&format!("{name}@{}", world.new_id()), QueueKind::Quorum, world.plan.nodes);
        let mut worker =
            Worker { world: &world, queue, node: world.any_node(), deferred: BTreeMap::new(), since: now() };
        if let Err(error) = worker.work().await {
            world.report_failure(&worker.queue.name, worker.node, Some(Needs::AllNodes), &*error);
        }
        world.sleep(20..300).await;
    }
}

struct Delivery {
    id: DeliveryId,
    job: u64,
    token: Option<String>,
}

struct Worker<'a> {
    world: &'a World,
    queue: Queue,
    node: usize,
    /// The jobs under each token that has any.
    deferred: BTreeMap<&'static str, BTreeSet<u64>>,
    /// Since when the worker uses that node.
    since: u64,
}

impl Worker<'_> {
    async fn work(&mut self) -> Attempt {
        self.fill().await?;
        let mut client = self.attach().await?;
        client.grant(0, JOBS as u32, Map::default());
        let mut held = self.receive(&mut client, JOBS as usize).await?;

        let leaves_at = now() + self.world.number(10_000..40_000);
        while now() < leaves_at && self.world.is_publishing() {
            held.iter().rev().for_each(|delivery| self.defer(&mut client, delivery));
            if self.world.one_in(2) {
                client.flush()?;
                self.world.sleep(if self.world.is_rush() { 0..5 } else { 0..300 }).await;
            }
            let Some(claimed) = self.claim(&mut client).await? else { break };
            held = claimed;

            // The claim's deliveries prove that the queue has applied all earlier deferrals, so another connection must
            // find them.
            if !self.deferred.is_empty() && self.world.one_in(12) {
                held.drain(..).for_each(|delivery| client.settle(delivery.id, delivery.id, Accepted {}));
                client.close().await;
                self.node = self.world.any_node();
                self.since = now();
                client = self.attach().await?;
            }
        }

        client.close().await;
        connect(self.node).await?.call(QueueDelete { queue: short(&self.queue.name), ..Default::default() }).await?;
        Ok(())
    }

    async fn fill(&self) -> Attempt {
        self.queue.declare_at(self.world.any_node()).await?;
        let mut client = connect(self.node).await?;
        self.queue.declare(&mut client).await?;
        client.call(ConfirmSelect::default()).await?;

        let routing_key = self.queue.name.as_bytes();
        for job in 0..2 * JOBS {
            let publish = RawPublish { exchange: "", routing_key, mandatory: true, immediate: false };
            let body = Bytes::copy_from_slice(&job.to_be_bytes());
            client.publish(publish, |out| Properties::persistent().encode(out), &body);
            while client.events().is_empty() {
                client.exchange().await?;
            }
            let event = client.events().pop_front();
            if !matches!(event, Some(amqp091::Event::Confirm { accepted: true, .. })) {
                return Err(format!("{event:?}").into());
            }
        }
        client.close().await;
        Ok(())
    }

    async fn attach(&self) -> Attempt<amqp10::Client> {
        note!("{} is used at {}", self.queue.name, HOSTS[self.node]);
        let mut client = amqp10::Client::open(&uri(self.node, AMQP_PORT, "guest"), 1).await?;
        client.attach(Role::Receiver, &self.queue.name, false).await?;
        Ok(client)
    }

    fn defer(&mut self, client: &mut amqp10::Client, delivery: &Delivery) {
        let token = self.world.pick(&TOKENS);
        let annotations = Encoded::map(|map| {
            map.entry(Symbol(DEFERRAL_TOKEN), Value::String(token.as_bytes()));
            map.entry(Symbol(DELIVERY_TIME), Value::Timestamp(DELIVERY_TIME_MS));
        });
        let message_annotations = annotations.as_map();
        let outcome = Modified { delivery_failed: false, undeliverable_here: false, message_annotations };
        client.settle(delivery.id, delivery.id, outcome);
        self.deferred.entry(token).or_default().insert(delivery.job);
    }

    /// Claims one token, and returns its deliveries. `None` if the worker cannot tell what is deferred.
    async fn claim(&mut self, client: &mut amqp10::Client) -> Attempt<Option<Vec<Delivery>>> {
        let token = self.world.pick(&Vec::from_iter(self.deferred.keys().copied()));
        let jobs = self.deferred.remove(token).unwrap_or_default();
        note!("{} claims {token} for the jobs {jobs:?}", self.queue.name);

        let tokens = [Value::String(token.as_bytes()), Value::String(b"unknown")];
        let properties = Encoded::map(|map| write_array(map.key(Symbol("rabbitmq:deferral-tokens")), tokens));
        client.grant(0, jobs.len() as u32, properties.as_map());
        let deliveries = self.receive(client, jobs.len()).await?;

        // A queue takes back the deliveries and claims of a node that is gone, and then ignores their deferrals.
        let timeout_ms = self.world.plan.consumer_timeout_ms(true);
        if self.world.health.borrow().was_gone(self.node, timeout_ms, self.since, now()) {
            return Ok(None);
        }

        let got: Vec<_> = deliveries.iter().map(|delivery| (delivery.job, delivery.token.as_deref())).collect();
        if !got.iter().copied().eq(jobs.iter().map(|job| (*job, Some(token)))) {
            violation!("{}: a claim of the jobs {jobs:?} under {token} brought {got:?}", self.queue.name);
            return Ok(None);
        }
        Ok(Some(deliveries))
    }

    async fn receive(&self, client: &mut amqp10::Client, count: usize) -> Attempt<Vec<Delivery>> {
        let began = now();
        let needs = super::needs(self.world, self.world.plan.nodes);
        let mut deliveries = Vec::new();
        while deliveries.len() < count {
            if self.world.is_overdue(self.node, needs, began) {
                violation!("{} has delivered {} of {count} jobs in time", self.queue.name, deliveries.len());
                return Err("the jobs are overdue".into());
            }

            let on_event = |event: amqp10::Event<'_>| {
                let amqp10::Event::Message(id, message) = event else { return };
                let sections = Sections::locate(message).unwrap_or_default();
                let body = Sections::data(sections.body).next().unwrap_or_default();
                let token = sections.annotations.get(DEFERRAL_TOKEN).and_then(Value::as_str).map(str::to_owned);
                deliveries.push(Delivery { id, job: body.try_into().map_or(u64::MAX, u64::from_be_bytes), token });
            };
            client.exchange(TICK, on_event).await?;
        }
        Ok(deliveries)
    }
}
