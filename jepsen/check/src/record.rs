//! One line of a recorded history.
//!
//! An operation is an `invoke` and one completion: `ok` (it happened), `fail` (it certainly did not) or `info` (nobody
//! knows). What a node sends without being asked, a delivery or a notice, is an `ok` without an `invoke`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Where an operation stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// It is asked for.
    Invoke,
    /// It happened.
    Ok,
    /// It certainly did not happen.
    Fail,
    /// It may have happened or not. Every record of a fault is of this kind.
    Info,
}

/// Who acts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Actor {
    /// A client. One whose operation ended as [`Kind::Info`] goes on under another number.
    Process(u64),
    /// Who breaks things.
    Nemesis,
}

impl Serialize for Actor {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Actor::Process(number) => serializer.serialize_u64(*number),
            Actor::Nemesis => serializer.serialize_str("nemesis"),
        }
    }
}

impl<'de> Deserialize<'de> for Actor {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum Either {
            Number(u64),
            Name(String),
        }
        match Either::deserialize(deserializer)? {
            Either::Number(number) => Ok(Actor::Process(number)),
            Either::Name(name) if name == "nemesis" => Ok(Actor::Nemesis),
            Either::Name(name) => Err(serde::de::Error::custom(format!("`{name}` is no process"))),
        }
    }
}

/// What became of a settled delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Settle {
    /// Nothing was sent.
    None,
    /// It was sent; no reply shows that it arrived.
    Sent,
    /// The node replied that it knows.
    Proven,
}

/// One line of a history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Counts from 0.
    pub index: u64,
    /// When, in ns since the run began.
    pub time: u64,
    /// Where the operation stands.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// Who.
    pub process: Actor,
    /// Which workload it belongs to; empty for faults.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub workload: String,
    /// What is done: a word of the workload's, `enqueue` for example, or a nemesis's name with `-start` or `-stop`.
    pub f: String,
    /// To what, and with what result: as the workload has it.
    pub value: Value,
    /// The node asked, from 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<usize>,
    /// Why it failed, or why nobody knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// For settlements.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settle: Option<Settle>,
}

impl Record {
    /// A record without index and time, which whoever writes the history gives it.
    pub fn new(process: Actor, kind: Kind, f: &str, value: Value) -> Self {
        let f = f.to_owned();
        Record {
            index: 0,
            time: 0,
            kind,
            process,
            workload: String::new(),
            f,
            value,
            node: None,
            error: None,
            settle: None,
        }
    }

    /// Whether a client made it.
    pub fn is_client(&self) -> bool {
        matches!(self.process, Actor::Process(_))
    }
}
