//! A stream whose readers must agree on the message at each offset, and find all that was confirmed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use warren_client::amqp091::Event;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{BasicAck, BasicConsume, BasicQos, FieldTable, PropertiesRef};

use crate::clients::{Queue, connect, publisher, short};
use crate::ledger::{Ledger, Promises, Subscription};
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

struct Stream {
    world: Rc<World>,
    ledger: Rc<Ledger>,
    initial_offset: u64,
    /// The message at each offset that any reader has seen.
    log: RefCell<BTreeMap<u64, u64>>,
}

pub async fn start(world: &Rc<World>, name: &str) {
    let members = world.pick(&[3, world.plan.nodes]);
    let segment_bytes = world.pick(&[5_000_i64, 500_000_000]);
    let queue = Queue::new(name, QueueKind::Stream, members).with("x-stream-max-segment-size-bytes", segment_bytes);
    let initial_offset: u64 = if members == 3 { 1 << 40 } else { 0 };
    let queue = queue.with("x-stream-initial-offset", initial_offset as i64);
    queue.set_up(world).await;
    let needs = Some(super::needs(world, members));
    let promises = Promises { refusal_is_final: true, needs, ..Promises::of_queue(&queue) };
    let ledger = Ledger::open(world, name, promises);
    publisher::spawn(world, &queue, &ledger);
    let stream = Rc::new(Stream { world: Rc::clone(world), ledger, initial_offset, log: RefCell::default() });
    for _ in 0..2 {
        tokio::task::spawn_local(Rc::clone(&stream).read_for_ever());
    }
    tokio::task::spawn_local(stream.audit());
}

impl Stream {
    async fn read_for_ever(self: Rc<Self>) {
        let world = &self.world;
        while world.is_publishing() {
            let node = world.any_node();
            let seen = self.log.borrow().len() as u64;
            let from = self.initial_offset + seen.saturating_sub(world.pick(&[0, 20, 2_000]));
            let until = now() + world.number(500..15_000);
            if let Err(error) = self.read(node, from, until, |_| ()).await {
                world.report_failure("a stream's reader", node, self.ledger.promises.needs, &*error);
            }
            world.sleep(20..300).await;
        }
    }

    /// Reads the whole stream once the faults are over. Only what it finds counts as delivered.
    async fn audit(self: Rc<Self>) {
        let Stream { world, ledger, .. } = &*self;
        while world.is_publishing() {
            tokio::time::sleep(TICK).await;
        }
        let node = world.any_node();
        let subscription = Subscription::open(ledger, world.new_id(), node, &ledger.name);
        if let Err(error) = self.read(node, 0, u64::MAX, |id| subscription.consume(id, false)).await {
            violation!("{} cannot be read in the end: {error}", ledger.name);
        }
    }

    async fn read(&self, node: usize, from: u64, until: u64, found: impl Fn(u64)) -> Attempt {
        let name = &self.ledger.name;
        note!("{name} is read at {} from {from}", HOSTS[node]);
        let mut client = connect(node).await?;
        client.call(BasicQos { prefetch_count: 100, ..Default::default() }).await?;
        let arguments = FieldTable::new().with("x-stream-offset", from as i64);
        client.call(BasicConsume { queue: short(name), arguments, ..Default::default() }).await?;
        let mut next = from.max(self.initial_offset);
        while now() < until {
            while let Some(event) = client.events().pop_front() {
                let Event::Delivery(content) = event else { return Err(format!("{event:?}").into()) };
                let headers =
                    PropertiesRef::parse(&content.properties).ok().and_then(|properties| properties.headers());
                let offset = headers.and_then(|headers| headers.get("x-stream-offset")?.as_int());
                let Some(id) = self.ledger.identify(&content.body) else { continue };
                if offset != Some(next as i64) {
                    violation!("a reader of {name} got offset {offset:?} in place of {next}");
                }
                if let Some(other) = self.log.borrow_mut().insert(next, id).filter(|other| *other != id) {
                    violation!("offset {next} of {name} holds #{id} and #{other}");
                }
                found(id);
                next += 1;
                client.send(BasicAck { delivery_tag: content.method.delivery_tag, multiple: false });
            }
            tokio::time::timeout(TICK, client.exchange()).await.unwrap_or(Ok(()))?;
        }
        Ok(())
    }
}
