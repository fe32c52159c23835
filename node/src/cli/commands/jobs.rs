//! Pausing queues, and redriving, moving and deleting messages.

use serde_json::json;
use warren_management::wire::DOCUMENT;
use warren_queue_jobs::{self as jobs, Action};

use super::{Command, Kind, Own, QUEUES, Tool, command, query};
use crate::admin::OPERATOR;
use crate::admin::response::{listing, reply, value};

const OPTIONS: &[&str] =
    &["to", "count", "rate", "reason", "origin", "header", "message-id", "correlation-id", "no-wait"];
const MEANINGS: &[(&str, &str)] = &[
    ("to", "Queue that gets the messages, in the same virtual host"),
    ("count", "Takes at most this many messages, the oldest first"),
    ("rate", "Takes at most this many messages per second"),
    ("reason", "Selects by the last death: `rejected`, `expired`, `maxlen` or `delivery_limit`"),
    ("origin", "Selects the messages that last died in this queue"),
    ("header", "Selects by a header, as `NAME=VALUE`; may be repeated"),
    ("message-id", "Selects the messages with this `message_id`"),
    ("correlation-id", "Selects the messages with this `correlation_id`"),
    ("no-wait", "Returns once the job has started"),
];

const fn job(name: &'static str, banner: &'static str, action: Action) -> Command {
    // A deletion has no `--to`.
    let from = matches!(action, Action::Delete) as usize;
    command(name, &["queue"], banner, Kind::Own(Own::Job(action)))
        .of(QUEUES)
        .options(OPTIONS.split_at(from).1)
        .meanings(MEANINGS.split_at(from).1)
}

pub const COMMANDS: &[Command] = &[
    command("pause", &["queue"], "Pausing queue '{queue}' in vhost '{vhost}' ...", Kind::Done(""))
        .of(QUEUES)
        .within(60)
        .in_vhost()
        .about("Stops a queue's deliveries while publishes continue")
        .example("orders")
        .runs(&async |c| reply(c.broker()?.topology().set_paused(OPERATOR, c.vhost(), c.arg("queue")?, true).await)),
    command("resume", &["queue"], "Resuming queue '{queue}' in vhost '{vhost}' ...", Kind::Done(""))
        .of(QUEUES)
        .within(60)
        .in_vhost()
        .about("Continues the deliveries of a paused queue")
        .example("orders")
        .runs(&async |c| reply(c.broker()?.topology().set_paused(OPERATOR, c.vhost(), c.arg("queue")?, false).await)),
    job("redrive", "Redriving messages of queue '{queue}' in vhost '{vhost}' ...", Action::Redrive)
        .about("Returns dead letters to the queues that they died in")
        .example("orders.dead --reason rejected --rate 100"),
    job("move_messages", "Moving messages of queue '{queue}' in vhost '{vhost}' ...", Action::Move)
        .about("Moves selected messages to the queue that `--to` names")
        .example("orders --to parked --header 'tenant=acme'"),
    job("delete_messages", "Deleting messages of queue '{queue}' in vhost '{vhost}' ...", Action::Delete)
        .about("Deletes selected messages")
        .example("orders.dead --reason expired"),
    query(
        "list_jobs",
        &[],
        "Listing jobs for vhost {vhost} ...",
        Kind::Listing {
            columns: &[
                "id",
                "queue",
                "action",
                "state",
                "total",
                "scanned",
                "processed",
                "skipped",
                "dry_run",
                "to",
                "user",
                "node",
                "blocked",
                "error",
            ],
            default: &["id", "queue", "action", "dry_run", "state", "total", "processed", "skipped"],
        },
    )
    .of(&[Tool::Queues, Tool::Diagnostics])
    .within(60)
    .about("Lists running and recent redrives, moves and deletions of messages")
    .runs(&async |c| listing(jobs::list(c.broker()?, OPERATOR, c.vhost()).await?, "nodes")),
    command(
        "cancel_job",
        &["queue", "id?"],
        "Cancelling the job on queue '{queue}' in vhost '{vhost}' ...",
        Kind::Result("Job {id} is {state} after {processed} messages"),
    )
    .of(QUEUES)
    .within(60)
    .in_vhost()
    .about("Stops a redrive, move or deletion of messages")
    .example("orders.dead")
    .runs(&async |c| {
        reply(jobs::cancel(c.broker()?, OPERATOR, c.vhost(), c.arg("queue")?, c.request.optional("id")).await)
    }),
    command(
        "cancel_scheduled",
        &["queue", "id"],
        "Cancelling delayed message '{id}' of queue '{queue}' in vhost '{vhost}' ...",
        Kind::Result("{text}"),
    )
    .of(QUEUES)
    .within(60)
    .in_vhost()
    .about("Removes the delayed message with a schedule id, unless it is due")
    .example("timeouts order-17")
    .runs(&async |c| {
        let cancelled =
            c.broker()?.topology().cancel_scheduled(OPERATOR, c.vhost(), c.arg("queue")?, c.arg("id")?).await?;
        let text = if cancelled { "Cancelled" } else { "Too late: no message with this id is waiting" };
        value(json!({"text": text, DOCUMENT: {"cancelled": cancelled}}))
    }),
    command(
        "discard_dead_letters",
        &["queue"],
        "Discarding the waiting dead letters of queue '{queue}' in vhost '{vhost}' ...",
        Kind::Result("{text}"),
    )
    .of(QUEUES)
    .within(120)
    .in_vhost()
    .about("Drops the dead letters that wait in their source queue for a route or a target")
    .example("orders")
    .runs(&async |c| {
        let count = c.broker()?.topology().discard_dead_letters(OPERATOR, c.vhost(), c.arg("queue")?).await?;
        value(json!({"text": format!("Discarded: {count}"), DOCUMENT: {"discarded": count}}))
    }),
];
