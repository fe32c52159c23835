//! The sentences of a report, and the manual's remedies.

use std::collections::BTreeSet;

use super::baseline::Baseline;
use super::fault::Fault;
use super::recording::{Activity, Ending, Name, Protocol};
use super::risks::Risk;
use super::verdict::{Doubt, Problem, Verdict};

/// Names that a sentence lists before it counts the rest.
const MAX_NAMES: usize = 3;
/// Activities that the description of a program lists.
const MAX_ACTIVITIES: usize = 6;

pub const OWN_PAUSES: &str = "Some work stops without a fault too, so its recovery was not judged.";
pub const WAIT_LONGER: &str = "If the program only needs longer, raise --timeout.";
pub const UNSEEN: &str = "The broker cannot see whether a job was done twice or not at all, or whether an unconfirmed \
                          message was sent again.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remedy {
    pub advice: &'static str,
    /// The place in the manual.
    pub manual: &'static str,
}

const RECONNECT: Remedy = Remedy {
    advice: "Connect again in a loop, then declare, subscribe and publish again.",
    manual: "docs/guides/connecting.md#reconnecting",
};
const RESUBSCRIBE: Remedy = Remedy {
    advice: "Handle the cancel: declare the queue and subscribe again.",
    manual: "docs/guides/consuming.md#when-the-broker-cancels-a-consumer",
};
const RESUBSCRIBE_MQTT: Remedy = Remedy {
    advice: "Subscribe each time the client has connected, or use a persistent session.",
    manual: "docs/guides/mqtt.md#sessions-and-guarantees",
};
const REBIND: Remedy = Remedy {
    advice: "Bind the queue each time that it is declared.",
    manual: "docs/guides/connecting.md#reconnecting",
};
const ACKNOWLEDGE: Remedy = Remedy {
    advice: "Acknowledge each message on the channel that delivered it.",
    manual: "docs/guides/consuming.md#acknowledgements",
};
const ADDRESS_ANEW: Remedy = Remedy {
    advice: "Reply to the `reply_to` of each request, and declare queues again after connecting.",
    manual: "docs/guides/rpc.md#when-a-reply-does-not-come",
};
const AWAIT_ALARM: Remedy = Remedy {
    advice: "Let a blocked publish wait, or catch its timeout and publish again.",
    manual: "docs/guides/publishing.md#backpressure",
};

pub fn remedy(problem: &Problem, fault: Fault) -> Remedy {
    match (problem, fault) {
        (Problem::NotResumed(Activity::Acknowledging(_)), _) => ACKNOWLEDGE,
        (Problem::NotRouted(_), _) => ADDRESS_ANEW,
        (_, Fault::Cancel) => RESUBSCRIBE,
        (Problem::NotSubscribed { protocol: Protocol::Mqtt, .. }, _) => RESUBSCRIBE_MQTT,
        (Problem::NotBound { protocol: Some(Protocol::Mqtt), .. }, _) => RESUBSCRIBE_MQTT,
        (Problem::NotBound { .. }, _) => REBIND,
        (_, Fault::Alarm) => AWAIT_ALARM,
        _ => RECONNECT,
    }
}

/// One sentence for a problem that followed each of these faults, and lasted for `wait` seconds or more.
pub fn problem(problem: &Problem, wait: Option<u16>, faults: &[Fault]) -> String {
    let what = match problem {
        Problem::Exited(Ending::Status(status)) => format!("The program exited with status {status}"),
        Problem::Exited(Ending::Signal(signal)) => format!("The program was ended by signal {signal}"),
        Problem::NotConnected => "The program did not connect again".to_owned(),
        Problem::NotSubscribed { protocol: Protocol::Mqtt, .. } => "An MQTT client did not subscribe again".to_owned(),
        Problem::NotSubscribed { queue, before: 1, .. } => {
            format!("The consumer of {} did not subscribe again", quoted(queue))
        }
        Problem::NotSubscribed { queue, before, missing, .. } => {
            format!("{missing} of the {before} consumers of {} did not subscribe again", quoted(queue))
        }
        Problem::NotBound { protocol: Some(Protocol::Mqtt), .. } => {
            "An MQTT client did not subscribe to all its topics again".to_owned()
        }
        Problem::NotBound { queue, exchange, .. } => {
            format!("The program did not restore the bindings of {} to {}", quoted(queue), quoted(exchange))
        }
        Problem::NotResumed(stalled) => format!("The program did not resume {}", activity(stalled)),
        Problem::NotRouted(_) => "The program did not stop sending to a reply address or queue that is gone".to_owned(),
    };

    let cause = |fault: &Fault| match (fault, problem) {
        (Fault::Close, _) => "the connections were closed",
        (Fault::Cancel, Problem::NotSubscribed { before: 1, .. }) => "it was cancelled",
        (Fault::Cancel, Problem::NotSubscribed { .. }) => "they were cancelled",
        (Fault::Cancel, _) => "its consumers were cancelled",
        (Fault::Alarm, _) => "an alarm blocked publishers",
        (Fault::Restart, _) => "the nodes restarted",
        (Fault::Kill, _) => "its node was killed",
        (Fault::Freeze, _) => "its node froze",
    };
    let within = wait.map(|seconds| format!(" within {seconds} s")).unwrap_or_default();
    format!("{what}{within} after {}.", list(faults.iter().map(|fault| cause(fault).to_owned()).collect()))
}

