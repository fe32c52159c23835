//! What the drill has seen of a program. Times are seconds since the drill began.

use std::collections::BTreeSet;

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
    /// What it has done since the previous sample.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub activities: BTreeSet<Activity>,
}

impl Sample {
    /// A program that connects for each message may show only through its activities.
    pub fn shows_program(&self) -> bool {
        !self.connections.is_empty() || !self.activities.is_empty()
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

/// Work that shows only as a rising counter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Activity {
    /// Publishing to this exchange.
    Publishing(Name),
    /// Publishing over the stream protocol, which has no exchanges, in this virtual host.
    Streaming(String),
    /// Calling `basic.get` in this virtual host.
    Polling(String),
}

/// How a program's process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ending {
    Status(i32),
    Signal(i32),
}
