//! What clients do during a run.

mod amqp10;
mod backlog;
mod broken;
mod bystanders;
mod caller;
mod classic;
mod command;
mod commits;
mod consumer;
mod dead_letter;
mod definitions;
mod drain;
mod error;
mod exclusive;
mod flag_enable;
mod hosts;
mod keys;
mod kv;
mod log;
mod members;
mod meta_append;
mod meta_refs;
mod meta_set;
mod migrate;
mod mqtt;
mod propagation;
mod publisher;
mod queue;
mod queue_multi;
mod queue_order;
mod queues;
mod register;
mod remote_drain;
mod sac;
mod session;
mod shovel;
mod unique_create;

use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::context::Context;
use crate::options::{Options, OptionsError, Reads};

pub use broken::Broken;
pub use bystanders::Bystanders;
pub use definitions::Definitions;
pub(crate) use drain::record_undrained;
pub use error::OperationError;
pub use exclusive::Exclusive;
pub use flag_enable::FlagEnable;
pub use members::Members;
pub use meta_append::MetaAppend;
pub use meta_refs::MetaRefs;
pub use meta_set::MetaSet;
pub use register::Register;
pub use unique_create::UniqueCreate;

/// The group of the metadata, as nodes call it.
pub const METADATA: &str = "metadata";
/// The workload whose queue has three replicas in a cluster of any size.
pub const QUEUE_THREE: &str = "queue-three";
/// The record in which the workload `classic` gives the `count` of its queues' replicas.
pub(crate) const REPLICAS: &str = "replicas";
/// Begins the names of the workloads' queues in a cluster that the run has started.
pub(crate) const QUEUE_PREFIX: &str = "jepsen.";

/// Something that clients do. Records carry its name.
pub trait Workload: Send + Sync {
    /// Its name on the command line.
    fn name(&self) -> &'static str;

    /// The Raft group that it is about, as nodes call it: where the workload comes first, faults of a leader are for
    /// this one's.
    fn group(&self) -> String {
        METADATA.to_owned()
    }

    /// Declares what it needs, before any fault.
    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>>;

    /// Lines that it wants in the nodes' configuration files. `{address}` stands for the node's own.
    fn settings(&self) -> Vec<String> {
        Vec::new()
    }

    /// How many processes it wants, of the number asked for.
    fn processes(&self, asked: usize) -> usize {
        asked
    }

    /// One client, until [`Context::stop`] is cancelled. It reconnects by itself, to another node if need be, and takes
    /// a new process number after each operation of which nobody knows what became of it.
    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()>;

    /// One operation by way of a node, as proof that the healed cluster works. An error says what did not.
    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>>;

    /// After the recovery gate: drains and reads what the checkers want to see at the end.
    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>>;
}

/// Makes a workload as the options have it.
type Make = fn(&Options) -> Arc<dyn Workload>;

/// Every workload: its name, one line of help, and how it is made.
const ALL: &[(&str, &str, Make)] = &[
    ("queue", "publishers and consumers of one quorum queue", |options| Arc::new(queue::QueueWorkload::new(options))),
    (QUEUE_THREE, "the same with three replicas, however many nodes there are", |options| {
        Arc::new(queue::QueueWorkload::three_replicas(options))
    }),
    ("queue-order", "one consumer of each of two queues, which must see each publisher's order", |options| {
        Arc::new(queue_order::QueueOrder::new(options))
    }),
    ("queue-multi", "the same as queue with twenty queues", |options| Arc::new(queue_multi::new(options))),
    ("rolling", "the same with three queues, each served again within 10 s when a node restarts", |options| {
        Arc::new(queue::QueueWorkload::rolling(options))
    }),
    ("disk", "the same with one queue, served again within 15 s when a disk stands still or is full", |options| {
        Arc::new(queue::QueueWorkload::disk(options))
    }),
    ("backlog", "publishers of a quorum queue that begins with 20,000 messages of 1 KiB", |options| {
        Arc::new(backlog::BacklogWorkload::new(options))
    }),
    ("amqp10", "publishers and consumers of one quorum queue over AMQP 1.0", |_| Arc::new(amqp10::Amqp10)),
    ("classic", "two durable classic queues, one consumed and one with a backlog", |options| {
        Arc::new(classic::Classic::by_default(options))
    }),
    ("classic-local", "the same with a policy that keeps both on one node", |options| {
        Arc::new(classic::Classic::local(options))
    }),
    ("mqtt", "MQTT sessions with QoS 1 and 2 that move between nodes", |_| Arc::new(mqtt::Mqtt::plain())),
    ("mqtt-shared", "the same with three members of a shared subscription", |_| Arc::new(mqtt::Mqtt::shared())),
    ("dead-letter", "messages that expire, are rejected or returned too often, and the queue they go to", |options| {
        Arc::new(dead_letter::DeadLetter::at_least_once(options))
    }),
    ("dead-letter-once", "the same with the strategy at-most-once", |options| {
        Arc::new(dead_letter::DeadLetter::at_most_once(options))
    }),
    ("dead-letter-default", "the same without a strategy, and with a target that is often full", |options| {
        Arc::new(dead_letter::DeadLetter::by_default(options))
    }),
    ("atomic-commit", "two stages of workers that commit each job together with its result", |options| {
        Arc::new(commits::Commits::atomic(options))
    }),
    ("plain-commit", "the same without x-atomic-commit: a control that fails when a job runs twice", |options| {
        Arc::new(commits::Commits::plain(options))
    }),
    ("shovel", "a shovel between two quorum queues", |options| Arc::new(shovel::Shovel::new(options))),
    ("log", "publishers and readers of one stream", |options| Arc::new(log::Log::new(options))),
    ("sac", "a queue with a single active consumer, which is killed, cancelled and outranked", |options| {
        Arc::new(sac::Sac::new(options))
    }),
    ("register", "registers in the metadata, read and written by few clients", |options| {
        Arc::new(Register::new(options.reads, options))
    }),
    ("register-local", "the same, read as the node has them", |options| Arc::new(Register::new(Reads::Local, options))),
    ("meta-append", "transactions over lists in the metadata", |_| Arc::new(MetaAppend::default())),
    ("meta-set", "queues, exchanges and bindings declared and deleted, listed by every node at the end", |options| {
        Arc::new(MetaSet::new(options))
    }),
    ("propagation", "bindings made and ended through one node, and publishes through all", |_| {
        Arc::new(propagation::Propagation)
    }),
    ("unique-create", "ten clients declare one name with different arguments", |_| Arc::new(UniqueCreate::default())),
    ("meta-refs", "objects that refer to each other, looked at in exports", |_| Arc::new(MetaRefs)),
    ("exclusive", "queues that live as long as their owners", |_| Arc::new(Exclusive::default())),
    ("flag-enable", "feature flags enabled by way of all nodes", |_| Arc::new(FlagEnable::default())),
    ("migrate", "starts on the legacy store and enables khepri_db; combine with other workloads", |_| {
        Arc::new(migrate::Migrate)
    }),
    ("members", "nodes that join and leave, and a queue whose members move", |_| Arc::new(Members::default())),
];

