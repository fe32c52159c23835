//! Upgrades and feature flags.

use warren_management::{Code, feature_flags, maintenance, migration};

use super::{Command, DIAGNOSTICS, DryRun, Kind, Own, UPGRADE, command, query};
use crate::admin::response::{listing, reply, rows, value};
use crate::admin::{OPERATOR, checks, cluster, node, queues};
use crate::process::exit::Exit;

pub const COMMANDS: &[Command] = &[
    query(
        "await_online_quorum_plus_one",
        &[],
        "Will wait for a quorum + 1 of nodes to be online for all quorum queues and the metadata of node {node} ...",
        Kind::Own(Own::AwaitQuorumPlusOne),
    )
    .of(UPGRADE)
    .within(120)
    .about("Waits until the node is not quorum critical")
    .options(&["stopping"])
    .meanings(&[(
        "stopping",
        "For stop hooks: takes turns with other nodes' hooks, and ends if all nodes are stopping",
    )])
    .runs_anytime(&async |c| checks::quorum_plus_one(c.state, c.request).await),
    query(
        "await_online_synchronized_mirror",
        &[],
        "Will wait until the mirrored queues of node {node} can do without it ...",
        Kind::Own(Own::AwaitQuorumPlusOne),
    )
    .of(UPGRADE)
    .within(120)
    .about("Waits until no mirrored queue needs the node for its quorum")
    .runs(&async |c| checks::synchronized_mirror(c.state).await),
    command(
        "drain",
        &[],
        "Will put node {node} into maintenance mode. The node will no longer serve any client traffic!",
        Kind::Done(""),
    )
    .of(UPGRADE)
    .about("Enters maintenance mode: closes clients and transfers leaders")
    .options(&["restarting", "close-blocked"])
    .meanings(&[
        ("restarting", "Declares that the next stop is a restart, so that peers keep messages for the node"),
        ("close-blocked", "Closes clients that an alarm or a quota blocks, and gives up their unread publishes"),
    ])
    .runs(&async |c| node::drain(c.state, c.request).await),
    command(
        "revive",
        &[],
        "Will put node {node} back into regular operating mode. The node will again serve client traffic and \
         host primary replicas.",
        Kind::Done(""),
    )
    .of(UPGRADE)
    .about("Leaves maintenance mode")
    .runs(&async |c| reply(maintenance::revive(c.state, OPERATOR).await)),
    command(
        "rolling_restart",
        &[],
        "Checking the binary and the configuration of every node ...",
        Kind::Own(Own::RollingRestart),
    )
    .of(UPGRADE)
    .within(600)
    .about("Restarts all nodes in turn, with the installed binary and configuration")
    .options(&["accept-pause", "wait-for-consumers", "accept-lost-consumers", "close-blocked"])
    .defaults(&[("wait-for-consumers", "60")])
    .meanings(&[
        ("accept-pause", "Lets queues and metadata without a spare voter pause while their nodes restart"),
        ("wait-for-consumers", "Seconds that consumers have to come back after each node, at most `--timeout`"),
        ("accept-lost-consumers", "Warns of queues whose consumers do not come back, and goes on"),
        ("close-blocked", "Closes clients that an alarm or a quota blocks, and gives up their unread publishes"),
    ]),
    command(
        "post_upgrade",
        &[],
        "Executing post upgrade tasks on node {node} ...",
        Kind::Grid(&["Node name", "Number of quorum queue leaders"]),
    )
    .of(UPGRADE)
    .within(3600)
    .about("Rebalances the leaders of all queues")
    .runs(&async |c| queues::rebalance(c.broker()?, c.request, "all", c.progress).await),
    query(
        "list_feature_flags",
        &[],
        "Listing feature flags ...",
        Kind::Listing {
            columns: &["name", "state", "stability", "provided_by", "desc", "doc_url"],
            default: &["name", "state"],
        },
    )
    .of(DIAGNOSTICS)
    .within(60)
    .about("Lists feature flags")
    .runs(&async |c| rows(feature_flags::list(c.broker()?).await)),
    command("enable_feature_flag", &["name"], "Enabling feature flag \"{name}\" ...", Kind::Done(""))
        .dry_run(DryRun::FlagPlan)
        .exits(&[(Code::Invalid, Exit::Usage), (Code::NotFound, Exit::Usage)])
        .options(&["opt-in", "experimental"])
        .about("Enables a flag, or `all` stable ones, on every node")
        .example("all")
        .runs(&async |c| cluster::enable_flags(c.broker()?, c.request, c.progress).await),
    query(
        "feature_flag_status",
        &["name"],
        "Asking node {node} for the progress of feature flag \"{name}\" ...",
        Kind::Listing { columns: &["node", "step"], default: &[] },
    )
    .within(60)
    .about("Shows the progress of enabling a flag")
    .example("khepri_db")
    .runs(&async |c| rows(feature_flags::status(c.broker()?, c.arg("name")?))),
    query("migration_status", &[], "Metadata migration status of node {node} ...", Kind::Document)
        .within(60)
        .about("Shows the metadata store in use and the progress of its migration")
        .runs(&async |c| value(c.broker()?.legacy().migration_status().await)),
    command(
        "purge_legacy_store",
        &[],
        "Deleting the migrated legacy tables ...",
        Kind::Listing { columns: &["node", "deleted"], default: &[] },
    )
    .within(60)
    .about("Deletes the migrated legacy tables on all nodes")
    .runs(&async |c| listing(migration::purge(c.broker()?, OPERATOR).await?, "nodes")),
    command("force_boot", &["words*"], "", Kind::Own(Own::ForceBoot))
        .about("Lets a stopped node start from its own legacy tables; does nothing on the Raft store"),
    query(
        "list_deprecated_features",
        &[],
        "Listing deprecated features ...",
        Kind::Listing {
            columns: &["name", "deprecation_phase", "state", "provided_by", "desc", "doc_url"],
            default: &["name", "deprecation_phase", "state"],
        },
    )
    .of(DIAGNOSTICS)
    .options(&["used"])
    .within(60)
    .about("Lists deprecated features")
    .runs(&async |c| cluster::deprecated_features(c.broker()?, c.request).await),
];
