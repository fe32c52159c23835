//! A warm standby. The last two commands are Tanzu RabbitMQ's names.

use super::{Command, DIAGNOSTICS, Flow, Kind, Tool, command, query};
use crate::admin::standby;
use crate::cli::input;

const STANDBY: &[Tool] = &[Tool::Standby];

const fn status(name: &'static str) -> Command {
    query(name, &[], "Standby status of the cluster of node {node} ...", Kind::Result("{text}"))
        .served_as("standby_status")
        .prepare(input::several_vhosts)
        .within(60)
        .runs(&async |c| standby::status(c.broker()?))
}

const fn promote(name: &'static str) -> Command {
    command(name, &[], "Promoting the cluster of node {node} ...", Kind::Result("{text}"))
        .options(&["planned", "own-url", "accept-uncovered", "force", "drill"])
        .meanings(&[
            ("planned", "Stops the primary first, loses nothing, and makes it the standby"),
            ("own-url", "Where the old primary reaches this cluster, if not at this node's host and management port"),
            ("accept-uncovered", "Lets a planned promotion lose the messages of queues that are not replicated"),
            ("force", "Promotes without a complete copy, or resumes a primary whose planned promotion is stuck"),
            ("drill", "Rehearses a failover: static shovels and links to other brokers stay off"),
        ])
        .served_as("standby_promote")
        .prepare(input::several_vhosts)
        .flow(Flow::Promote)
        .within(180)
        .runs(&async |c| standby::promote(c.state, c.request).await)
}

pub const COMMANDS: &[Command] = &[
    command(
        "follow",
        &["url<", "more-urls*"],
        "Making the cluster of node {node} a warm standby ...",
        Kind::Done("Following. `warren standby status` shows the progress."),
    )
    .served_as("standby_follow")
    .prepare(input::several_vhosts)
    .of(STANDBY)
    .options(&["discard"])
    .meanings(&[("discard", "Gives up what this cluster has in the followed virtual hosts")])
    .within(120)
    .about("Follows a primary: all its virtual hosts, or each that a `--vhost` names")
    .example("https://standby:secret@east.example.com:15671 --vhost shop")
    .runs(&async |c| standby::follow(c.broker()?, c.request).await),
    status("status").of(STANDBY).about("Shows a standby's lag, and what it does not cover"),
    promote("promote").of(STANDBY).about("Makes a standby serve clients").example("--planned"),
    status("standby_replication_status").of(DIAGNOSTICS).about("The same as `warren standby status`"),
    promote("promote_warm_standby").about("The same as `warren standby promote`"),
];