/// The workload of that name.
pub fn by_name(name: &str, options: &Options) -> Option<Arc<dyn Workload>> {
    ALL.iter().find(|(known, _, _)| *known == name).map(|(_, _, make)| make(options))
}

/// A name for all workloads that are to outlive the death of every node.
const CRASH_ALL: &str = "crash-all";
const OUTLIVE_ALL: [&str; 7] = ["queue", "sac", "dead-letter", "register", "meta-append", "meta-set", "exclusive"];

/// The names of all workloads, each with a line of help.
pub fn names() -> impl Iterator<Item = (&'static str, &'static str)> {
    let all = ALL.iter().map(|(name, help, _)| (*name, *help));
    all.chain([(CRASH_ALL, "queues of all kinds and metadata together: for faults that take all nodes at once")])
}

/// The workloads that names stand for. An error if one is there twice.
pub fn expanded(names: &[String]) -> Result<Vec<String>, OptionsError> {
    let mut all: Vec<String> = Vec::new();
    for name in names {
        let parts = if name == CRASH_ALL { &OUTLIVE_ALL[..] } else { &[name.as_str()] };
        for part in parts {
            if all.iter().any(|known| known == part) {
                return Err(OptionsError::DuplicateWorkload { name: (*part).to_owned() });
            }
            all.push((*part).to_owned());
        }
    }
    Ok(all)
}

/// The group that faults of a leader are for: the first workload's.
pub fn group_under_test(options: &Options) -> String {
    let first = options.workload.first().and_then(|name| by_name(name, options));
    first.map_or_else(|| METADATA.to_owned(), |workload| workload.group())
}

/// What is said to whoever names a workload that is not there.
pub fn unknown(name: &str) -> String {
    let known: Vec<_> = names().map(|(name, _)| name).collect();
    format!("there is no workload `{name}`; there are {}", known.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_name_may_stand_for_many_workloads_but_none_is_made_twice() {
        let asked = |names: &[&str]| expanded(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>());
        assert_eq!(asked(&["queue", "sac"]), Ok(vec!["queue".to_owned(), "sac".to_owned()]));
        assert_eq!(asked(&["members", "crash-all"]).unwrap().len(), 1 + OUTLIVE_ALL.len());
        assert!(asked(&["register", "register"]).unwrap_err().to_string().contains("twice"));
        assert!(asked(&["crash-all", "sac"]).unwrap_err().to_string().contains("sac twice"));
    }

    #[test]
    fn faults_of_a_leader_are_for_what_the_first_workload_is_about() {
        #[derive(clap::Parser)]
        struct Run {
            #[command(flatten)]
            options: Options,
        }
        let group =
            |names: &str| group_under_test(&<Run as clap::Parser>::parse_from(["run", "--workload", names]).options);
        assert_eq!(group("queue-multi,register"), "//jepsen.queue-multi.0");
        assert_eq!((group("register,queue"), group("members")), ("metadata".into(), "//jepsen.members".into()));
    }
}
