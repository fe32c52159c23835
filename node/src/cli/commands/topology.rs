//! Queues, exchanges and bindings.

use warren_management::{self as management, Code, topology};

use super::{Command, DIAGNOSTICS, DryRun, Kind, QUEUES, command, query};
use crate::admin::response::{reply, rows};
use crate::admin::{OPERATOR, arguments, diagnosis, queues};
use crate::cli::{document, input};
use crate::process::exit::Exit;

pub const COMMANDS: &[Command] = &[
    query(
        "list_queues",
        &[],
        "Timeout: {timeout}.0 seconds ...\nListing queues for vhost {vhost} ...",
        Kind::Listing {
            columns: &[
                "name",
                "durable",
                "auto_delete",
                "arguments",
                "policy",
                "operator_policy",
                "effective_policy_definition",
                "pid",
                "owner_pid",
                "exclusive",
                "exclusive_consumer_pid",
                "exclusive_consumer_tag",
                "messages_ready",
                "messages_unacknowledged",
                "messages",
                "messages_ready_ram",
                "messages_unacknowledged_ram",
                "messages_ram",
                "messages_persistent",
                "message_bytes",
                "message_bytes_ready",
                "message_bytes_unacknowledged",
                "message_bytes_ram",
                "message_bytes_persistent",
                "messages_ready_high",
                "messages_ready_normal",
                "messages_ready_returned",
                "messages_by_priority",
                "messages_active_priorities",
                "messages_delayed",
                "next_delayed_at",
                "last_delayed_at",
                "message_groups",
                "messages_blocked",
                "deduplication_keys",
                "deduplication_evictions",
                "messages_deduplicated",
                "messages_dlx",
                "message_bytes_dlx",
                "messages_dropped",
                "results_waiting",
                "result_bytes_waiting",
                "publishers",
                "delivery_limit",
                "single_active_consumer_tag",
                "single_active_consumer_pid",
                "head_message_timestamp",
                "oldest_message_age",
                "oldest_unacknowledged_age",
                "disk_reads",
                "disk_writes",
                "consumers",
                "consumer_utilisation",
                "consumer_capacity",
                "memory",
                "state",
                "paused",
                "protected_from_deletion",
                "former_arguments",
                "type",
                "leader",
                "members",
                "online",
                "mirrored",
                "conversion",
                "conversion_progress",
                "conversion_waits_for",
            ],
            default: &["name", "messages"],
        },
    )
    .within(60)
    .options(&["online", "offline", "local"])
    .of(DIAGNOSTICS)
    .about("Lists queues")
    .example("-p shop name type messages consumers")
    .meanings(&[
        ("online", "Lists only the queues that are running"),
        ("offline", "Lists only the queues that are not running"),
    ])
    .lists_metadata()
    .runs(&async |c| queues::list(c.state, c.request).await),
    query(
        "list_attention",
        &[],
        "Listing what needs attention ...",
        Kind::Listing {
            columns: &["vhost", "name", "problem", "reason", "messages", "channel_pid", "kind"],
            default: &["vhost", "name", "problem", "reason"],
        },
    )
    .within(60)
    .options(&["global", "older-than", "unacked-for", "growing-for", "dropped-within"])
    .of(DIAGNOSTICS)
    .about("Lists the queues and exchanges that need attention, with the reason")
    .example("--global --older-than 600")
    .meanings(&[
        ("global", "Covers all virtual hosts"),
        ("older-than", "Seconds after which a message is old (default: 3600)"),
        ("unacked-for", "Seconds for which a consumer may hold a message (default: 300)"),
        ("growing-for", "Seconds for which a backlog must have risen (default: 120)"),
        ("dropped-within", "Seconds for which a drop is reported (default: 900)"),
    ])
    .runs(&async |c| queues::attention(c.state, c.request).await),
    query(
        "list_unacknowledged",
        &["queue?"],
        "Listing who holds deliveries ...",
        Kind::Grid(&[
            "consumer_tag",
            "channel_pid",
            "messages_unacknowledged",
            "oldest_unacknowledged_age",
            "oldest_message",
            "vhost",
            "queue_name",
            "user_provided_name",
            "user",
            "peer_host",
            "connection",
        ]),
    )
    .within(60)
    .of(DIAGNOSTICS)
    .options(&["global"])
    .prepare(input::queue_or_global)
    .about("Lists who holds the unacknowledged messages of one queue or of all, and since when")
    .example("-p shop orders")
    .runs(&async |c| diagnosis::unacknowledged(c.state, c.request).await),
    query(
        "list_disk_usage",
        &[],
        "Listing the queues that take the most disk space on node {node} ...",
        Kind::Listing { columns: &["vhost", "name", "type", "bytes"], default: &[] },
    )
    .of(DIAGNOSTICS)
    .about("Lists the queues that take the most disk space on the node")
    .runs(&async |c| diagnosis::disk_usage(c.broker()?).await),
    query(
        "explain_route",
        &["exchange", "routing_key"],
        "Explaining the route from exchange '{exchange}' in vhost '{vhost}' ...",
        Kind::Result("{explanation}"),
    )
    .options(&["header"])
    .of(DIAGNOSTICS)
    .about("Shows where a message would go, without publishing it")
    .example("-p shop orders order.created --header 'region=eu'")
    .meanings(&[("header", "Sets a header, as `NAME=VALUE`, where a JSON value keeps its type; may be repeated")])
    .runs(&async |c| diagnosis::explain_route(c.broker()?, c.request).await),
    query(
        "list_unresponsive_queues",
        &[],
        "Timeout: {timeout}.0 seconds ...\nListing unresponsive queues for vhost {vhost} ...",
        Kind::Listing { columns: &["name", "durable", "auto_delete", "arguments", "pid"], default: &["name"] },
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Lists queues that have enough nodes up and do not respond")
    .runs(&async |c| rows(management::queues::unresponsive(c.broker()?, c.vhost(), c.timeout()).await?)),
    query(
        "list_exchanges",
        &[],
        "Listing exchanges for vhost {vhost} ...",
        Kind::Listing {
            columns: &["name", "type", "durable", "auto_delete", "internal", "arguments", "policy", "messages_delayed"],
            default: &["name", "type"],
        },
    )
    .of(DIAGNOSTICS)
    .about("Lists exchanges")
    .lists_metadata()
    .runs(&async |c| rows(topology::exchanges_with_counts(c.broker()?, c.vhost()).await?)),
    query(
        "list_bindings",
        &[],
        "Listing bindings for vhost {vhost}...",
        Kind::Listing {
            columns: &[
                "source_name",
                "source_kind",
                "destination_name",
                "destination_kind",
                "routing_key",
                "arguments",
            ],
            default: &[],
        },
    )
    .of(DIAGNOSTICS)
    .about("Lists bindings")
    .lists_metadata()
    .runs(&async |c| rows(topology::bindings(c.broker()?, c.vhost())?)),
    command(
        "purge_queue",
        &["queue"],
        "Purging queue '{queue}' in vhost '{vhost}' ...",
        Kind::Result("Purged {messages} messages"),
    )
    .of(QUEUES)
    .own_entries()
    .about("Drops a queue's ready messages")
    .example("-p shop orders")
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| queues::purge(c).await),
    command(
        "delete_queue",
        &["queue"],
        "Deleting queue '{queue}' on vhost '{vhost}' ...",
        Kind::Result("Queue was successfully deleted with {messages} ready messages"),
    )
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .options(&["if-empty", "if-unused", "force"])
    .of(QUEUES)
    .own_entries()
    .about("Deletes a queue")
    .example("-p shop orders --if-empty")
    .meanings(&[("force", "Has no effect")])
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| queues::delete(c).await),
    command("set_arguments", &["queue", "arguments"], "", Kind::Document)
        .of(QUEUES)
        .within(60)
        .options(&["force"])
        .meanings(&[("force", "Allows a change that removes messages, hastens expiry or ends atomic commits")])
        .dry_run(DryRun::Own)
        .prepare(input::send_dry_run)
        .sections(|outcome, _| document::summary(outcome, ""))
        .own_entries()
        .about("Changes a queue's arguments and keeps its messages; `null` removes an argument")
        .example(r#"orders '{"x-message-ttl": 60000}'"#)
        .runs(&async |c| arguments::set(c).await),
    command(
        "forget_arguments",
        &["queue"],
        "Forgetting the previous arguments of queue '{queue}' in vhost '{vhost}' ...",
        Kind::Done(""),
    )
    .of(QUEUES)
    .within(60)
    .own_entries()
    .about("Stops accepting declares with a queue's previous arguments")
    .example("orders")
    .runs(&async |c| reply(c.broker()?.forget_arguments(OPERATOR, &*c.queue()?).await)),
    query(
        "peek",
        &["queue", "position"],
        "Peeking at queue {queue} at position {position} on node {node} ...",
        Kind::Grid(&["keys", "values"]),
    )
    .exits(&[(Code::Invalid, Exit::Usage), (Code::NotFound, Exit::Unavailable)])
    .of(super::QUEUES)
    .within(60)
    .about("Shows a ready message without taking it; the first has position 1")
    .example("orders 1")
    .runs(&async |c| queues::peek(c.broker()?, c.request).await),
];
