//! MQTT: sessions that move between nodes, retained messages, and wills.

use std::cell::Cell;
use std::rc::Rc;

use warren_proto::mqtt::{Packet, Publish, Qos, Will, kind};

use crate::clients::mqtt::{Connection, Session, VERSION};
use crate::health::Needs;
use crate::ledger::{Ledger, Promises, PublishResult, Stage};
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, TICK, World};

/// A new connection may wait five seconds for one on a node that is away, and a session's queue has three members.
const NEEDS: Needs = Needs::AllNodes;

/// Opens the ledger of a topic, and gives it a subscriber with a persistent session.
async fn subscribe(world: &Rc<World>, topic: &str, qos: Qos) -> Rc<Ledger> {
    let client_id = format!("{topic}-subscriber");
    let stage = Stage::internal(format!("mqtt-subscription-{client_id}qos1"));
    let ledger =
        Ledger::open(world, topic, Promises { keeps_order: false, needs: Some(NEEDS), ..Promises::new(vec![stage]) });
    Session { world: Rc::clone(world), ledger: Rc::clone(&ledger), client_id, qos }.spawn_subscriber().await;
    ledger
}

pub async fn start_sessions(world: &Rc<World>, topic: &str) {
    let qos = world.pick(&[Qos::One, Qos::Two, Qos::Two]);
    let ledger = subscribe(world, topic, qos).await;
    for number in 0..world.pick(&[1, 2]) {
        let ledger = Rc::clone(&ledger);
        let client_id = format!("{topic}-publisher{number}");
        world.spawn_duty(Session { world: Rc::clone(world), ledger, client_id, qos }.run_publisher());
    }
}

/// A will is published if its connection breaks, and never after a DISCONNECT.
pub async fn start_wills(world: &Rc<World>, topic: &str) {
    let ledger = subscribe(world, topic, Qos::One).await;
    let world = Rc::clone(world);
    Rc::clone(&world).spawn_duty(async move {
        while world.is_publishing() {
            let node = world.any_node();
            let began = now();
            let (id, payload) = ledger.send(0, 0);
            let will = Will {
                qos: Qos::One,
                retain: false,
                properties: Default::default(),
                topic: &ledger.name,
                payload: &payload,
            };
            let client_id = format!("will{id}");
            let open = Connection::open(node, &client_id, false, Some(will));
            let connection = world.expect("connecting with a will", node, Some(NEEDS), open).await;
            world.sleep(20..500).await;
            let outcome = match connection {
                Ok(connection) if world.one_in(3) => connection.disconnect().await.map(|()| PublishResult::Returned),
                other => other.map(|_| PublishResult::Confirmed),
            };
            world.sleep(500..600).await;
            // A connection that breaks may lose its DISCONNECT. A node that fails may lose a will that it is sending, or
            // not record that it has sent it, so that the guarantees allow a second one.
            if !world.was_calm(node, NEEDS, began) {
                ledger.allow_copy(id);
            } else if let Ok(outcome) = outcome {
                ledger.resolve(id, outcome);
            }
        }
    });
}

struct Retained {
    world: Rc<World>,
    topic: String,
    /// The highest value that was acknowledged. Values only grow.
    acknowledged: Cell<u64>,
}

/// Once a retained message is acknowledged, no new subscription gets an older one.
pub fn start_retained(world: &Rc<World>, topic: &str) {
    let retained = Rc::new(Retained { world: Rc::clone(world), topic: topic.into(), acknowledged: Cell::new(0) });
    for writes in [true, false] {
        let world = Rc::clone(world);
        let retained = Rc::clone(&retained);
        Rc::clone(&world).spawn_duty(async move {
            while world.is_publishing() {
                world.sleep(20..500).await;
                let node = world.any_node();
                // Without `khepri_db`, a replaced connection may still write.
                let _ = match writes && world.has_baseline() {
                    true => world.expect("retaining", node, Some(NEEDS), retained.write(node)).await,
                    false => world.expect("reading what is retained", node, Some(NEEDS), retained.read(node)).await,
                };
            }
        });
    }
}

impl Retained {
    async fn write(&self, node: usize) -> Attempt {
        let mut connection = Connection::open(node, "retainer", false, None).await?;
        for packet_id in 1..=self.world.pick(&[1, 5]) {
            let value = self.world.new_id();
            note!("{value} is retained at {}", HOSTS[node]);
            let topic = &self.topic;
            let payload = &value.to_be_bytes();
            connection.publish(&Publish {
                qos: Qos::One,
                retain: true,
                topic,
                packet_id,
                payload,
                ..Publish::default()
            });
            if let Some(reason @ 0x80..) = connection.reply(kind::PUBACK).await?.get(2) {
                return Err(format!("PUBACK {reason:#x}").into());
            }
            note!("{value} is acknowledged");
            self.acknowledged.set(value);
        }
        Ok(())
    }

    async fn read(&self, node: usize) -> Attempt {
        let mut connection = Connection::open(node, &format!("reader{}", self.world.new_id()), false, None).await?;
        let least @ 1.. = self.acknowledged.get() else { return Ok(()) };
        connection.subscribe(&self.topic, Qos::Zero).await?;
        let gives_up_at = now() + 10_000;
        while now() < gives_up_at {
            let Some(frame) = connection.next(TICK).await? else { continue };
            let Packet::Publish(publish) = frame.packet(VERSION)? else { break };
            let value = u64::from_be_bytes(publish.payload.try_into()?);
            if publish.retain && value < least {
                violation!("{} has retained {value} after {least} was acknowledged", HOSTS[node]);
            }
            return Ok(());
        }
        Err("nothing is retained".into())
    }
}
