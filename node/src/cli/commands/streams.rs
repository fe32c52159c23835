//! Streams.

use warren_management::streams::Side;
use warren_management::{Code, consumer_groups, members};

use super::{Command, Kind, Tool, command, query};
use crate::admin::response::{self, reply};
use crate::admin::{OPERATOR, queues, streams};
use crate::process::exit::Exit;

const STREAMS: &[Tool] = &[Tool::Streams];
const CHANGED: Kind = listing(&["vhost", "name", "size", "result"]);
const LOST: Kind = listing(&["first_offset", "last_offset", "lost_offset"]);
const SELECTION: &[&str] = &["vhost-pattern", "queue-pattern", "errors-only"];
const CONSUMER: &[&str] = &["stream", "reference"];

const fn listing(columns: &'static [&'static str]) -> Kind {
    Kind::Listing { columns, default: &[] }
}

pub const COMMANDS: &[Command] = &[
    query(
        "stream_status",
        &["queue"],
        "Status of stream {queue} on node {node} ...",
        Kind::Grid(&[
            "role",
            "node",
            "first_offset",
            "committed_offset",
            "readers",
            "segments",
            "bytes",
            "missing_bytes",
        ]),
    )
    .of(&[Tool::Streams, Tool::Queues, Tool::Diagnostics])
    .within(60)
    .about("Shows what each replica holds and lacks")
    .example("events")
    .runs(&async |c| streams::status(c.broker()?, c.request).await),
    command(
        "add_replica",
        &["queue", "member"],
        "Adding a replica for queue {queue} on node {member}...",
        Kind::Done(""),
    )
    .of(STREAMS)
    .within(60)
    .in_vhost()
    .about("Adds a replica, which copies the history in the background")
    .example("events w3@host3")
    .runs(&async |c| {
        reply(members::add(c.broker()?, OPERATOR, &*c.queue()?, c.arg("member")?, queues::role(c.request)?).await)
    }),
    command(
        "delete_replica",
        &["queue", "member"],
        "Removing a replica of queue {queue} on node {member}...",
        Kind::Done(""),
    )
    .of(STREAMS)
    .within(60)
    .in_vhost()
    .about("Removes a replica if a majority of the others are complete")
    .example("events w3@host3")
    .options(&["force"])
    .runs(&async |c| {
        reply(members::delete(c.broker()?, OPERATOR, &*c.queue()?, c.arg("member")?, queues::safety(c.request)).await)
    }),
    // These two rows have no handler. The node uses the quorum queue commands of the same names, and the argument
    // `type` makes those select streams.
    command("grow", &["member", "strategy"], "Growing {strategy} streams on {member}...", CHANGED)
        .of(STREAMS)
        .options(SELECTION)
        .defaults(&[("type", "stream")])
        .within(3600)
        .about("Adds a replica on a node to `all` matching streams, or those with an `even` number")
        .example("w3@host3 all --queue-pattern '^events'"),
    command("shrink", &["member"], "Shrinking streams on {member}...", CHANGED)
        .of(STREAMS)
        .options(&["vhost-pattern", "queue-pattern", "errors-only", "force"])
        .defaults(&[("type", "stream")])
        .within(3600)
        .about("Removes a node's stream replicas")
        .example("w3@host3"),
    command("restart_stream", &["queue"], "Electing a new leader of stream {queue} ...", Kind::Done(""))
        .of(STREAMS)
        .options(&["preferred-leader-node"])
        .within(60)
        .in_vhost()
        .about("Moves a stream's leader, without disconnecting its clients")
        .example("events --preferred-leader-node w2@host2")
        .runs(&async |c| streams::restart(c.broker()?, c.request).await),
    query("list_lost_segments", &["queue"], "Listing lost segments of stream {queue} ...", LOST)
        .of(&[Tool::Diagnostics, Tool::Streams])
        .within(600)
        .about("Lists the segments with a chunk that no running replica has")
        .example("events")
        .runs(&async |c| streams::lost(c.broker()?, c.request).await),
    command("discard_lost_segments", &["queue"], "Discarding lost segments of stream {queue} ...", LOST)
        .of(STREAMS)
        .options(&["force"])
        .within(600)
        .in_vhost()
        .about("Deletes the segments with a chunk that no replica has, or with `--force` no running one")
        .example("events")
        .meanings(&[("force", "Discards them even if a replica that is down may have the data")])
        .runs(&async |c| streams::discard_lost(c.broker()?, c.request).await),
    query(
        "coordinator_status",
        &[],
        "",
        Kind::Deprecated("There is no stream coordinator: each stream is a Raft group. See stream_status."),
    )
    .of(&[Tool::Streams, Tool::Queues]),
    command("add_super_stream", &["name"], "Adding super stream {name} ...", Kind::Done(""))
        .of(STREAMS)
        .options(&[
            "partitions",
            "binding-keys",
            "max-length-bytes",
            "max-age",
            "stream-max-segment-size-bytes",
            "leader-locator",
            "initial-cluster-size",
        ])
        .within(600)
        .in_vhost()
        .about("Creates an exchange and its partitions, three by default")
        .example("invoices --partitions 5 --max-age 7D")
        .runs(&async |c| streams::add_super(c.broker()?, c.request).await),
    command("delete_super_stream", &["name"], "Deleting super stream {name} ...", Kind::Done(""))
        .of(STREAMS)
        .within(600)
        .in_vhost()
        .about("Deletes a super stream with its partitions")
        .example("invoices")
        .runs(&async |c| streams::delete_super(c.broker()?, c.request).await),
    query(
        "list_stream_tracking",
        &["queue"],
        "Listing tracking information for stream {queue} ...",
        listing(&["type", "name", "tracking_value"]),
    )
    .of(&[Tool::Streams, Tool::Diagnostics])
    .within(60)
    .about("Lists stored offsets and publishing ids")
    .example("events")
    .runs(&async |c| streams::tracking(c.broker()?, c.request).await),
    query(
        "list_stream_connections",
        &[],
        "Listing stream connections ...",
        Kind::Listing {
            columns: &["conn_name", "user", "vhost", "state", "ssl", "hold_reason"],
            default: &["conn_name", "user", "vhost", "state", "ssl"],
        },
    )
    .of(&[Tool::Streams, Tool::Diagnostics])
    .within(60)
    .about("Lists the connections of the stream protocol")
    .runs(&async |c| streams::connections(c.broker()?, c.request).await),
    query(
        "list_stream_publishers",
        &[],
        "Listing stream publishers ...",
        listing(&["connection_name", "stream", "publisher_id", "reference", "published", "confirmed", "errored"]),
    )
    .of(&[Tool::Streams, Tool::Diagnostics])
    .within(60)
    .about("Lists the publishers of the stream protocol")
    .runs(&async |c| streams::clients(c.broker()?, c.request, Side::Publishers).await),
    query(
        "list_stream_consumers",
        &[],
        "Listing stream consumers ...",
        listing(&[
            "connection_name",
            "stream",
            "subscription_id",
            "consumed",
            "offset",
            "offset_lag",
            "credits",
            "activity_status",
        ]),
    )
    .of(&[Tool::Streams, Tool::Diagnostics])
    .within(60)
    .about("Lists the subscriptions of the stream protocol")
    .runs(&async |c| streams::clients(c.broker()?, c.request, Side::Consumers).await),
    query(
        "list_stream_consumer_groups",
        &[],
        "Listing stream consumer groups ...",
        listing(&["stream", "reference", "partition_index", "consumers"]),
    )
    .of(&[Tool::Streams, Tool::Diagnostics])
    .within(60)
    .about("Lists the groups of single active consumers")
    .runs(&async |c| response::listing(consumer_groups::list(c.broker()?, c.vhost()).await?, "nodes")),
    query(
        "list_stream_group_consumers",
        &[],
        "Listing group consumers ...",
        listing(&["subscription_id", "connection_name", "state"]),
    )
    .exits(&[(Code::NotFound, Exit::Unavailable)])
    .of(&[Tool::Streams, Tool::Diagnostics])
    .options(CONSUMER)
    .within(60)
    .about("Lists a group's consumers on running nodes")
    .example("--stream events --reference billing")
    .runs(&async |c| {
        response::listing(
            consumer_groups::members(c.broker()?, c.vhost(), c.arg("stream")?, c.arg("reference")?).await?,
            "nodes",
        )
    }),
    command("activate_stream_consumer", &[], "Activating a consumer in the group ...", Kind::Result("OK"))
        .exits(&[(Code::NotFound, Exit::Unavailable)])
        .of(STREAMS)
        .options(CONSUMER)
        .within(60)
        .in_vhost()
        .about(
            "If a group waits for a node that is down, passes over that node's consumers in all groups of the stream",
        )
        .example("--stream events --reference billing")
        .runs(&async |c| {
            reply(
                consumer_groups::activate(
                    c.broker()?,
                    OPERATOR,
                    c.vhost(),
                    c.arg("stream")?,
                    c.arg("reference")?,
                    c.timeout(),
                )
                .await,
            )
        }),
    command("reset_offset", &[], "Resetting stored offset ...", Kind::Done("Done"))
        .exits(&[(Code::NotFound, Exit::Unavailable)])
        .of(STREAMS)
        .options(CONSUMER)
        .within(60)
        .in_vhost()
        .about("Sets a consumer's stored offset to 0")
        .example("--stream events --reference billing")
        .meanings(&[("reference", "Name under which the consumer's offset is stored")])
        .runs(&async |c| streams::reset_offset(c.broker()?, c.request).await),
];
