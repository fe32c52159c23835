//! Why a run cannot go on.

use std::collections::BTreeMap;
use std::io;

use serde_json::Value;

use crate::client::amqp::SessionError;
use crate::host::NodeIndex;

/// A fault of the harness or of its host, not of what is tested. A `reason` is a reply as the history would record it.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each variant's text says what it is")]
pub enum Broken {
    #[error("{action}: {reason}")]
    Nemesis { action: String, reason: String },
    #[error("the faults cannot be lifted: {0}")]
    Heal(io::Error),
    #[error("the network is not as it was before the faults: {wrong}")]
    NetworkNotHealed { wrong: String },
    #[error("{workload} cannot be set up: {reason}")]
    SetUp { workload: &'static str, reason: String },
    #[error("{reason}")]
    Command { reason: String },
    #[error("queues are not declared: {0}")]
    Declare(SessionError),
    #[error("cannot subscribe over MQTT: {0}")]
    Subscribe(io::Error),
    #[error("{node} does not have the flags disabled: {states:?}")]
    FlagsNotDisabled { node: String, states: BTreeMap<String, String> },
    #[error("the cluster is not on the legacy store: {state}")]
    NotOnLegacyStore { state: Value },
    #[error("failed to preload the legacy store: {reason}")]
    Preload { reason: String },
    #[error("the nodes have no test service: their program must be built with `tested`")]
    NoTestService,
    #[error("no node's test service answers: {reason}")]
    TestServiceUnreachable { reason: String },
    #[error("the cluster has no member")]
    NoMember,
    #[error("node {node}: {reason}")]
    Connect { node: NodeIndex, reason: String },
    #[error("the queues of node {node}: {error}")]
    ListQueues { node: NodeIndex, error: io::Error },
    #[error("a node whose member was removed: {reason}")]
    Restart { reason: String },
    #[error("the last {what}: {reason}")]
    FinalRead { what: &'static str, reason: String },
    #[error("no node of the healed cluster reads the lists")]
    ListsUnreadable,
    #[error("the host stalled for too long")]
    Stalled,
}
