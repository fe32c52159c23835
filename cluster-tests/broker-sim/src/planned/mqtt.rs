//! Stored QoS 0 subscriptions, one connected and one absent, and a shared subscription of two clean sessions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::json;
use warren_proto::mqtt::{Ack, Packet, Publish, Qos, kind};

use super::{serving_node, stay_connected};
use crate::clients::mqtt::{Connection, VERSION};
use crate::drawn::policy;
use crate::node::Status;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, PROGRESS_BOUND_MS, TICK, World};

const SHARED_FILTER: &str = "$share/workers/shared";
/// How long after its node was drained, or its queue's node began to stop, a subscriber may still be sent a message.
const IN_FLIGHT_MS: u64 = 500;

/// The numbered messages of one topic.
struct Topic {
    world: Rc<World>,
    /// Also the client identifier of a stored subscriber.
    name: &'static str,
    /// When each acknowledged message was published.
    acknowledged: RefCell<BTreeMap<u64, u64>>,
    received: RefCell<BTreeSet<u64>>,
    last_received_at: Cell<u64>,
    /// The spans of time in which the published messages may have been sent and not arrived, which QoS 0 allows.
    in_doubt: RefCell<Vec<(u64, u64)>>,
    /// When the newest message was published that the subscriber has received.
    received_up_to: Cell<u64>,
}

pub async fn start(world: &Rc<World>) -> Attempt {
    for name in ["present", "absent"] {
        if world.one_in(3) {
            policy::set_up(world, &session_queue(name), json!({"ha-mode": "all"})).await;
        }
        let mut subscriber = Connection::open(world.any_node(), name, true, None).await?;
        subscriber.subscribe(name, Qos::Zero).await?;
        subscriber.disconnect().await?;

        // A subscriber with QoS 0 drops a redelivered message unless that was published with QoS 1.
        let topic = Topic::start(world, name, Qos::Two);
        tokio::task::spawn_local(async move {
            while name == "absent" && topic.world.is_publishing() {
                tokio::time::sleep(TICK).await;
            }
            stay_connected(&topic.world, name, async |node| topic.receive_stored(node).await).await;
        });
    }

    // The founder gives the group's queue its node, and never acknowledges anything.
    let mut founder = Connection::open(world.any_node(), "founder", false, None).await?;
    founder.subscribe(SHARED_FILTER, Qos::One).await?;
    let topic = Topic::start(world, "shared", Qos::One);
    let occupied = Rc::new(RefCell::new(BTreeSet::new()));
    for member in ["first-member", "second-member"] {
        tokio::task::spawn_local(Rc::clone(&topic).run_member(member, Rc::clone(&occupied)));
    }
    world.sleep(1_000..1_001).await;
    founder.disconnect().await
}

fn session_queue(client_id: &str) -> String {
    format!("mqtt-subscription-{client_id}qos0")
}

impl Topic {
    /// Starts the topic's publisher, and the check that ends the run.
    fn start(world: &Rc<World>, name: &'static str, qos: Qos) -> Rc<Self> {
        let (acknowledged, received, last_received_at, in_doubt, received_up_to) = Default::default();
        let topic = Rc::new(Topic {
            world: Rc::clone(world),
            name,
            acknowledged,
            received,
            last_received_at,
            in_doubt,
            received_up_to,
        });

        let this = Rc::clone(&topic);
        world.spawn_duty(async move {
            stay_connected(&this.world, &format!("the publisher of {name}"), async |node| {
                this.publish(node, qos).await
            })
            .await;
            this.await_all().await;
        });
        topic
    }

    async fn publish(&self, node: usize, qos: Qos) -> Attempt {
        let mut connection = Connection::open(node, &format!("publisher{}", self.world.new_id()), false, None).await?;
        while self.world.is_publishing() {
            let number = self.world.new_id();
            let sent_at = now();
            note!("{}#{number} sent", self.name);
            let payload = &[number, sent_at].map(u64::to_be_bytes).concat();
            connection.publish(&Publish { qos, topic: self.name, packet_id: 1, payload, ..Publish::default() });

            match connection.reply(if qos == Qos::Two { kind::PUBREC } else { kind::PUBACK }).await?.get(2) {
                None | Some(..0x80) => _ = self.acknowledged.borrow_mut().insert(number, sent_at),
                Some(_) if qos == Qos::Two => violation!("the QoS 0 subscriber {} has failed a publish", self.name),
                // The group's classic queue refuses publishes while its node restarts.
                Some(_) => {}
            }
            if qos == Qos::Two {
                connection.ack(Ack::Pubrel, 1);
                connection.reply(kind::PUBCOMP).await?;
            }
            self.world.sleep(1..400).await;
        }
        Ok(())
    }

