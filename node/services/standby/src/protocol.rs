//! The messages between two clusters. Every call may be repeated.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::{Message, Oneof};
use warren_metastore::legacy::Row;
use warren_metastore::records::{StandbyRole, Switchover};
use warren_queue_host::standby::Outflow;

use crate::link_names::LinkNames;

/// Rises with a release whose records an older standby would misread. A standby reads those of all earlier versions.
pub const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(uint32, tag = "1")]
    pub version: u32,
    /// The cluster that the caller expects, once it knows it.
    #[prost(fixed64, optional, tag = "2")]
    pub cluster: Option<u64>,
    /// A revision that the cluster's metadata has reached before.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
    #[prost(oneof = "Call", tags = "4, 5, 6, 7, 8")]
    pub call: Option<Call>,
    /// The caller's cluster id.
    #[prost(fixed64, tag = "14")]
    pub caller: u64,
    /// The latest [`Reply::heartbeat_ms`] that the caller has had from the cluster.
    #[prost(uint64, tag = "15")]
    pub heartbeat_ms: u64,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum Call {
    /// Returns a [`Description`].
    #[prost(message, tag = "4")]
    Describe(()),
    /// Returns a [`Reading`].
    #[prost(message, tag = "5")]
    ReadMetadata(ReadMetadata),
    /// The request and its reply belong to the queue host.
    #[prost(bytes = "bytes", tag = "6")]
    ReadQueues(Bytes),
    /// Fails if a queue that is not copied has messages.
    #[prost(message, tag = "7")]
    CheckCovered(Scope),
    /// Begins the primary's part of a planned promotion.
    #[prost(message, tag = "8")]
    Yield(Yield),
}

/// The virtual hosts that a standby follows.
#[derive(Clone, PartialEq, Message)]
pub struct Scope {
    /// Those that it has claimed, in order.
    #[prost(string, repeated, tag = "1")]
    pub vhosts: Vec<String>,
    /// It wants the others too.
    #[prost(bool, tag = "2")]
    pub all: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReadMetadata {
    #[prost(message, required, tag = "1")]
    pub scope: Scope,
    /// The revision of the caller's last reading of this scope.
    #[prost(uint64, optional, tag = "2")]
    pub since: Option<u64>,
    /// The groups of deleted queues whose outflows it wants.
    #[prost(fixed64, repeated, tag = "3")]
    pub deleted: Vec<u64>,
    /// The revisions of its readings before that, newest first.
    #[prost(uint64, repeated, tag = "4")]
    pub earlier: Vec<u64>,
    /// The last [`Reading::vhosts_digest`] that it has had.
    #[prost(fixed64, optional, tag = "5")]
    pub vhosts_digest: Option<u64>,
    /// It wants [`Reading::is_converting`], which costs the primary a look at every queue.
    #[prost(bool, tag = "6")]
    pub awaits_conversions: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Yield {
    #[prost(message, required, tag = "1")]
    pub scope: Scope,
    #[prost(fixed64, tag = "2")]
    pub switchover: u64,
    /// The standby's id.
    #[prost(fixed64, tag = "3")]
    pub cluster: u64,
    /// Where the primary reaches the standby.
    #[prost(string, repeated, tag = "4")]
    pub urls: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Reply {
    #[prost(bytes = "bytes", tag = "1")]
    pub body: Bytes,
    /// Why the call failed.
    #[prost(string, optional, tag = "2")]
    pub refusal: Option<String>,
    /// The cluster's metadata is older than the request's revision or heartbeat.
    #[prost(bool, tag = "3")]
    pub went_back: bool,
    /// The caller's [heartbeat](crate::heartbeat) after a call that succeeded.
    #[prost(uint64, tag = "4")]
    pub heartbeat_ms: u64,
}

/// A cluster's state at some moment during the call.
#[derive(Clone, PartialEq, Message)]
pub struct Description {
    #[prost(fixed64, tag = "1")]
    pub cluster: u64,
    #[prost(enumeration = "StandbyRole", tag = "2")]
    pub role: i32,
    #[prost(message, optional, tag = "3")]
    pub switchover: Option<Switchover>,
    /// Those that a standby of all virtual hosts follows.
    #[prost(string, repeated, tag = "4")]
    pub vhosts: Vec<String>,
    /// The others, which the cluster had of its [own](crate::origin) as a standby.
    #[prost(string, repeated, tag = "5")]
    pub own_vhosts: Vec<String>,
    /// Its own users, which no standby gets.
    #[prost(string, repeated, tag = "6")]
    pub own_users: Vec<String>,
    /// If it was the caller's standby: the revision of the caller's metadata that it was promoted with.
    #[prost(uint64, tag = "7")]
    pub copied_revision: u64,
    /// And the virtual hosts that it followed.
    #[prost(string, repeated, tag = "8")]
    pub copied_vhosts: Vec<String>,
    /// It was promoted for a drill, so its data is a rehearsal's.
    #[prost(bool, tag = "9")]
    pub is_drill: bool,
}

/// The primary's metadata at some moment during the call.
#[derive(Clone, PartialEq, Message)]
pub struct Reading {
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The rows are all records, and not the changes since the last reading.
    #[prost(bool, tag = "2")]
    pub is_full: bool,
    /// Their secrets are in plain text.
    #[prost(message, repeated, tag = "3")]
    pub rows: Vec<Row>,
    /// As [`Description::vhosts`].
    #[prost(string, repeated, tag = "4")]
    pub vhosts: Vec<String>,
    /// The primary's cluster time.
    #[prost(uint64, tag = "5")]
    pub now_ms: u64,
    /// Those of [`ReadMetadata::deleted`] that are known, by group.
    #[prost(btree_map = "fixed64, message", tag = "6")]
    pub outflows: BTreeMap<u64, Outflow>,
    /// As [`Description::own_vhosts`].
    #[prost(string, repeated, tag = "7")]
    pub own_vhosts: Vec<String>,
    /// As [`Description::copied_revision`].
    #[prost(uint64, tag = "8")]
    pub copied_revision: u64,
    /// The reading since which the rows have changed, if not [`ReadMetadata::since`].
    #[prost(uint64, optional, tag = "9")]
    pub base: Option<u64>,
    /// Stands for the two lists of virtual hosts and the link names. They are left out if the request had the same.
    #[prost(fixed64, optional, tag = "10")]
    pub vhosts_digest: Option<u64>,
    /// Letters may be in a queue that these records no longer have.
    #[prost(bool, tag = "15")]
    pub is_draining: bool,
    /// A primary before 0.11 sends none.
    #[prost(message, optional, tag = "17")]
    pub link_names: Option<LinkNames>,
    /// Durable queues in these records cannot be copied yet, but are [about to be](crate::coverage).
    #[prost(bool, tag = "16")]
    pub is_converting: bool,
}
