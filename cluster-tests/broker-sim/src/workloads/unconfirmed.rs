//! A pause is not a death: numbered messages without confirms, and queues that go with their consumers.
//!
//! This runs only where no node is ever gone, and its clients have no heartbeats. So nothing is excused: every message
//! arrives once and in order, and no client is cancelled or closed.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use warren_client::amqp091::{Client, Event};
use warren_proto::amqp091::{BasicAck, BasicConsume, Properties, QueueDeclare, RawPublish};
use warren_proto::mqtt::{Packet, Publish, Qos};
use warren_queue_features::Kind;

use crate::bounds::replies::reply_address;
use crate::clients::{Queue, connect, connect_without_heartbeats, mqtt, short};
use crate::drawn::{DrawnQueue, PolicyChanges};
use crate::health::Needs;
use crate::node::HOSTS;
use crate::system::now;
use crate::trace::{note, violation};
use crate::world::{Attempt, PROGRESS_BOUND_MS, TICK, World};

/// Shorter than many pauses.
const EXPIRES_MS: u64 = 1_500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Path {
    Exclusive,
    AutoDelete,
    Expiring,
    Classic,
    Quorum,
    DirectReply,
    Qos0,
}

impl Path {
    fn draw_queue(self, world: &World, name: &str) -> DrawnQueue {
        let kind = match self {
            Path::Exclusive | Path::DirectReply | Path::Qos0 => Kind::Classic,
            Path::AutoDelete | Path::Classic => world.pick(&[Kind::Classic, Kind::Mirrored]),
            Path::Expiring => world.pick(&[Kind::Classic, Kind::Mirrored, Kind::Quorum]),
            Path::Quorum => Kind::Quorum,
        };
        let mut drawn = DrawnQueue::draw(world, name, Some(kind));
        // Without confirms, nobody would learn what a limit refuses.
        drawn.may_have_limits = false;
        match self {
            Path::Expiring => drawn.features.declared.expires_ms = Some(EXPIRES_MS as i64),
            // Their messages pass no declared queue.
            Path::DirectReply | Path::Qos0 => drawn.changes = PolicyChanges::Manual,
            Path::Exclusive | Path::AutoDelete | Path::Classic | Path::Quorum => {}
        }
        drawn
    }
}

pub async fn start(world: &Rc<World>, name: &str) {
    use Path::*;
    for path in [Exclusive, AutoDelete, Expiring, Classic, Quorum, DirectReply, Qos0] {
        let name = format!("{name}-{path:?}").to_lowercase();
        let mut drawn = path.draw_queue(world, &name);
        let flow = Flow {
            world: Rc::clone(world),
            path,
            queue: drawn.prepare(world).await,
            no_ack: path == DirectReply || world.one_in(2),
            node: world.any_node(),
            address: name.clone(),
            name: name.clone(),
            sent: Cell::new(0),
            received: Cell::new(0),
        };
        if let Err(error) = flow.start().await {
            violation!("{name} cannot be set up: {error}");
        }
    }
}

enum End {
    Amqp(Box<Client>),
    Mqtt(Box<mqtt::Connection>),
}

/// One sender and one receiver.
struct Flow {
    world: Rc<World>,
    name: String,
    path: Path,
    queue: Queue,
    no_ack: bool,
    /// The receiver's node.
    node: usize,
    /// The routing key or topic.
    address: String,
    sent: Cell<u64>,
    received: Cell<u64>,
}

impl Flow {
    async fn start(mut self) -> Attempt {
        let mut receiver = self.connect(self.node).await?;
        note!("{} is received at {}, no_ack {}", self.name, HOSTS[self.node], self.no_ack);
        match &mut receiver {
            End::Amqp(client) => self.subscribe(client).await?,
            End::Mqtt(connection) => connection.subscribe(&self.name, Qos::Zero).await?,
        }
        let mut sender = self.connect(self.world.any_node()).await?;
        self.world.placements.watch(&self.name);

        Rc::clone(&self.world).spawn_duty(async move {
            let outcome = tokio::try_join!(self.send(&mut sender), self.receive(&mut receiver), self.contend());
            drop(receiver);
            match outcome {
                Ok(_) => self.check_removal().await,
                Err(error) => violation!("{} failed, though no node was gone: {error}", self.name),
            }
        });
        Ok(())
    }

    async fn connect(&self, node: usize) -> Attempt<End> {
        note!("{} connects to {}", self.name, HOSTS[node]);
        if self.path != Path::Qos0 {
            return Ok(End::Amqp(Box::new(connect_without_heartbeats(node).await?)));
        }
        let mut connection =
            mqtt::Connection::open(node, &format!("client{}", self.world.new_id()), false, None).await?;
        connection.endures_silence = true;
        Ok(End::Mqtt(Box::new(connection)))
    }

    fn declaration(&self) -> QueueDeclare {
        let exclusive = matches!(self.path, Path::Exclusive | Path::DirectReply);
        QueueDeclare { exclusive, auto_delete: self.path == Path::AutoDelete, ..self.queue.declaration() }
    }