    async fn await_all(&self) {
        self.last_received_at.set(now());
        while let Some(number) = self.first_missing() {
            if now() > self.last_received_at.get() + PROGRESS_BOUND_MS {
                return violation!("{}#{number} was acknowledged, and is lost", self.name);
            }
            tokio::time::sleep(TICK).await;
        }
    }

    fn first_missing(&self) -> Option<u64> {
        let is_in_doubt = |at: &u64| self.in_doubt.borrow().iter().any(|(from, to)| (from..=to).contains(&at));
        let acknowledged = self.acknowledged.borrow();
        let mut missing = acknowledged.iter().filter(|(number, _)| !self.received.borrow().contains(*number));
        missing.find(|(_, sent_at)| !is_in_doubt(sent_at)).map(|(number, _)| *number)
    }

    /// The status of the only node of the stored session's queue.
    fn home_status(&self, asked: usize) -> Option<Status> {
        let (broker, _) = self.world.nodes[asked].borrow().broker()?;
        let home = broker.metadata().queue_target("/", &session_queue(self.name))?.location().sole_node()?;
        Some(self.world.nodes[crate::node::number(home)?].borrow().status())
    }

    async fn receive_stored(&self, node: usize) -> Attempt {
        let doubt = || self.in_doubt.borrow_mut().push((self.received_up_to.get(), now() + IN_FLIGHT_MS));

        // A session cannot be resumed while the node of its classic queue is away.
        let mut connection = loop {
            let before = self.home_status(node);
            match Connection::open(node, self.name, true, None).await.inspect_err(|_| doubt()) {
                Err(_) if [before, self.home_status(node)].iter().flatten().any(|home| *home != Status::Ready) => {
                    while self.home_status(node).is_some_and(|home| home != Status::Ready) {
                        tokio::time::sleep(TICK).await;
                    }
                }
                opened => break opened?,
            }
        };

        let watch_home = async {
            loop {
                self.world.sleep(10..11).await;
                if self.home_status(node) == Some(Status::Stopping) {
                    doubt();
                }
            }
        };
        tokio::select! {
            biased;
            ended = self.receive(&mut connection) => ended.inspect_err(|_| doubt()),
            never = watch_home => never,
        }
    }

    /// The members keep to different nodes, because a group of clean sessions ends when all are disconnected at once.
    async fn run_member(self: Rc<Self>, member: &str, occupied: Rc<RefCell<BTreeSet<usize>>>) {
        loop {
            let node = serving_node(&self.world);
            if !occupied.borrow_mut().insert(node) {
                self.world.sleep(1..10).await;
                continue;
            }

            let membership = async {
                let mut connection =
                    Connection::open(node, &format!("member{}", self.world.new_id()), false, None).await?;
                connection.subscribe(SHARED_FILTER, Qos::One).await?;
                self.receive(&mut connection).await
            };
            super::run_connection(&self.world, member, node, membership).await;
            occupied.borrow_mut().remove(&node);
        }
    }

    async fn receive(&self, connection: &mut Connection) -> Attempt {
        loop {
            let Some(frame) = connection.next(TICK).await? else { continue };
            let Packet::Publish(publish) = frame.packet(VERSION)? else { return Err("no publish".into()) };
            let number = u64::from_be_bytes(publish.payload[..8].try_into()?);
            note!("{}#{number} delivered", self.name);
            self.received_up_to.set(u64::from_be_bytes(publish.payload[8..].try_into()?));
            self.last_received_at.set(now());

            let is_new = self.received.borrow_mut().insert(number);
            match publish.qos {
                Qos::Zero if !is_new => violation!("{}#{number} came twice with QoS 0", self.name),
                Qos::Zero => {}
                Qos::One | Qos::Two => connection.ack(Ack::Puback, publish.packet_id),
            }
        }
    }
}
