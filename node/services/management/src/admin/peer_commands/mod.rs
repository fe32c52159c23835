//! The admin commands that nodes send to each other. The binary's table of commands serves them.

#[cfg(test)]
mod tests;

use std::marker::PhantomData;

use serde_json::{Value, json};
use warren_proto::ids::GroupId;

use crate::cluster::NodeFacts;
use crate::connections::{ChannelInfo, CloseAll, Closed, ConnectionInfo};
use crate::forget::{LastReplica, RESETS};
use crate::groups::{MemberInfo, ONLY, Replica};
use crate::message_sizes::Histogram;
use crate::messages::Peek;
use crate::queues::Selector;
use crate::rebalance::LeaderCount;
use crate::wire::Request;
use crate::{Pid, history, stats, vhosts};

/// Ties the name of a command to its arguments `A` and its result `T`. Nodes of different releases share a cluster, so
/// a released name and its request stay.
pub struct PeerCommand<A, T> {
    /// The name under which nodes serve the command.
    pub name: &'static str,
    encode: fn(&A) -> Request,
    result: PhantomData<fn() -> T>,
}

impl<A, T> PeerCommand<A, T> {
    /// A command whose request `encode` builds.
    pub const fn new(name: &'static str, encode: fn(&A) -> Request) -> Self {
        PeerCommand { name, encode, result: PhantomData }
    }

    /// The request that carries `args`.
    pub fn request(&self, args: &A) -> Request {
        (self.encode)(args)
    }
}

/// A command without arguments.
pub const fn plain<T>(name: &'static str) -> PeerCommand<(), T> {
    PeerCommand::new(name, |_: &()| Request::default())
}

/// A node's connections.
pub const LOCAL_CONNECTIONS: PeerCommand<(), Vec<ConnectionInfo>> = plain("local_connections");
/// A node's channels.
pub const LOCAL_CHANNELS: PeerCommand<(), Vec<ChannelInfo>> = plain("local_channels");
/// A node's counts of published messages by size.
pub const LOCAL_MESSAGE_SIZES: PeerCommand<(), Histogram> = plain("local_message_sizes");
/// A node's authentication attempts by source.
pub const LOCAL_LOGIN_SOURCES: PeerCommand<(), Value> = plain("local_login_sources");
/// Resets a node's counts of authentication attempts.
pub const LOCAL_RESET_LOGINS: PeerCommand<(), Value> = plain("local_reset_logins");
/// Forgets the history of a node's statistics.
pub const LOCAL_RESET_HISTORY: PeerCommand<(), Value> = plain("local_reset_history");
/// What a node tells about itself for `cluster_status`.
pub const LOCAL_FACTS: PeerCommand<(), NodeFacts> = plain("local_facts");
/// Deletes one node's migrated legacy tables.
pub const LOCAL_PURGE_LEGACY_STORE: PeerCommand<(), bool> = plain("local_purge_legacy_store");

/// A node's statistics.
pub const LOCAL_STATS: PeerCommand<stats::Query, Vec<stats::Row>> =
    PeerCommand::new("local_stats", |query| Request::default().with("query", json!(query)));
/// A node's entries of the history.
pub const LOCAL_HISTORY: PeerCommand<history::Filter, Vec<history::Entry>> =
    PeerCommand::new("local_history", |filter| Request::default().with("filter", json!(filter)));
/// Ready messages of a queue that a node leads.
pub const LOCAL_PEEK: PeerCommand<Peek, Vec<Value>> = PeerCommand::new("local_peek", Peek::request);
/// Closes connections of a node.
pub const LOCAL_CLOSE: PeerCommand<CloseAll, Closed> = PeerCommand::new("local_close", CloseAll::request);
/// A node's member of a Raft group.
pub const LOCAL_MEMBER: PeerCommand<GroupId, Vec<MemberInfo>> =
    PeerCommand::new("local_member", |group: &GroupId| Request::default().with("group", group.0));
/// A node's members of the quorum queues with these group ids, or of all.
pub const LOCAL_GROUPS: PeerCommand<Option<Vec<u64>>, Vec<Replica>> =
    PeerCommand::new("local_groups", |groups| match groups {
        Some(groups) => Request::default().with(ONLY, json!(groups)),
        None => Request::default(),
    });
/// Has a node's member of a group take a snapshot.
pub const LOCAL_CHECKPOINT: PeerCommand<GroupId, ()> =
    PeerCommand::new("local_checkpoint", |group: &GroupId| Request::default().with("group", group.0));
/// Whether a node gets heartbeats from the node with this name.
pub const LOCAL_SEES: PeerCommand<String, bool> =
    PeerCommand::new("local_sees", |member| Request::default().with("member", json!(member)));
/// Has a node whose app is stopped vote for its own removal from the cluster with this id.
pub const LOCAL_VOTE: PeerCommand<u64, ()> =
    PeerCommand::new("local_vote", |cluster: &u64| Request::default().with("cluster", *cluster));

// The command line sends the following commands too.
pub(crate) const MEMORY_BREAKDOWN: PeerCommand<(), Value> = plain("memory_breakdown");
pub(crate) const DRAIN: PeerCommand<(), Value> = plain("drain");
pub(crate) const REVIVE: PeerCommand<(), Value> = plain("revive");
pub(crate) const LIST_VHOSTS: PeerCommand<(), Vec<vhosts::Named>> = plain("list_vhosts");
pub(crate) const CLOSE_CONNECTION: PeerCommand<(Pid, String), ()> =
    PeerCommand::new("close_connection", |(pid, reason): &(Pid, String)| {
        Request::default().with("pid", pid.to_string()).with("reason", reason.as_str())
    });
pub(crate) const FORGET_NODE: PeerCommand<(String, LastReplica), ()> =
    PeerCommand::new("forget_cluster_node", |(member, last): &(String, LastReplica)| {
        Request::default().with("member", member.as_str()).with(RESETS, *last == LastReplica::Delete)
    });
pub(crate) const REBALANCE: PeerCommand<Selector, Vec<LeaderCount>> =
    PeerCommand::new("rebalance", |selector: &Selector| {
        Request::default()
            .with("type", selector.kind.map_or("all", |kind| kind.name()))
            .with("vhost-pattern", selector.vhosts.as_deref())
            .with("queue-pattern", selector.names.as_deref())
    });
