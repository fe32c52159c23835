//! What one channel does to one queue takes effect in that order.
//!
//! A worker settles its job, publishes the next under the same deduplication key, and asks for it, all in one write. If
//! the publish overtakes the settlement, it is dropped as a duplicate. If the get overtakes either, it finds nothing.

use std::rc::Rc;

use bytes::Bytes;
use warren_client::amqp091::{Client, Event};
use warren_proto::amqp091::{
    BasicAck, BasicGet, BasicReject, ConfirmSelect, FieldTable, Method, Properties, QueueDelete, RawPublish,
};

use crate::clients::receiver::Settlement;
use crate::clients::{Queue, connect, short};
use crate::drawn::{DrawnQueue, PolicyChanges};
use crate::health::Needs;
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

pub async fn start(world: &Rc<World>, name: &str) {
    let mut drawn = DrawnQueue::draw(world, name, None);
    drawn.features.messages.keys = true;
    // Each get has to find its job at once.
    drawn.features.single_active = false;
    drawn.features.retry_delay_ms = None;
    drawn.changes = PolicyChanges::Rules;

    drawn.prepare(world).await;
    world.spawn_duty(run(Rc::clone(world), drawn));
}

async fn run(world: Rc<World>, drawn: DrawnQueue) {
    let is_replicated = drawn.is_replicated();
    while world.is_publishing() {
        // What a failed session has left under way must not meet the next one.
        let mut queue = drawn.queue();
        queue.name = format!("{}@{}", drawn.name, world.new_id());
        let worker = Worker { world: &world, queue, is_replicated, home: world.any_node(), node: world.any_node() };
        if let Err(error) = worker.session().await {
            world.report_failure(&worker.queue.name, worker.node, Some(Needs::AllNodes), &*error);
        }
        world.sleep(20..300).await;
    }
}

struct Worker<'a> {
    world: &'a World,
    queue: Queue,
    is_replicated: bool,
    home: usize,
    node: usize,
}

impl Worker<'_> {
    async fn session(&self) -> Attempt {
        let Worker { world, queue, home, node, .. } = self;
        note!("{} is declared at {} and used at {}", queue.name, HOSTS[*home], HOSTS[*node]);
        // When the last get that found its job was sent. No earlier fault explains a later miss.
        let mut sound_at = now();
        queue.declare_at(*home).await?;
        let mut client = connect(*node).await?;
        queue.declare(&mut client).await?;
        client.call(ConfirmSelect::default()).await?;

        let leaves_at = now() + world.number(4_000..20_000);
        let mut job = 0;
        let mut settlement = Settlement::Ack;
        while now() < leaves_at && world.is_publishing() {
            let publishes = settlement != Settlement::Requeue;
            if publishes {
                job += 1;
                self.publish(&mut client, job);
            }
            note!("{} asks for job {job} after {settlement:?}", queue.name);
            let asked_at = now();
            let got = self.get(&mut client, publishes).await?;
            let Some((_, delivery_tag)) = got.filter(|(got, _)| *got == job) else {
                if !self.was_given_up(sound_at) {
                    violation!(
                        "{} is out of order: after {settlement:?}, a get for job {job} found {got:?}",
                        queue.name
                    );
                }
                break;
            };
            sound_at = asked_at;

            world.sleep(if world.is_rush() { 0..5 } else { 0..300 }).await;
            settlement = world.pick(&[Settlement::Ack, Settlement::Ack, Settlement::Reject, Settlement::Requeue]);
            match settlement {
                Settlement::Ack => client.send(BasicAck { delivery_tag, multiple: false }),
                _ => client.send(BasicReject { delivery_tag, requeue: settlement == Settlement::Requeue }),
            }
        }

        client.call(QueueDelete { queue: short(&queue.name), ..Default::default() }).await?;
        Ok(())
    }

    fn publish(&self, client: &mut Client, job: u64) {
        let headers = Some(FieldTable::new().with("x-deduplication-header", "job"));
        let properties = Properties { headers, ..Properties::persistent() };
        let publish =
            RawPublish { exchange: "", routing_key: self.queue.name.as_bytes(), mandatory: true, immediate: false };
        client.publish(publish, |out| properties.encode(out), &Bytes::copy_from_slice(&job.to_be_bytes()));
    }

    /// The job and its delivery tag. Fails if the publish before it is refused.
    async fn get(&self, client: &mut Client, mut awaits_confirm: bool) -> Attempt<Option<(u64, u64)>> {
        let reply = client.call(BasicGet { queue: short(&self.queue.name), ..Default::default() }).await?;
        let mut got = None;
        while awaits_confirm || matches!((&reply, got), (Method::BasicGetOk(_), None)) {
            match client.events().pop_front() {
                Some(Event::Confirm { accepted: true, .. }) => awaits_confirm = false,
                Some(Event::Delivery(content)) => {
                    got = Some((u64::from_be_bytes(content.body[..].try_into()?), content.method.delivery_tag));
                }
                Some(other) => return Err(format!("{other:?}").into()),
                None => client.exchange().await?,
            }
        }
        Ok(got)
    }

    /// Whether the queue may have taken a job back since `began`.
    fn was_given_up(&self, began: u64) -> bool {
        let health = self.world.health.borrow();
        let plan = &self.world.plan;
        // The migration may have given it replicas.
        let timeout_ms = plan.consumer_timeout_ms(self.is_replicated || plan.starts_on_legacy_store());
        let was_gone = |node| health.was_gone(node, timeout_ms, began, now());
        was_gone(self.node) || !self.is_replicated && was_gone(self.home)
    }
}
