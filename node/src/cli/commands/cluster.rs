//! Commands for the cluster's members, metadata and definitions.

use warren_management::{self as management, groups};

use super::{BannerStyle, Command, DIAGNOSTICS, DryRun, Flow, Kind, MEMBERS, Own, Tool, command, query};
use crate::admin::response::{Response, reply, rows};
use crate::admin::{OPERATOR, checks, cluster, metadata, relocation};
use crate::cli::{document, format, input};

pub const COMMANDS: &[Command] = &[
    query("cluster_status", &[], "Cluster status of node {node} ...", Kind::Document)
        .sections(document::cluster_status)
        .erlang(format::erlang::cluster_status)
        .within(60)
        .of(DIAGNOSTICS)
        .about("Shows the nodes, their listeners, alarms and feature flags")
        .runs(&async |c| cluster::status(c.state).await),
    command("set_cluster_name", &["name"], "Setting cluster name to {name} ...", Kind::Done(""))
        .about("Renames the cluster")
        .example("production")
        .runs(&async |c| reply(management::cluster::set_name(c.broker()?, OPERATOR, c.arg("name")?).await)),
    query("discover_peers", &[], "Discovering peers nodes ...", Kind::Result("{text}"))
        .of(DIAGNOSTICS)
        .within(60)
        .about("Lists the nodes that peer discovery finds")
        .runs_anytime(&async |c| cluster::discover_peers(c.state).await),
    query(
        "await_online_nodes",
        &["count"],
        "Will wait for at least {count} nodes to join the cluster of {node}. Timeout: {timeout} seconds.",
        Kind::Own(Own::AwaitOnlineNodes),
    )
    .within(300)
    .about("Waits until that many nodes are running")
    .example("3"),
    query(
        "has_reached_target_cluster_size",
        &[],
        "Asking node {node} if its cluster has reached its target size ...",
        Kind::Result("{text}"),
    )
    .within(60)
    .of(&[Tool::Diagnostics, Tool::Upgrade])
    .about("Compares the number of nodes with the configured hint")
    .runs(&async |c| checks::has_reached_target_cluster_size(c.broker()?)),
    command("join_cluster", &["member"], "Clustering node {node} with {member}", Kind::Own(Own::Restart))
        .prepare(input::refuse_ram)
        .dry_run(DryRun::JoinPlan)
        .options(&["disc", "ram", "force"])
        .meanings(&[("force", "Deletes the node's durable queues even if they may have messages")])
        .about("Deletes the node's data and joins another node's cluster; `--ram` is refused")
        .example("w1@host1")
        .runs_anytime(&async |c| cluster::join(c.state, c.request).await),
    command("reset", &[], "Resetting node {node} ...", Kind::Own(Own::Restart))
        .options(&["force"])
        .meanings(&[("force", "Deletes the durable queues of which the node has the only copy")])
        .about("Leaves the cluster and deletes the node's data; needs stop_app first")
        .runs_anytime(&async |c| cluster::reset(c.state, c.request).await),
    command("decommission", &["member", "more-members*"], "Decommissioning node {member} ...", Kind::Done(""))
        .flow(Flow::Decommission)
        .dry_run(DryRun::Own)
        .options(&["allow-fewer-replicas", "i-accept-data-loss", "no-wait"])
        .about("Moves the queues and replicas of one or more nodes to the others, and removes those nodes")
        .example("w5@host5")
        .meanings(&[
            ("allow-fewer-replicas", "Accepts fewer replicas, or fewer zones, where no node can take one over"),
            ("i-accept-data-loss", "Deletes the queues that only a leaving node has, if it is down"),
            ("no-wait", "Returns once the decommission has begun"),
        ])
        .runs(&async |c| relocation::start(c).await),
    command("forget_cluster_node", &["member"], "Removing node {member} from the cluster", Kind::Done(""))
        .dry_run(DryRun::RemovalPlan)
        .prepare(input::refuse_offline)
        .options(&["offline", "force"])
        .within(3600)
        .about("Removes a stopped node from the cluster; `--offline` is refused")
        .example("w3@host3")
        .meanings(&[
            ("offline", "Is refused: removing a node needs a quorum of the metadata store"),
            ("force", "Deletes the durable queues of which the node has the only copy"),
        ])
        .runs(&async |c| cluster::forget(c.state, c.request, c.progress).await),
    query(
        "list_stored_replicas",
        &[],
        "Reading the data of stopped node {node} ...",
        Kind::Own(Own::ListStoredReplicas),
    )
    .of(DIAGNOSTICS)
    .about("Lists where a stopped node's logs end; the highest term, then index, is the newest"),
    command(
        "force_standalone_boot",
        &[],
        "Making node {node} the only one of its cluster...",
        Kind::Own(Own::ForceStandalone),
    )
    .options(&["i-accept-data-loss"])
    .about("Makes a stopped node a cluster of its own after a permanent loss of quorum")
    .example("--i-accept-data-loss"),
    command(
        "force_standalone_khepri_boot",
        &[],
        "Making node {node} the only one of its cluster...",
        Kind::Own(Own::ForceStandalone),
    )
    .options(&["i-accept-data-loss"])
    .about("Alias of force_standalone_boot")
    .example("--i-accept-data-loss"),
    query("metadata_store_status", &[], "Status of the metadata store on node {node} ...", Kind::Grid(MEMBERS))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Shows the Raft state of each member of the metadata store")
        .runs(&async |c| rows(groups::metadata_status(c.broker()?).await)),
    query("metadata", &["action", "path?"], "", Kind::Lines)
        .flow(Flow::Metadata)
        .of(DIAGNOSTICS)
        .within(60)
        .about("Inspects the metadata tree; the action is get, list, tree, export or watch")
        .options(&["from"])
        .meanings(&[("from", "For `watch`: begins with the changes after this revision (default: the current one)")])
        .example("tree :vhosts")
        .runs(&async |c| metadata::show(c.broker()?, c.request).await),
    query(
        "export_definitions",
        &["file"],
        "Exporting definitions in JSON to a file at \"{file}\" ...",
        Kind::Own(Own::ExportDefinitions),
    )
    .banner_style(BannerStyle::WritesFile)
    .prepare(input::json_format)
    .within(300)
    .options(&["format"])
    .about("Writes the definitions as JSON; `-` is standard output")
    .example("definitions.json")
    .runs(&async |c| management::definitions::export(c.broker()?, OPERATOR, None).map(Response::Text)),
    command(
        "import_definitions",
        &["file?"],
        "Importing definitions in JSON from a file at \"{file}\" ...",
        Kind::Own(Own::ImportDefinitions),
    )
    .dry_run(DryRun::ImportPlan)
    .banner_style(BannerStyle::ReadsFile("Importing definitions in JSON from standard input ..."))
    .prepare(input::json_format)
    .within(3600)
    .options(&["format", "skip-if-unchanged", "update-arguments", "allow-skips", "force"])
    .meanings(&[
        ("update-arguments", "Gives existing queues the file's arguments, as `set_arguments` does"),
        ("allow-skips", "Imports the rest if some objects have to be left out"),
        ("force", "Allows changes that drop waiting messages or end a federation link, and skips"),
    ])
    .about("Imports definitions from a file or standard input")
    .example("definitions.json")
    .runs(&async |c| cluster::import_definitions(c.state, c.request, c.progress).await),
];