    async fn subscribe(&mut self, client: &mut Client) -> Attempt {
        let declaration = self.declaration();
        if declaration.exclusive {
            client.call(declaration).await?;
        } else {
            connect(self.world.any_node()).await?.call(declaration).await?;
        }
        client.call(BasicConsume { queue: short(&self.name), no_ack: self.no_ack, ..Default::default() }).await?;
        if self.path == Path::DirectReply {
            self.address = reply_address(client, &self.name).await?;
        }
        Ok(())
    }

    fn publish(&self, client: &mut Client, properties: &Properties, body: &[u8]) {
        let publish =
            RawPublish { exchange: "", routing_key: self.address.as_bytes(), mandatory: false, immediate: false };
        client.publish(publish, |out| properties.encode(out), &Bytes::copy_from_slice(body));
    }

    async fn send(&self, sender: &mut End) -> Attempt {
        let world = &self.world;
        // Until every node knows the route.
        world.sleep(200..201).await;
        while world.is_publishing() {
            let number = self.sent.replace(self.sent.get() + 1);
            let payload = &number.to_be_bytes();
            note!("{}#{number} sent", self.name);
            match sender {
                End::Amqp(client) => self.publish(client, &Properties::persistent(), payload),
                End::Mqtt(connection) => {
                    connection.publish(&Publish {
                        qos: Qos::Zero,
                        topic: &self.address,
                        payload,
                        ..Publish::default()
                    });
                }
            }

            let next_at = now() + world.number(1..if world.is_rush() { 60 } else { 600 });
            while now() < next_at {
                self.next(sender, Duration::from_millis(next_at - now())).await?;
            }

            // A channel's first publish takes another way. Order holds only within a channel, so nothing may be under
            // way.
            if self.received.get() == self.sent.get()
                && world.one_in(15)
                && let Ok(other) = self.connect(world.any_node()).await
            {
                *sender = other;
            }
        }
        Ok(())
    }

    async fn receive(&self, receiver: &mut End) -> Attempt {
        let mut progress_at = now();
        while self.world.is_publishing() || self.received.get() < self.sent.get() {
            let expected = self.received.get();
            match self.next(receiver, TICK).await? {
                Some(number) if number == expected => {
                    note!("{}#{number} delivered", self.name);
                    self.received.set(number + 1);
                    progress_at = now();
                }
                Some(number) => return Err(format!("#{number} came in place of #{expected}").into()),
                None if expected == self.sent.get() => progress_at = now(),
                None if self.world.is_overdue(self.node, Needs::AllNodes, progress_at) => {
                    return Err(format!("#{expected} does not come").into());
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Writes, and waits up to `wait` for the number of a message.
    async fn next(&self, end: &mut End, wait: Duration) -> Attempt<Option<u64>> {
        let client = match end {
            End::Amqp(client) => client,
            End::Mqtt(connection) => {
                let Some(frame) = connection.next(wait).await? else { return Ok(None) };
                let Packet::Publish(publish) = frame.packet(mqtt::VERSION)? else { return Err("no publish".into()) };
                return Ok(Some(u64::from_be_bytes(publish.payload.try_into()?)));
            }
        };

        if client.events().is_empty() {
            tokio::time::timeout(wait, client.exchange()).await.unwrap_or(Ok(()))?;
        }
        let Some(event) = client.events().pop_front() else { return Ok(None) };
        let Event::Delivery(content) = event else { return Err(format!("{event:?}").into()) };
        let number = u64::from_be_bytes(content.body[..].try_into()?);

        // A replicated classic queue marks its backlog at a failover.
        if content.method.redelivered && !self.world.placements.mirror_failed_over(&self.name, 0, now()) {
            return Err(format!("#{number} is marked as redelivered").into());
        }
        if !self.no_ack {
            client.send(BasicAck { delivery_tag: content.method.delivery_tag, multiple: false });
        }
        Ok(Some(number))
    }

    /// A rival tries to take the exclusive queue.
    async fn contend(&self) -> Attempt {
        while self.path == Path::Exclusive && self.world.is_publishing() {
            let node = self.world.any_node();
            if let Ok(mut rival) = connect(node).await
                && rival.call(self.declaration()).await.is_ok()
            {
                return Err(format!("a rival at {} has taken the queue", HOSTS[node]).into());
            }
            self.world.sleep(200..1_200).await;
        }
        Ok(())
    }

    /// A queue that goes with its consumer does so once that has really left.
    async fn check_removal(&self) {
        let deadline = now() + EXPIRES_MS + PROGRESS_BOUND_MS;
        let exists = || {
            let broker = self.world.nodes[self.node].borrow().broker();
            broker.is_some_and(|(broker, _)| broker.metadata().queue("/", &self.name).is_some())
        };
        while matches!(self.path, Path::Exclusive | Path::AutoDelete | Path::Expiring) && exists() {
            if now() > deadline {
                return violation!("{} has outlasted its consumer", self.name);
            }
            tokio::time::sleep(TICK).await;
        }
    }
}
