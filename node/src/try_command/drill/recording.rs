//! What the drill has seen of a program. Times are seconds since the drill began.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The samples around one fault.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Recording {
    /// From the program's start or its last recovery until the fault began.
    pub before: Vec<Sample>,
    /// From then on.
    pub after: Vec<Sample>,
    /// When the cluster was whole again.
    pub ended_at: f64,
    /// How the program ended, if it did.
    pub exit: Option<Ending>,
}

/// The program at one moment, as the nodes that are not away see it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    pub at: f64,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub connections: BTreeSet<Connection>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub consumers: BTreeSet<Consumer>,
    /// The queues that it has used so far.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<Queue>,
    /// What it has done since the previous sample.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub activities: BTreeSet<Activity>,
    /// The default exchanges that have dropped an unroutable message or a direct reply since the previous sample.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub dropping: BTreeSet<Name>,
}

impl Sample {
    /// A program that connects for each message may show only through its activities.
    pub fn shows_program(&self) -> bool {
        !self.connections.is_empty() || !self.activities.is_empty()
    }

    pub fn queue(&self, name: &Name) -> Option<&Queue> {
        self.queues.iter().find(|queue| queue.name == *name)
    }

    pub fn consumers_of(&self, queue: &Name) -> usize {
        self.consumers.iter().filter(|consumer| consumer.queue == *queue).count()
    }

    pub fn has_messages_in(&self, queue: &Name) -> bool {
        self.queue(queue).is_some_and(|queue| queue.has_messages)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Connection {
    pub pid: String,
    /// The index of its node.
    pub node: usize,
    /// The heartbeat timeout in seconds, or 0.
    pub heartbeat: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Consumer {
    pub queue: Name,
    /// The pid of its channel.
    pub session: String,
    pub tag: String,
    /// The index of its connection's node.
    pub node: usize,
    pub user: String,
    pub protocol: Protocol,
    pub acknowledges: bool,
    /// 0 is no limit.
    pub prefetch: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    pub name: Name,
    /// Whether it is meant to go with its client, which may then declare another under a new name.
    pub is_temporary: bool,
    /// Whether messages wait for a delivery or an acknowledgement, or may do so since the queue has no leader to ask.
    pub has_messages: bool,
    /// The routing keys by exchange, without the default exchange.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bindings: BTreeMap<String, BTreeSet<String>>,
}

/// The name of a queue or an exchange.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Name {
    pub vhost: String,
    pub name: String,
}

/// The protocols that the drill treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Amqp091,
    Amqp10,
    Mqtt,
    Stomp,
    Stream,
}

impl Protocol {
    /// From a name in the statistics, such as `Web MQTT 3-1-1`.
    pub fn of(name: &str) -> Self {
        match name.trim_start_matches("Web ") {
            "AMQP 0-9-1" => Protocol::Amqp091,
            name if name.starts_with("AMQP") => Protocol::Amqp10,
            name if name.starts_with("MQTT") => Protocol::Mqtt,
            name if name.starts_with("STOMP") => Protocol::Stomp,
            _ => Protocol::Stream,
        }
    }

    /// Whether its consumers have a prefetch count, and can be cancelled while their channel stays open.
    pub fn has_classic_consumers(self) -> bool {
        matches!(self, Protocol::Amqp091 | Protocol::Stomp)
    }
}

/// Work that shows only as a rising counter. The order is that in which a report looks for a failure's cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Activity {
    /// Publishing to this exchange.
    Publishing(Name),
    /// Publishing messages that reach this queue.
    Routing(Name),
    /// Calling `basic.get` on this queue.
    Polling(Name),
    /// Acknowledging messages of this queue.
    Acknowledging(Name),
    /// Receiving messages of this queue as its consumer.
    Receiving(Name),
}

impl Activity {
    pub fn queue(&self) -> Option<&Name> {
        match self {
            Activity::Publishing(_) => None,
            Activity::Routing(queue)
            | Activity::Polling(queue)
            | Activity::Acknowledging(queue)
            | Activity::Receiving(queue) => Some(queue),
        }
    }

    /// The exchange, if the activity is publishing to a default exchange.
    pub fn default_exchange(&self) -> Option<&Name> {
        if let Activity::Publishing(exchange) = self { Some(exchange).filter(|it| it.name.is_empty()) } else { None }
    }

    /// The same activity on another queue.
    pub fn with_queue(&self, queue: &Name) -> Activity {
        match self {
            Activity::Publishing(_) => self.clone(),
            Activity::Routing(_) => Activity::Routing(queue.clone()),
            Activity::Polling(_) => Activity::Polling(queue.clone()),
            Activity::Acknowledging(_) => Activity::Acknowledging(queue.clone()),
            Activity::Receiving(_) => Activity::Receiving(queue.clone()),
        }
    }

    /// The queue without whose messages the activity cannot go on.
    pub fn source(&self) -> Option<&Name> {
        match self {
            Activity::Acknowledging(queue) | Activity::Receiving(queue) => Some(queue),
            Activity::Publishing(_) | Activity::Routing(_) | Activity::Polling(_) => None,
        }
    }
}

/// How a program's process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ending {
    Status(i32),
    Signal(i32),
}
