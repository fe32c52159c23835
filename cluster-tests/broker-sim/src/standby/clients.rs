//! The publishers, consumers and readers of flows.

use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::time::timeout;
use warren_client::amqp091::{Client, Event};
use warren_proto::amqp091::{BasicAck, BasicConsume, BasicQos, ConfirmSelect, FieldTable, PropertiesRef};

use super::flows::Flow;
use super::sites::Sites;
use crate::clients::receiver::{Mode, Receiver, Settlement};
use crate::clients::sender::publish_with;
use crate::clients::{connect, short};
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

pub struct Publisher {
    client: Client,
    published: u64,
}

impl Publisher {
    pub async fn open(node: usize) -> Attempt<Self> {
        let mut client = connect(node).await?;
        client.call(ConfirmSelect::default()).await?;
        Ok(Publisher { client, published: 0 })
    }

    /// Publishes messages, and waits for their outcomes.
    pub async fn burst(&mut self, flow: &Flow, count: u64, length: usize) -> Attempt {
        self.burst_to(&flow.exchange, flow, count, length).await
    }

    /// The same through another exchange. Any but the default one is delayed.
    pub async fn burst_to(&mut self, exchange: &str, flow: &Flow, count: u64, length: usize) -> Attempt {
        let mut pending = BTreeMap::new();
        for _ in 0..count {
            let (id, body) = flow.send(length);
            let mut properties = flow.features.properties(id as u64);
            if !exchange.is_empty() {
                properties.headers.get_or_insert_default().set("x-delay", id as i64 % 4 * 1_500);
            }
            publish_with(&mut self.client, exchange, &flow.queues[0], &body, &properties);
            self.published += 1;
            pending.insert(self.published, id);
        }

        while !pending.is_empty() {
            self.client.exchange().await?;
            for event in self.client.events().drain(..) {
                // A delayed exchange returns what it holds. Any other return shows as a loss.
                let Event::Confirm { tag, multiple, accepted } = event else { continue };
                let first = if multiple { 0 } else { tag };
                for (_, id) in pending.extract_if(first..=tag, |_, _| true) {
                    if accepted {
                        flow.confirm(id);
                    }
                }
            }
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy)]
enum Job {
    Publish,
    /// From the queue at this place, slowly, so that there is a backlog and some of it is unacknowledged.
    Consume(usize),
    Read,
}

/// Starts clients at the primary that go on through all faults.
pub fn start(sites: &Sites, flow: &Rc<Flow>) {
    let world = sites.world(sites.primary);
    let mut jobs = vec![Job::Publish];
    if flow.is_stream {
        jobs.push(Job::Read);
    } else if !flow.is_shovelled {
        // What the last queue keeps has to survive each promotion.
        let consumed = flow.queues.len() - usize::from(!world.one_in(3));
        jobs.extend((0..consumed).map(Job::Consume));
    }
    for job in jobs {
        sites.spawn(sites.primary, repeat(Rc::clone(&world), Rc::clone(flow), job));
    }
}

async fn repeat(world: Rc<World>, flow: Rc<Flow>, job: Job) {
    loop {
        let outcome = match job {
            Job::Publish => publish(&world, &flow).await,
            Job::Consume(place) => consume(&world, &flow, place).await,
            Job::Read => read(world.any_node(), &flow, |_| ()).await,
        };
        if let Err(error) = outcome {
            note!("{job:?} of {} failed: {error}", flow.queues[0]);
        }
        world.sleep(200..1_500).await;
    }
}

async fn publish(world: &World, flow: &Flow) -> Attempt {
    let mut publisher = Publisher::open(world.any_node()).await?;
    loop {
        publisher.burst(flow, world.number(1..5), world.pick(&[0, 100, 100, 3_000])).await?;
        world.sleep(1..500).await;
    }
}

async fn consume(world: &World, flow: &Flow, place: usize) -> Attempt {
    use Settlement::*;
    let end = if place + 1 < flow.queues.len() { Reject } else { Ack };
    let mut receiver = Receiver::open(world.any_node(), &flow.queues[place], Mode::Consume, 4, 0).await?;
    loop {
        for delivery in receiver.exchange(TICK).await? {
            let id = flow.identify(&delivery.body)?;
            world.sleep(1..200).await;
            let settlement = world.pick(&[Ack, Requeue, end, end, end, end]);
            if settlement == Ack {
                flow.consume(id);
            }
            receiver.settle(delivery.tag, settlement);
        }
    }
}

async fn read(node: usize, flow: &Flow, found: impl Fn(usize)) -> Attempt {
    let mut client = connect(node).await?;
    client.call(BasicQos { prefetch_count: 200, ..Default::default() }).await?;
    let arguments = FieldTable::new().with("x-stream-offset", 0_i64);
    client.call(BasicConsume { queue: short(&flow.queues[0]), arguments, ..Default::default() }).await?;

    let mut next = 0;
    loop {
        while let Some(event) = client.events().pop_front() {
            let Event::Delivery(content) = event else { return Err(format!("{event:?}").into()) };
            let headers = PropertiesRef::parse(&content.properties).ok().and_then(|properties| properties.headers());
            let offset = headers.and_then(|headers| headers.get("x-stream-offset")?.as_int());
            if offset != Some(next) {
                violation!("a reader of {} got offset {offset:?} in place of {next}", flow.queues[0]);
            }
            let id = flow.identify(&content.body)?;
            flow.read(next as u64, id);
            found(id);
            next += 1;
            client.send(BasicAck { delivery_tag: content.method.delivery_tag, multiple: false });
        }
        timeout(TICK, client.exchange()).await.unwrap_or(Ok(()))?;
    }
}

/// Takes all that the primary has, which must be all that the flows are owed. Returns how many messages that is.
pub fn audit(sites: &mut Sites, flows: &[Rc<Flow>]) -> Option<usize> {
    let world = sites.world(sites.primary);
    for flow in flows {
        // Each replica of a stream has files of its own.
        for number in 0..if flow.is_stream { world.plan.nodes } else { flow.queues.len() } {
            let flow = Rc::clone(flow);
            let node = world.any_node();
            sites.spawn(sites.primary, async move {
                let outcome = match (flow.is_stream, number) {
                    (true, 0) => read(0, &flow, |id| flow.find(id)).await,
                    (true, _) => read(number, &flow, |_| ()).await,
                    (false, _) => drain(node, &flow, &flow.queues[number]).await,
                };
                violation!("{} cannot be read in the end: {outcome:?}", flow.queues[0]);
            });
        }
    }

    sites.until(|_| flows.iter().try_for_each(|flow| flow.check_complete()))?;
    // Copies that must not exist may come last.
    sites.pass(1_000)?;
    Some(flows.iter().map(|flow| flow.confirmed()).sum())
}

async fn drain(node: usize, flow: &Flow, queue: &str) -> Attempt {
    let mut receiver = Receiver::open(node, queue, Mode::Consume, 200, 0).await?;
    loop {
        for delivery in receiver.exchange(TICK).await? {
            flow.find(flow.identify(&delivery.body)?);
            receiver.settle(delivery.tag, Settlement::Ack);
        }
    }
}
