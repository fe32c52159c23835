//! Clients on simulated sockets. They reconnect to a random node whenever they fail, and tell a ledger what they see.

pub mod bursts;
pub mod consumer;
pub mod mqtt;
pub mod publisher;
pub mod receiver;
pub mod sender;
pub mod single_active;

use std::time::Duration;

use warren_client::Uri;
use warren_client::amqp091::Client;
use warren_metastore::records::QueueKind;
use warren_proto::amqp091::{FieldTable, FieldValue, QueueDeclare, ShortStr};
use warren_queue_features::{Features, Kind, Overflow};

use crate::node::{AMQP_PORT, HOSTS};
use crate::trace::{note, violation};
use crate::world::{Attempt, World};

/// In seconds. A client gives a silent node up after twice that.
const HEARTBEAT: u16 = 5;

pub fn uri(node: usize, port: u16, user: &str) -> Uri {
    let mut uri = Uri::parse(&format!("amqp://{user}:guest@{}:{port}", HOSTS[node])).expect("a valid URI");
    (uri.heartbeat, uri.timeout) = (Some(HEARTBEAT), Duration::from_secs(5));
    uri
}

pub async fn connect(node: usize) -> Attempt<Client> {
    Ok(Client::open(&uri(node, AMQP_PORT, "guest"), "simulated").await?)
}

/// A connection that outlasts a pause of its node.
pub async fn connect_without_heartbeats(node: usize) -> Attempt<Client> {
    Ok(Client::open(&Uri { heartbeat: None, ..uri(node, AMQP_PORT, "guest") }, "simulated").await?)
}

pub fn short(text: &str) -> ShortStr {
    ShortStr::truncated(text)
}

/// A durable queue, as its clients declare it.
#[derive(Debug, Clone)]
pub struct Queue {
    pub name: String,
    pub kind: QueueKind,
    arguments: FieldTable,
    /// Its clients declare it whenever they connect.
    pub is_declared_by_clients: bool,
    /// It refuses publishes while it is full.
    pub is_bounded: bool,
}

impl Queue {
    /// `members` counts for the replicated kinds.
    pub fn new(name: &str, kind: QueueKind, members: usize) -> Self {
        let queue = Queue {
            name: name.into(),
            kind,
            arguments: FieldTable::new(),
            is_declared_by_clients: false,
            is_bounded: false,
        };
        match kind {
            QueueKind::Quorum => {
                queue.with("x-queue-type", "quorum").with("x-quorum-initial-group-size", members as i64)
            }
            QueueKind::Stream => queue.with("x-queue-type", "stream").with("x-initial-cluster-size", members as i64),
            _ => queue,
        }
    }

    pub fn with_features(name: &str, features: &Features, dead_letter_queue: Option<&str>) -> Self {
        Queue {
            name: name.into(),
            kind: if features.kind == Kind::Quorum { QueueKind::Quorum } else { QueueKind::Classic },
            arguments: features.arguments(dead_letter_queue),
            is_declared_by_clients: false,
            is_bounded: features.overflow != Overflow::DropHead,
        }
    }

    pub fn with(mut self, argument: &str, value: impl Into<FieldValue>) -> Self {
        self.arguments.set(argument, value);
        self
    }

    pub fn has(&self, argument: &str) -> bool {
        self.arguments.get(argument).is_some()
    }

    /// Whether every consumer with room gets its share of the confirmed messages.
    pub fn serves_in_turns(&self) -> bool {
        !["x-single-active-consumer", "x-message-groups", "x-dead-letter-exchange"].iter().any(|name| self.has(name))
    }

    pub fn declaration(&self) -> QueueDeclare {
        QueueDeclare {
            queue: short(&self.name),
            durable: true,
            arguments: self.arguments.clone(),
            ..Default::default()
        }
    }

    pub async fn declare(&self, client: &mut Client) -> Attempt {
        client.call(self.declaration()).await?;
        Ok(())
    }

    /// Declares it on a connection of its own.
    pub async fn declare_at(&self, node: usize) -> Attempt {
        let mut client = connect(node).await?;
        self.declare(&mut client).await?;
        client.close().await;
        Ok(())
    }

    /// Declares it before any fault.
    pub async fn set_up(&self, world: &World) {
        // The node that leaves amid a conversion must not take a queue's only copy with it.
        let leaving = world.plan.departure.filter(|_| world.plan.strikes_conversion).map(|departure| departure.node);
        let mut node = world.any_node();
        while Some(node) == leaving {
            node = world.any_node();
        }
        note!("{} is declared at {}: {:?}", self.name, HOSTS[node], self.arguments);
        if let Err(error) = self.declare_at(node).await {
            violation!("{} cannot be declared: {error}", self.name);
        }
    }
}