pub fn doubt(doubt: Doubt) -> String {
    match doubt {
        Doubt::NoConnections => "The program keeps no connection open.".into(),
        Doubt::NoConsumers => "The program has no AMQP 0-9-1 or STOMP consumer of a lasting queue.".into(),
        Doubt::NoPublishing => "The program does not publish every few seconds.".into(),
        Doubt::NoHeartbeats => "Without heartbeats, the program cannot notice a frozen node.".into(),
        Doubt::LongHeartbeat(seconds) => format!("The heartbeat timeout of {seconds} s is too long to wait for."),
        Doubt::Untouched => "The fault touched nothing of this program.".into(),
        Doubt::FreezeUnnoticed => {
            "The program did not notice the frozen node, and continued when the node woke up.".into()
        }
        Doubt::OnlyIdle => "The program was idle and did not connect again. It may do so when it has work.".into(),
        Doubt::EndsByItself => "The program ends by itself too soon.".into(),
    }
}

pub fn only_subscribed(queues: &BTreeSet<Name>) -> String {
    format!("No messages came steadily from {}, so only the subscription was seen.", names_of(queues, quoted))
}

pub fn too_rare(work: &BTreeSet<Activity>) -> String {
    let mut items: Vec<String> = work.iter().take(MAX_NAMES).map(activity).collect();
    if work.len() > MAX_NAMES {
        items.push(format!("{} more", work.len() - MAX_NAMES));
    }
    format!("The program was too rarely seen {}, so that work was not judged.", list(items))
}

pub fn idle_connections(faults: &str) -> String {
    format!("{faults}: A connection did not come back. It may have been idle, or shared its work with another.")
}

pub fn risk(risk: Risk, names: &BTreeSet<Name>) -> (String, Remedy) {
    let queues = names_of(names, quoted);
    let exchanges = names_of(names, exchange);
    let (text, advice, manual) = match risk {
        Risk::NoConfirms => (
            format!("Publishes to {exchanges} are not confirmed, so a fault can lose them unnoticed."),
            "Turn on publisher confirms, or use QoS 1 in MQTT.",
            "docs/guides/publishing.md",
        ),
        Risk::Unroutable => (
            format!("Publishes to {exchanges} matched no queue, and were dropped."),
            "Publish with `mandatory`, or set an alternate exchange.",
            "docs/guides/exchanges.md#catching-unroutable-messages",
        ),
        Risk::AutomaticAcknowledgements => (
            format!("Messages from {queues} are acknowledged automatically, so a crash loses those in progress."),
            "Acknowledge each message after its work.",
            "docs/guides/consuming.md#acknowledgements",
        ),
        Risk::NoPrefetchLimit => (
            format!("Consumers of {queues} have no prefetch limit, so one of them can take a whole backlog."),
            "Set a prefetch count before subscribing.",
            "docs/guides/consuming.md#prefetch",
        ),
        Risk::NoHeartbeats => (
            "A connection has no heartbeats, so it cannot notice a dead node.".to_owned(),
            "Set a heartbeat timeout.",
            "docs/guides/connecting.md#heartbeats",
        ),
        Risk::NoReplicas => (
            format!("Only one node holds {queues}."),
            "Use durable queues with their default replicas for messages that must survive the loss of a node.",
            "docs/guides/classic-queues.md#replicas",
        ),
    };
    (text, Remedy { advice, manual })
}

/// What the drill expects the program to come back to.
pub fn program(baseline: &Baseline) -> String {
    let count = baseline.connections.len();
    let mut parts = vec![format!("{count} lasting connection{}", if count == 1 { "" } else { "s" })];
    let queues: BTreeSet<Name> = baseline.consumers.iter().map(|consumer| consumer.queue.clone()).collect();
    if !queues.is_empty() {
        parts.push(format!("consuming from {}", names_of(&queues, quoted)));
    }
    parts.extend(baseline.activities.keys().take(MAX_ACTIVITIES).map(activity));
    parts.join("; ")
}

/// A verdict as a line of progress.
pub fn outcome(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Recovered { interruption, .. } => format!("recovered after {interruption:.1} s"),
        Verdict::Failed(_) => "NOT RECOVERED".to_owned(),
        Verdict::Unjudged(why) => format!("not judged. {}", doubt(*why)),
    }
}

fn activity(activity: &Activity) -> String {
    match activity {
        Activity::Publishing(name) => format!("publishing to {}", exchange(name)),
        Activity::Routing(queue) => format!("sending messages to {}", quoted(queue)),
        Activity::Polling(queue) => format!("polling {}", quoted(queue)),
        Activity::Acknowledging(queue) => format!("acknowledging messages from {}", quoted(queue)),
        Activity::Receiving(queue) => format!("receiving messages from {}", quoted(queue)),
    }
}

fn quoted(name: &Name) -> String {
    format!("`{}`{}", name.name.escape_debug(), vhost_of(name))
}

fn exchange(name: &Name) -> String {
    if name.name.is_empty() { format!("the default exchange{}", vhost_of(name)) } else { quoted(name) }
}

fn vhost_of(name: &Name) -> String {
    if name.vhost == "/" { String::new() } else { format!(" in `{}`", name.vhost.escape_debug()) }
}

fn names_of(names: &BTreeSet<Name>, describe: fn(&Name) -> String) -> String {
    let mut items: Vec<String> = names.iter().take(MAX_NAMES).map(describe).collect();
    if names.len() > MAX_NAMES {
        items.push(format!("{} more", names.len() - MAX_NAMES));
    }
    list(items)
}

/// Joins items as in "a, b and c".
pub fn list(mut items: Vec<String>) -> String {
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}
