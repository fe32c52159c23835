//! Requests that only the command line's own code and peers send. They are not offered as commands.

use serde_json::json;
use warren_management::{self as management, forget, groups, members, peer_commands as peer, wire};
use warren_proto::ids::GroupId;
use warren_queue_jobs::{self as jobs, Spec};

use super::{Command, Kind, command, query};
use crate::admin::response::{reply, rows, value};
use crate::admin::{OPERATOR, cluster, connections, dispatch, node, plugins, queues, relocation, rolling_restart};

const fn reads(name: &'static str) -> Command {
    query(name, &[], "", Kind::Document)
}

const fn changes(name: &'static str, parameters: &'static [&'static str]) -> Command {
    command(name, parameters, "", Kind::Document)
}

/// A part of an operation that is recorded as a whole, on the node where it began.
const fn step(name: &'static str) -> Command {
    changes(name, &[]).own_entries()
}

pub const COMMANDS: &[Command] = &[
    reads(peer::LOCAL_FACTS.name).runs_anytime(&async |c| value(management::cluster::local_facts(c.state).await)),
    step(peer::LOCAL_VOTE.name).runs_anytime(&async |c| cluster::vote(c.state, c.request)),
    super::policies::PREVIEW_POLICY,
    super::policies::PREVIEW_OPERATOR_POLICY,
    super::policies::PREVIEW_CLEAR_POLICY,
    super::policies::PREVIEW_CLEAR_OPERATOR_POLICY,
    reads(wire::REHEARSE).runs(&async |c| dispatch::rehearse(c).await),
    reads(wire::PLAN_IMPORT).runs(&async |c| cluster::plan_import(c.state, c.request).await),
    reads(wire::PLAN_JOIN).runs_anytime(&async |c| cluster::plan_join(c.state, c.request).await),
    reads(wire::PLAN_CONVERSION).runs(&async |c| queues::plan_conversion(c.broker()?, &*c.queue()?, c.request).await),
    reads(wire::PLAN_FEATURE_FLAG).runs(&async |c| cluster::plan_flags(c.state, c.request).await),
    reads(wire::PLAN_FORGET).runs(&async |c| cluster::plan_forget(c.state, c.request).await),
    reads(management::relocation::PLAN).runs(&async |c| relocation::plan(c).await),
    reads(management::relocation::STATUS).runs(&async |c| value(management::relocation::status(c.broker()?))),
    changes(management::relocation::REBALANCE, &["type"])
        .options(&["vhost-pattern", "queue-pattern"])
        .runs(&async |c| relocation::start(c).await),
    reads("plugin_status").runs_anytime(&async |c| plugins::status(c.state)),
    reads(rolling_restart::PLAN).runs(&async |c| reply(rolling_restart::plan(c.state, c.request).await)),
    reads(rolling_restart::CHECK.name).runs(&async |c| reply(rolling_restart::check(c.state).await)),
    changes(rolling_restart::STEP, &[]).own_entries().runs(&async |c| rolling_restart::step(c.state, c.request).await),
    changes("reload_plugins", &["action?", "plugin*"]).runs_anytime(&async |c| plugins::reload(c.state).await),
    reads("get_job").runs(&async |c| {
        reply(jobs::find(c.broker()?, OPERATOR, c.vhost(), c.arg("queue")?, c.request.optional("id")).await)
    }),
    changes("start_job", &["queue"]).in_vhost().runs(&async |c| {
        reply(
            jobs::start(c.broker()?, OPERATOR, c.vhost(), c.arg("queue")?, Spec::parse(c.request.document("spec")?)?)
                .await,
        )
    }),
    changes("prune_binding", &[]).own_entries().runs(&async |c| {
        reply(management::prune::binding(c.broker()?, OPERATOR, c.vhost(), json!(c.request.args)).await)
    }),
    changes("prune_exchange", &[]).own_entries().runs(&async |c| {
        reply(management::prune::exchange(c.broker()?, OPERATOR, c.vhost(), c.arg("name")?, c.timeout()).await)
    }),
    changes("prune_queue", &[]).own_entries().runs(&async |c| {
        reply(management::prune::queue(c.broker()?, OPERATOR, c.vhost(), c.arg("name")?, c.timeout()).await)
    }),
    changes("prune_vhost", &[])
        .own_entries()
        .runs(&async |c| reply(management::prune::vhost(c.broker()?, OPERATOR, c.arg("name")?).await)),
    // This node's parts of operations on the whole cluster.
    step(warren_shovel::COMMAND).runs(&async |c| reply(warren_shovel::serve(c.broker()?, c.request))),
    step(jobs::COMMAND).runs(&async |c| reply(jobs::serve(c.broker()?, c.request).await)),
    reads(peer::LOCAL_CONNECTIONS.name).runs(&async |c| rows(management::connections::local(c.broker()?))),
    reads(peer::LOCAL_STATS.name).runs(&async |c| rows(management::stats::for_peer(c.state, c.request).await?)),
    reads(peer::LOCAL_HISTORY.name).runs(&async |c| rows(management::history::for_peer(c.broker()?, c.request).await?)),
    reads(peer::LOCAL_PEEK.name)
        .runs(&async |c| rows(management::messages::peek_for_peer(c.broker()?, c.request).await?)),
    reads(peer::LOCAL_MESSAGE_SIZES.name).runs(&async |c| value(management::message_sizes::local(c.broker()?))),
    step(peer::LOCAL_RESET_HISTORY.name).runs(&async |c| node::reset_statistics(c.broker()?)),
    step(peer::LOCAL_RESET_LOGINS.name).runs(&async |c| connections::reset_logins(c.broker()?)),
    reads(peer::LOCAL_LOGIN_SOURCES.name).runs(&async |c| value(management::logins::by_source(c.broker()?))),
    reads(peer::LOCAL_CHANNELS.name).runs(&async |c| rows(management::connections::local_channels(c.broker()?))),
    step(peer::LOCAL_CLOSE.name)
        .runs(&async |c| reply(management::connections::close_for_peer(c.broker()?, c.request))),
    reads(peer::LOCAL_GROUPS.name).runs(&async |c| rows(groups::local_replicas(c.broker()?, c.request))),
    reads(peer::LOCAL_MEMBER.name)
        .runs(&async |c| rows(groups::local_member(c.broker()?, GroupId(c.request.integer("group")?)))),
    step(peer::LOCAL_CHECKPOINT.name)
        .runs(&async |c| reply(members::snapshot_local(c.broker()?, GroupId(c.request.integer("group")?)))),
    step(peer::LOCAL_PURGE_LEGACY_STORE.name).runs(&async |c| value(c.broker()?.legacy().purge_legacy_store().await?)),
    reads(peer::LOCAL_SEES.name).runs(&async |c| value(forget::sees(c.broker()?, c.arg("member")?).await)),
];
