//! Quorum queue replicas.

use warren_management::{self as management, Code, members};

use super::{Command, DryRun, Flow, Kind, MEMBERS, QUEUES, Tool, command, query};
use crate::admin::response::{reply, rows};
use crate::admin::{OPERATOR, checks, queues, relocation};
use crate::process::exit::Exit;

/// The columns of what changes the members of many queues.
const CHANGED: &[&str] = &["vhost", "name", "size", "result"];

pub const COMMANDS: &[Command] = &[
    query("quorum_status", &["queue"], "Status of quorum queue {queue} on node {node} ...", Kind::Grid(MEMBERS))
        .exits(&[(Code::Invalid, Exit::Unavailable)])
        .of(&[Tool::Queues, Tool::Diagnostics])
        .within(60)
        .about("Shows the Raft state of each replica")
        .example("orders")
        .runs(&async |c| queues::quorum_status(c.broker()?, &*c.queue()?, c.timeout()).await),
    command(
        "add_member",
        &["queue", "member"],
        "Adding a replica for queue {queue} on node {member}...",
        Kind::Done(""),
    )
    .of(QUEUES)
    .options(&["membership"])
    .within(60)
    .in_vhost()
    .about("Adds a replica on a node")
    .example("orders w3@host3")
    .runs(&async |c| {
        reply(members::add(c.broker()?, OPERATOR, &*c.queue()?, c.arg("member")?, queues::role(c.request)?).await)
    }),
    command(
        "delete_member",
        &["queue", "member"],
        "Removing a replica of queue {queue} on node {member}...",
        Kind::Done(""),
    )
    .of(QUEUES)
    .within(60)
    .in_vhost()
    .about("Removes the replica on a node")
    .example("orders w3@host3")
    .options(&["force"])
    .runs(&async |c| {
        reply(members::delete(c.broker()?, OPERATOR, &*c.queue()?, c.arg("member")?, queues::safety(c.request)).await)
    }),
    command(
        "grow",
        &["member", "strategy"],
        "Growing {strategy} quorum queues on {member}...",
        Kind::Listing { columns: CHANGED, default: &[] },
    )
    .of(QUEUES)
    .defaults(&[("type", "quorum")])
    .options(&["vhost-pattern", "queue-pattern", "membership", "errors-only"])
    .within(3600)
    .about("Adds a replica on a node to `all` matching queues, or those with an `even` number")
    .example("w3@host3 all --queue-pattern '^orders'")
    .runs(&async |c| queues::grow(c.broker()?, c.request, c.progress).await),
    command(
        "grow_to_count",
        &["count", "strategy"],
        "Growing {strategy} quorum queues to {count} members...",
        Kind::Listing { columns: CHANGED, default: &[] },
    )
    .of(QUEUES)
    .defaults(&[("type", "quorum")])
    .options(&["vhost-pattern", "queue-pattern", "membership", "errors-only"])
    .within(3600)
    .about("Adds replicas until matching queues have that many")
    .example("3 all")
    .runs(&async |c| queues::grow_to_count(c.broker()?, c.request, c.progress).await),
    command(
        "shrink",
        &["member"],
        "Shrinking quorum queues on {member}...",
        Kind::Listing { columns: CHANGED, default: &[] },
    )
    .of(QUEUES)
    .defaults(&[("type", "quorum")])
    .options(&["vhost-pattern", "queue-pattern", "errors-only", "force"])
    .within(3600)
    .about("Removes a node's replicas")
    .example("w3@host3")
    .runs(&async |c| queues::shrink(c.broker()?, c.request, c.progress).await),
    command(
        "rebalance",
        &["type"],
        "Rebalancing {type} queues...",
        Kind::Grid(&["Node name", "Number of quorum queue leaders"]),
    )
    .flow(Flow::Rebalance)
    .of(QUEUES)
    .options(&["vhost-pattern", "queue-pattern", "replicas", "no-wait"])
    .meanings(&[
        ("replicas", "Spreads the replicas evenly first, which copies them; then there is no default timeout"),
        ("no-wait", "With `--replicas`: returns once the rebalance has begun"),
    ])
    .within(3600)
    .about("Spreads leaders evenly; the type is `all`, `classic`, `quorum` or `stream`")
    .example("quorum")
    .runs(&async |c| queues::rebalance(c.broker()?, c.request, c.arg("type")?, c.progress).await),
    query(
        "list_moves",
        &[],
        "Listing the replicas that are being moved ...",
        Kind::Listing { columns: &["vhost", "name", "type", "from", "to", "bytes", "stage"], default: &[] },
    )
    .of(&[Tool::Queues, Tool::Diagnostics])
    .within(60)
    .about("Lists the moves that a rebalance or decommission has under way")
    .runs(&async |c| relocation::list(c.broker()?)),
    command("cancel_moves", &[], "Cancelling the moves of replicas ...", Kind::Result("{text}"))
        .of(QUEUES)
        .within(60)
        .about("Ends a rebalance of replicas or a decommission; finished moves stay")
        .runs(&async |c| relocation::cancel(c.broker()?).await),
    command(
        "transfer_leadership",
        &["queue", "member"],
        "Transferring leadership of queue {queue} to node {member}...",
        Kind::Done(""),
    )
    .of(&[Tool::Queues, Tool::Streams])
    .within(60)
    .in_vhost()
    .about("Moves a queue's leader to a node")
    .example("orders w2@host2")
    .runs(&async |c| reply(members::transfer_leadership(c.broker()?, OPERATOR, &*c.queue()?, c.arg("member")?).await)),
    command("convert", &["queue"], "Converting queue {queue} ...", Kind::Done(""))
        .flow(Flow::Convert)
        .dry_run(DryRun::ConversionPlan)
        .of(QUEUES)
        .options(&["to"])
        .within(3600)
        .in_vhost()
        .about("Makes a classic queue a quorum queue, with its messages and clients")
        .example("orders --to quorum")
        .meanings(&[("to", "The new type, which must be `quorum`")])
        .runs(&async |c| reply(queues::convert(c.broker()?, &*c.queue()?, c.request).await)),
    query(
        "check_if_node_is_mirror_sync_critical",
        &[],
        "Checking if node {node} is critical for any mirrored queue ...",
        Kind::Result("{text}"),
    )
    .check()
    .of(&[Tool::Queues, Tool::Diagnostics])
    .within(60)
    .about("Fails if stopping the node would cost a mirrored queue its quorum")
    .runs(&async |c| checks::mirror_sync_critical(c.state).await),
    command(
        "force_checkpoint",
        &[],
        "Forcing checkpoint for all matching quorum queues...",
        Kind::Listing { columns: &["vhost", "name", "result"], default: &[] },
    )
    .of(QUEUES)
    .options(&["vhost-pattern", "queue-pattern"])
    .within(600)
    .about("Makes every replica of matching queues take a snapshot")
    .runs(&async |c| queues::force_checkpoint(c.broker()?, c.request, c.progress).await),
    command(
        "scrub",
        &[],
        "Verifying the replicas on node {node} ...",
        Kind::Listing { columns: &["vhost", "name", "bytes", "damaged"], default: &[] },
    )
    .of(QUEUES)
    .options(&["vhost-pattern", "queue-pattern"])
    .within(86_400)
    .about("Reads the node's replicas of matching queues, and repairs damage")
    .runs(&async |c| queues::scrub(c.broker()?, c.request).await),
    command(
        "reclaim_quorum_memory",
        &["queue"],
        "Will have the members of quorum queue {queue} take a snapshot and free memory ...",
        Kind::Done(""),
    )
    .of(&[Tool::Queues, Tool::Diagnostics])
    .within(60)
    .in_vhost()
    .about("Makes a queue's running replicas take a snapshot")
    .example("orders")
    .runs(&async |c| reply(members::reclaim_memory(c.broker()?, OPERATOR, &*c.queue()?).await)),
    command(
        "force_shrink",
        &[],
        "Reducing quorum queues without a majority to their members on node {node}...",
        Kind::Listing { columns: CHANGED, default: &[] },
    )
    .of(QUEUES)
    .options(&["vhost-pattern", "queue-pattern", "errors-only", "i-accept-data-loss"])
    .within(600)
    .about("Reduces queues without a quorum to their replica on this node")
    .example("--queue-pattern '^orders$' --i-accept-data-loss")
    .runs(&async |c| queues::force_shrink(c.broker()?, c.request, c.progress).await),
    query(
        "list_quarantined",
        &[],
        "Listing quarantined queue data on node {node} ...",
        Kind::Listing { columns: &["file", "bytes"], default: &[] },
    )
    .of(&[Tool::Queues, Tool::Diagnostics])
    .within(60)
    .about("Lists queue data that the node has set aside")
    .runs(&async |c| rows(management::node::quarantined(c.broker()?)?)),
    query(
        "versions",
        &[],
        "Machine versions of quorum queues...",
        Kind::Listing { columns: &["vhost", "name", "node", "state", "effective", "supported"], default: &[] },
    )
    .of(QUEUES)
    .options(&["vhost-pattern", "queue-pattern"])
    .within(60)
    .about("Lists the machine versions of each replica")
    .runs(&async |c| queues::versions(c.broker()?, c.request).await),
];
