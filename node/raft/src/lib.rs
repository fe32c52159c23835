//! Many Raft groups in one process.
//!
//! Start at [`runtime::Host`]. A *group* is one replicated [`machine::StateMachine`], such as a quorum queue or the
//! metadata. The host spreads its groups over *shards*, and one writer makes the entries of all of them durable with
//! one sync.
//!
//! | module | job |
//! |---|---|
//! | [`driver`] | Raft for the groups of one shard, without I/O or a clock |
//! | [`runtime`] | feeds the drivers and carries out their output, on threads or in a simulation |
//! | [`log_store`], [`storage`] | the interface of the log, and its implementation in RocksDB |
//! | [`disk`] | how long writes take, here and on the peers |
//! | [`repair`] | what members ask of each other to replace damaged entries |
//! | [`transport`] | connections between nodes: ordered lanes, heartbeats and calls |
//!
//! # Example
//!
//! This runs a group of one member on a log in memory, and commits one request:
//!
//! ```
//! # use std::ops::RangeInclusive;
//! # use std::sync::Arc;
//! # use bytes::Bytes;
//! # use tokio::sync::watch;
//! # use warren_proto::batch::BatchBuilder;
//! # use warren_proto::ids::{GroupId, MachineVersion, MemberUid, NodeId};
//! # use warren_proto::peer::RaftBatch;
//! use warren_raft::driver::mem_store::MemStore;
//! use warren_raft::driver::{GroupSpec, TrafficClass};
//! use warren_raft::log_store::{Member, MemberRole};
//! use warren_raft::machine::{Applied, GroupCx, MachineSnapshot, Refusal, RestoreError, StateMachine};
//! use warren_raft::runtime::{Host, HostConfig, HostHooks, PeerSink};
//!
//! const V1: MachineVersion = MachineVersion(1);
//!
//! /// Adds up numbers, and publishes the total.
//! struct Sum(watch::Sender<u64>);
//!
//! impl StateMachine for Sum {
//!     type Request = u8;
//!
//!     // The leader encodes each request as a command.
//!     fn prepare(&mut self, number: u8, out: &mut BatchBuilder, _: &GroupCx<'_>) {
//!         out.push(V1, |command| command.extend_from_slice(&[number])).expect("the group has version 1");
//!     }
//!
//!     // Every member applies the committed commands, in the same order.
//!     fn apply(&mut self, entry: Applied, _: &GroupCx<'_>) {
//!         for command in entry.batch.iter() {
//!             self.0.send_modify(|total| *total += u64::from(command[0]));
//!         }
//!     }
//!
//!     fn snapshot(&mut self) -> MachineSnapshot {
//!         MachineSnapshot { state: self.0.borrow().to_le_bytes().to_vec().into(), live: Vec::new() }
//!     }
//!
//!     fn restore(&mut self, state: &[u8], _: u64, _: MachineVersion, _: &GroupCx<'_>) -> Result<(), RestoreError> {
//!         self.0.send_replace(u64::from_le_bytes(state.try_into().map_err(RestoreError::new)?));
//!         Ok(())
//!     }
//!
//!     // The remaining methods are trivial for this machine, and are not shown.
//! #   fn supported(&self) -> RangeInclusive<MachineVersion> { V1..=V1 }
//! #   fn proposed(&mut self, _: Result<(u64, u64), Refusal>, _: &GroupCx<'_>) {}
//! #   fn refuse(&mut self, _: u8, why: Refusal, _: &GroupCx<'_>) { eprintln!("request refused: {why:?}") }
//! #   fn role_changed(&mut self, _: &GroupCx<'_>) {}
//! #   fn tick(&mut self, _: &mut BatchBuilder, _: &GroupCx<'_>) {}
//! #   fn reclaimable_bytes(&self) -> u64 { 0 }
//! #   fn stopped(&mut self, _: &GroupCx<'_>) {}
//! }
//!
//! /// In a cluster, this would pass each batch to `Host::deliver` on the other node.
//! struct NoPeers;
//!
//! impl PeerSink for NoPeers {
//!     fn send(&self, _: NodeId, _: TrafficClass, _: RaftBatch) -> bool {
//!         false
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # tokio::time::timeout(std::time::Duration::from_secs(120), async {
//! let (sender, mut total) = watch::channel(0);
//! let me = Member { uid: MemberUid(1), node: NodeId(1), role: MemberRole::Voter };
//! let config = HostConfig::new(me.node, 42);
//! let hooks = HostHooks { on_event: Box::new(|_| {}), on_fatal: Box::new(|error| panic!("{error}")) };
//!
//! // The closure makes a machine for each group that the store already has.
//! let host = Host::start(config, Arc::new(MemStore::new()), Arc::new(NoPeers), hooks, |_, _| Sum(sender.clone()))?;
//!
//! let group = GroupId(1);
//! let members = vec![me];
//! let spec =
//!     GroupSpec { group, me: me.uid, members, version: V1, init: Bytes::new(), machine: Sum(sender), campaign: true };
//! host.create_group(spec).await?;
//! assert_eq!(host.wait_leader(group).await?, me.node);
//!
//! host.send(group, 7).map_err(|_| "the host did not take the request")?;
//! assert_eq!(*total.wait_for(|total| *total > 0).await?, 7);
//! host.shutdown();
//! # Ok(())
//! # }).await?
//! # }
//! ```

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use real files, sockets and threads"))]

pub mod defect;
pub mod disk;
pub mod driver;
pub mod failpoint;
pub mod histogram;
pub mod live_commands;
pub mod log_store;
pub mod machine;
pub mod majority;
pub mod meter;
mod ranges;
pub mod repair;
#[allow(clippy::disallowed_types, reason = "runs in real time, in an order of its own")]
pub mod runtime;
pub mod split_state;
#[allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "RocksDB's files are real, and so is its time")]
pub mod storage;
#[allow(clippy::disallowed_types, reason = "runs in real time, in an order of its own")]
pub mod transport;
mod worker;
