//! The metadata tree of a Warren cluster: vhosts, users, permissions, exchanges, bindings, queues and nodes.
//!
//! This creates a virtual host, as each node does when the command has been committed:
//!
//! ```
//! use warren_metastore::machine::{Machine, Meta};
//! use warren_metastore::records::Vhost;
//! use warren_proto::ids::Reference;
//!
//! let mut machine = Machine::new();
//! let before = machine.tree();
//!
//! let write = Vhost::named("shop").create(None);
//! let meta = Meta { reference: Reference::new(1, 0), ts_ms: 1_000, version: write.min_version() };
//! machine.apply(meta, &write.to_bytes(None)).reply?;
//!
//! assert!(Vhost::get(&machine.tree(), "shop")?.is_some());
//! // A handle to the tree never changes, so readers need no lock.
//! assert!(Vhost::get(&before, "shop")?.is_none());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`tree`] is the data structure and its transactions, [`machine`] the replicated state machine around it, [`records`]
//! the typed layer that everything above uses (`Queue::get`, `Binding::put`, never a path), and [`projections`] the
//! read models that each node keeps for routing and permission checks. [`export`] writes the tree as text and reads it
//! back, [`subscription`] lets others follow its changes. All of it is pure: no I/O, no clock, no runtime.
//!
//! [`legacy`] holds the same tree as rows of the legacy store, and [`migration`] moves those into the Raft group.
//!
//! Start at [`machine::Machine::apply`]. Every node applies the same commands in the same order, and so holds the same
//! tree.
//!
//! # Using the tree directly
//!
//! The records are built from the operations of the [`tree`], which work on any path and payload:
//!
//! ```
//! use warren_metastore::machine::{Machine, Meta, Write};
//! use warren_metastore::tree::{Comparison, Condition, MetaError, Op, Path, Pattern, Payload, Watch};
//! use warren_proto::ids::Reference;
//!
//! // Applies operations as one transaction, in the next log entry.
//! fn commit(machine: &mut Machine, ops: Vec<Op>) -> Result<(), MetaError> {
//!     let write = Write::new(ops);
//!     let reference = Reference::new(machine.applied().index() + 1, 0);
//!     let meta = Meta { reference, ts_ms: 1_000, version: write.min_version() };
//!     machine.apply(meta, &write.to_bytes(None)).reply.map(drop)
//! }
//!
//! let text = |text: &str| Payload { kind: 1_000, schema: 1, bytes: text.as_bytes().into() };
//! let root = Path::new(Vec::new());
//! let tea = Path::parse("/shelf/tea", &root)?;
//! let rice = Path::parse("/shelf/rice", &root)?;
//! let offer = Path::parse("/offers/tea", &root)?;
//! let mut machine = Machine::new();
//!
//! // A put creates a node, and its missing parents.
//! commit(&mut machine, vec![Op::create(tea.clone(), text("10")), Op::create(rice.clone(), text("4"))])?;
//!
//! // A pattern matches many nodes.
//! let shelf = Pattern::parse("/shelf/*", &root.into())?;
//! assert_eq!(machine.tree().count_matching(&shelf), 2);
//!
//! // A compare-and-swap writes only if the node still has the version that was read.
//! let version = machine.tree().get(&tea).ok_or("no tea")?.properties.payload_version;
//! let sell = Op::compare_and_swap(tea.clone(), Condition::PayloadVersion(Comparison::Eq, version), text("9"));
//! commit(&mut machine, vec![sell.clone()])?;
//! assert_eq!(machine.tree().get(&tea).and_then(|node| node.payload), Some(text("9")));
//!
//! // A transaction is atomic. The version is stale now, so the delete before the swap has no effect either.
//! let refused = commit(&mut machine, vec![Op::Delete(rice.clone().into()), sell]);
//! assert!(matches!(refused, Err(MetaError::MismatchingNode { .. })));
//! assert!(machine.tree().exists(&rice));
//!
//! // A keep-while condition deletes the offer together with the node that it watches.
//! let keep_while = Some(vec![Watch::exists(tea.clone())]);
//! let put = Op::Put { path: offer.clone(), condition: Condition::always(), payload: Some(text("-5%")), keep_while };
//! commit(&mut machine, vec![put])?;
//! assert!(machine.tree().exists(&offer));
//! commit(&mut machine, vec![Op::Delete(tea.into())])?;
//! assert!(!machine.tree().exists(&offer));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod export;
pub mod field_json;
pub mod legacy;
pub mod machine;
pub mod migration;
pub mod pcre;
pub mod projections;
pub mod reachability;
pub mod records;
pub mod subscription;
pub mod tree;

#[cfg(test)]
mod random_writes;
