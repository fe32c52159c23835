//! Tells an operator what new settings would do to a queue, or have done.

use serde::Serialize;
use warren_policy::{Cost, DeadLetterRoute, Loss, SettingChange};
use warren_queue_host::symptoms::quoted;

use super::Change;

const STRATEGY_KEY: &str = "dead-letter-strategy";

/// What new settings do to one queue.
#[derive(Debug, Serialize)]
pub struct Impact {
    /// The settings that get another value.
    pub changes: Vec<SettingChange>,
    /// The waiting messages that are dropped or dead-lettered at once; `None` if their number is not known.
    pub dropped: Option<u64>,
    /// The number of messages that may be dropped later because they have no dead-letter route.
    pub endangered: u64,
    /// Says which messages are at risk, if any are.
    pub warning: Option<String>,
    /// Says that the strategy `at-least-once` loses its effect on the length limits, or has none at all.
    pub notice: Option<String>,
}

/// Whether a change is yet to be made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names document the variants")]
pub enum Tense {
    Conditional,
    Past,
}

impl Tense {
    pub(super) fn pick(self, conditional: &'static str, past: &'static str) -> &'static str {
        if self == Tense::Conditional { conditional } else { past }
    }
}

impl Impact {
    /// Describes a change that has been assessed.
    pub fn new(change: &Change, tense: Tense) -> Self {
        let cost = &change.cost;
        let will = tense.pick("Would", "Will");
        let sentences = [
            describe_loss(change, tense),
            cost.endangers_dead_letters.then(|| {
                let which = if change.new.drops_dead_letters() {
                    "that no target accepts"
                } else {
                    "of a TTL or a length limit that have no route, beyond their share of the disk"
                };
                format!("{will} drop the waiting dead letters {which}.")
            }),
            describe_lost_route(cost, if change.new.keeps_dead_letters() { tense.pick("Might", "May") } else { will }),
            cost.passes_delivery_limit.then(|| {
                format!(
                    "{will} remove any messages that have passed the new delivery limit when they are next requeued."
                )
            }),
        ];
        let sentences: Vec<String> = sentences.into_iter().flatten().collect();

        Impact {
            changes: change.old.changes_to(&change.new),
            dropped: cost.loss.count().filter(|count| *count > 0 || !cost.endangers_dead_letters),
            endangered: cost.endangered,
            warning: (!sentences.is_empty()).then(|| sentences.join(" ")),
            notice: describe_strategy(change, tense),
        }
    }
}

fn describe_loss(change: &Change, tense: Tense) -> Option<String> {
    let text = match change.cost.loss {
        Loss::Nothing => return None,
        Loss::Exactly(count) => return Some(describe_removal(change, "", count, tense)),
        Loss::About(count) => return Some(describe_removal(change, "about ", count, tense)),
        Loss::IfRequeued => "Would exceed the new limit if its consumers left.",
        Loss::Unknown => tense.pick(
            "Did not answer, and may be above the new limit.",
            "Did not answer, and loses any messages above the new limit.",
        ),
        Loss::Segments => tense.pick(
            "Would delete any segments beyond the new retention.",
            "Deletes any segments beyond the new retention.",
        ),
        Loss::QueueIfUnused => tense.pick(
            "Would be deleted with its messages if left unused.",
            "Will be deleted with its messages if left unused.",
        ),
    };
    Some(text.to_owned())
}

/// Describes the removal of `count` messages. It calls them dropped if no dead-letter target would take them.
fn describe_removal(change: &Change, about: &str, count: u64, tense: Tense) -> String {
    let dropped = format!("{} {about}{count} of its messages", tense.pick("Would drop", "Dropped"));
    let Some(exchange) = change.new.dead_letter_exchange() else { return format!("{dropped}.") };

    let exchange = quoted(exchange.as_bytes());
    let verb = tense.pick("Would dead-letter", "Dead-lettered");
    let passed_on = format!("{verb} {about}{count} of its messages to exchange {exchange}");
    let waits = change.new.keeps_dead_letters();
    match change.cost.route {
        DeadLetterRoute::Nowhere if waits => format!("{passed_on}, which has no route for them. They wait for one."),
        DeadLetterRoute::Uncertain if waits => format!("{passed_on}. Those that match none of its bindings wait."),
        DeadLetterRoute::Open { room } if waits && room < count => format!(
            "{passed_on}, whose queues have room for {room}. The others wait, or displace messages in those queues."
        ),
        DeadLetterRoute::Nowhere => format!("{dropped}, because exchange {exchange} has no route for them."),
        DeadLetterRoute::Uncertain => format!("{passed_on}, which drops those that match none of its bindings."),
        DeadLetterRoute::Open { room: 0 } => {
            format!("{dropped}, because the queues behind exchange {exchange} are full.")
        }
        DeadLetterRoute::Open { room } if room < count => format!(
            "{} {about}{} of its messages and {} {room}, because the queues behind exchange {exchange} have room for no more.",
            tense.pick("Would drop", "Dropped"),
            count - room,
            tense.pick("dead-letter", "dead-lettered"),
        ),
        DeadLetterRoute::Open { .. } => format!("{passed_on}."),
    }
}

fn describe_lost_route(cost: &Cost, will: &str) -> Option<String> {
    // Another sentence of the warning covers the dead letters that are already waiting.
    let only_letters = cost.endangers_dead_letters && cost.backlog.is_some_and(|of| of.dead_letters == cost.endangered);
    if !cost.loses_route || only_letters {
        return None;
    }

    let messages = match cost.backlog {
        Some(_) => format!("up to {} of its messages", cost.endangered),
        None => "any waiting messages".to_owned(),
    };
    let why = match cost.route {
        DeadLetterRoute::Nowhere => "have no route",
        DeadLetterRoute::Uncertain => "may have no route",
        DeadLetterRoute::Open { .. } => "may find their targets full",
    };
    Some(format!("{will} drop {messages} when they expire or exceed a limit, because its dead letters then {why}."))
}

fn describe_strategy(Change { old, new, .. }: &Change, tense: Tense) -> Option<String> {
    let is_asked = new.get(STRATEGY_KEY).is_some_and(|strategy| strategy == "at-least-once");
    let count = tense.pick("would no longer count", "no longer count");
    match (old.is_at_least_once(), is_asked && new.dead_letter_exchange().is_none()) {
        _ if new.is_at_least_once() || old == new => None,
        (true, _) => Some(format!("Waiting dead letters {count} towards the length limits.")),
        (false, true) => Some("The strategy at-least-once has no effect without a dead-letter exchange.".to_owned()),
        (false, false) => None,
    }
}
