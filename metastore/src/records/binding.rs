//! Bindings.
//!
//! Bindings with the same source, destination and key share one tree node, which exists as long as any of them does. A
//! binding's arguments are stored in exactly one of two places. One is the shared node's set, which each change copies.
//! The other is a *leaf*: a child node for that binding alone.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use warren_proto::amqp091::{TableError, TableRef};
use warren_proto::ids::Reference;

use super::exchange::present;
use super::layout::{self, Place};
use super::stored::Invalid;
use crate::machine::{Reply, Write};
use crate::tree::{
    AbortCode, Comparison, Component, Condition, Guard, Node, Op, OpResult, Path, Payload, Tree, Watch, set,
    set_elements,
};

/// The payload kind of the set of bindings that differ in their arguments only.
pub(crate) const KIND: u16 = 1;

/// In a shared node's set while it has leaves, so that the set is empty only when the last binding is gone. It is no
/// valid table.
pub(super) const HAS_LEAVES: &[u8] = &[0xff];

/// What a binding leads to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum DestinationKind {
    /// A queue.
    Queue,
    /// Another exchange.
    Exchange,
}

/// A binding; all of it is its identity.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Binding {
    /// The vhost of both ends.
    pub vhost: Arc<str>,
    /// The exchange that it leads from.
    pub source: Arc<str>,
    /// What it leads to.
    pub destination_kind: DestinationKind,
    /// The name of what it leads to.
    pub destination: Arc<str>,
    /// The binding key.
    pub key: Arc<[u8]>,
    /// Its arguments: an AMQP 0.9.1 field table without its length. Fields sorted by name when made by
    /// [`Binding::new`], so that equal arguments have equal bytes.
    pub arguments: Arc<[u8]>,
}

/// All bindings of one source, destination and key: they differ in their arguments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BindingNode {
    /// The vhost of both ends.
    pub vhost: Arc<str>,
    /// The exchange that they lead from.
    pub source: Arc<str>,
    /// What they lead to.
    pub destination_kind: DestinationKind,
    /// The name of what they lead to.
    pub destination: Arc<str>,
    /// The binding key.
    pub key: Arc<[u8]>,
}

impl BindingNode {
    /// When the first of these bindings was made.
    pub(crate) fn created(&self, tree: &Tree) -> Option<Reference> {
        Some(tree.node(&self.with_arguments(Arc::default()).path())?.properties().create_revision)
    }

    /// The binding of these arguments.
    pub fn with_arguments(&self, arguments: Arc<[u8]>) -> Binding {
        Binding {
            vhost: self.vhost.clone(),
            source: self.source.clone(),
            destination_kind: self.destination_kind,
            destination: self.destination.clone(),
            key: self.key.clone(),
            arguments,
        }
    }

    /// The bindings, by arguments.
    pub fn list(&self, tree: &Tree) -> Result<Vec<Binding>, Invalid> {
        let tables = tree.node(&self.path()).map(all_arguments).transpose()?;
        Ok(tables.into_iter().flatten().map(|table| self.with_arguments(table)).collect())
    }

    /// The binding whose arguments have a SHA-256 that begins with `prefix`. It reads one leaf at most.
    pub fn find_by_digest(&self, tree: &Tree, prefix: &[u8]) -> Result<Option<Binding>, Invalid> {
        let Some(shared) = tree.node(&self.path()) else { return Ok(None) };
        let leaf = shared.children.iter_from(Component::name(prefix)).next().and_then(|(_, leaf)| leaf.payload());
        for payload in leaf.into_iter().chain(shared.payload()) {
            if let Some(table) = arguments(payload)?.into_iter().find(|table| Sha256::digest(table).starts_with(prefix))
            {
                return Ok(Some(self.with_arguments(table)));
            }
        }
        Ok(None)
    }

    /// Their argument tables; none where they cannot be read.
    pub(crate) fn arguments(&self, tree: &Tree) -> Vec<Arc<[u8]>> {
        tree.node(&self.path()).and_then(|shared| all_arguments(shared).ok()).unwrap_or_default()
    }

    fn path(&self) -> Path {
        let to_queue = self.destination_kind == DestinationKind::Queue;
        let key = Component::Name(self.key.clone());
        layout::bindings_to(&self.vhost, &self.source, to_queue, &self.destination).child(key)
    }

    pub(crate) fn of_place(place: Place<'_>) -> Option<Self> {
        let Place::Binding { vhost, source, to_queue, destination, key } = place else {
            return None;
        };
        Some(BindingNode {
            vhost: vhost.into(),
            source: source.into(),
            destination_kind: if to_queue { DestinationKind::Queue } else { DestinationKind::Exchange },
            destination: destination.into(),
            key: Arc::clone(key),
        })
    }
}

/// The argument tables of a node's bindings.
pub(crate) fn arguments(payload: &Payload) -> Result<Vec<Arc<[u8]>>, Invalid> {
    let invalid = Invalid { what: "binding" };
    if payload.kind != KIND {
        return Err(invalid);
    }
    let elements = set_elements(payload).map_err(|_| invalid)?;
    Ok(elements.into_iter().filter(|element| element != HAS_LEAVES).map(Arc::from).collect())
}

/// The argument tables of a shared node and its leaves, in order.
fn all_arguments(shared: &Node) -> Result<Vec<Arc<[u8]>>, Invalid> {
    let mut tables = Vec::new();
    for payload in shared.children().filter_map(|(_, leaf)| leaf.payload()).chain(shared.payload()) {
        tables.extend(arguments(payload)?);
    }
    tables.sort_unstable();
    Ok(tables)
}

impl Binding {
    /// A binding with its arguments in canonical order. Fails for a table that cannot be read.
    pub fn new(of: &BindingNode, arguments: &[u8]) -> Result<Self, TableError> {
        Ok(of.with_arguments(sorted(arguments)?))
    }

    /// Source, destination and key.
    pub fn node(&self) -> BindingNode {
        BindingNode {
            vhost: self.vhost.clone(),
            source: self.source.clone(),
            destination_kind: self.destination_kind,
            destination: self.destination.clone(),
            key: self.key.clone(),
        }
    }

    /// Whether this very binding exists.
    pub fn exists(&self, tree: &Tree) -> Result<bool, Invalid> {
        match self.holder(tree).and_then(Node::payload) {
            Some(payload) => {
                let found = set::contains(&payload.bytes, &self.arguments).ok().filter(|_| payload.kind == KIND);
                found.ok_or(Invalid { what: "binding" })
            }
            None => Ok(false),
        }
    }

    /// The command that last added or removed a binding of its source, destination and key; `None` without any. A
    /// binding in a leaf counts only for itself.
    pub fn mod_revision(&self, tree: &Tree) -> Option<Reference> {
        Some(self.holder(tree)?.properties().mod_revision)
    }

    /// All bindings from an exchange, by destination, key and arguments.
    pub fn list_from(tree: &Tree, vhost: &str, source: &str) -> Result<Vec<Binding>, Invalid> {
        let mut found = Vec::new();
        collect(tree, &layout::bindings(vhost, source), &mut found)?;
        Ok(found)
    }

    /// The first `limit` destinations and keys of an exchange's bindings; the others are not read.
    pub fn first_from(tree: &Tree, vhost: &str, source: &str, limit: usize) -> Vec<BindingNode> {
        fn walk(at: &mut Vec<Component>, node: &Node, limit: usize, found: &mut Vec<BindingNode>) {
            if let Some(of) = node.payload().and_then(|_| Place::of(at)).and_then(BindingNode::of_place) {
                return found.push(of);
            }
            for (component, child) in node.children() {
                if found.len() >= limit {
                    return;
                }
                at.push(component.clone());
                walk(at, child, limit, found);
                at.pop();
            }
        }
        let path = layout::bindings(vhost, source);
        let mut found = Vec::new();
        if let Some(node) = tree.node(&path) {
            walk(&mut path.components().to_vec(), node, limit, &mut found);
        }
        found
    }

    /// All bindings of a vhost, by source, destination, key and arguments.
    pub fn list(tree: &Tree, vhost: &str) -> Result<Vec<Binding>, Invalid> {
        let mut found = Vec::new();
        collect(tree, &layout::exchanges(vhost), &mut found)?;
        Ok(found)
    }

    /// The bindings between an exchange and a destination, by key and arguments.
    pub fn list_between(
        tree: &Tree,
        vhost: &str,
        source: &str,
        kind: DestinationKind,
        destination: &str,
    ) -> Result<Vec<Binding>, Invalid> {
        let mut found = Vec::new();
        let path = layout::bindings_to(vhost, source, kind == DestinationKind::Queue, destination);
        collect(tree, &path, &mut found)?;
        Ok(found)
    }

    /// Adds the binding; aborts with `NoSuchExchange`, `NoSuchDestination` or `NoSuchSourceAndDestination`. The reply
    /// says whether it is new ([`Reply::changed`](crate::machine::Reply::changed)).
    pub fn put(&self) -> Write {
        let shared = self.path();
        let arguments = self.arguments.clone();
        let Some(leaf) = self.leaf_name().map(|name| shared.child(name)) else {
            return self.between_ends(vec![self.add_to_shared(shared, arguments)]);
        };
        self.between_ends(vec![Op::If(
            Guard::Absent(leaf.into()),
            vec![self.add_to_shared(shared, arguments)],
            Vec::new(),
        )])
    }

    /// [`put`](Self::put) that gives a binding with arguments a leaf, so that its cost does not depend on how many
    /// share its key. A binding that `put` has made is moved, so read the reply with
    /// [`is_new`](Self::is_new).
    pub fn put_in_leaf(&self) -> Write {
        let Some(name) = self.leaf_name() else { return self.put() };
        let shared = self.path();
        let element = self.arguments.clone();
        self.between_ends(vec![
            Op::SetRemove { path: shared.clone(), kind: KIND, element: element.clone(), delete_if_empty: false },
            self.add_to_shared(shared.clone(), HAS_LEAVES.into()),
            Op::SetAdd { path: shared.child(name), kind: KIND, schema: 1, element, keep_while: None },
        ])
    }

    /// Whether the reply to either put says that there was no such binding.
    pub fn is_new(reply: &Reply) -> bool {
        let was_moved = matches!(reply.results[..], [OpResult::Set { changed: true }, _, _]);
        reply.changed() && !was_moved
    }

    fn add_to_shared(&self, path: Path, element: Arc<[u8]>) -> Op {
        let keep_while = Some(vec![Watch::exists(self.destination_path())]);
        Op::SetAdd { path, kind: KIND, schema: 1, element, keep_while }
    }

    /// Does `add` if source and destination exist.
    fn between_ends(&self, add: Vec<Op>) -> Write {
        let abort = |code| vec![Op::Abort(code)];
        let source = present(self.source_path());
        let destination = present(self.destination_path());
        Op::If(
            source,
            vec![Op::If(destination.clone(), add, abort(AbortCode::NoSuchDestination))],
            vec![Op::If(destination, abort(AbortCode::NoSuchExchange), abort(AbortCode::NoSuchSourceAndDestination))],
        )
        .into()
    }

    /// Removes the binding; its source goes too if it is auto-delete and this was its last. To remove none is no
    /// error.
    pub fn delete(&self) -> Write {
        let both = Guard::All(vec![present(self.source_path()), present(self.destination_path())]);
        let remove = |path, element| Op::SetRemove { path, kind: KIND, element, delete_if_empty: true };
        let shared = self.path();
        let mut op = remove(shared.clone(), self.arguments.clone());
        // Test for the leaf inside the command, because the caller's tree and feature flags may be stale.
        if let Some(leaf) = self.leaf_name().map(|name| shared.child(name)) {
            let was_last = Guard::Test(shared.clone(), Condition::ChildListLength(Comparison::Eq, 0));
            let unmark = Op::If(was_last, vec![remove(shared, HAS_LEAVES.into())], Vec::new());
            op = Op::If(Guard::Exists(leaf.clone().into()), vec![Op::Delete(leaf.into()), unmark], vec![op]);
        }
        Op::If(both, vec![op], Vec::new()).into()
    }

    /// `None` without arguments: there is only one such binding, and it stays in the shared node.
    fn leaf_name(&self) -> Option<Component> {
        (!self.arguments.is_empty()).then(|| Component::name(Sha256::digest(&self.arguments)))
    }

    /// The tree node that stores this binding: its own leaf if it has one, or else the shared node.
    fn holder<'t>(&self, tree: &'t Tree) -> Option<&'t Node> {
        let shared = tree.node(&self.path())?;
        Some(self.leaf_name().and_then(|name| shared.child(&name)).unwrap_or(shared))
    }

    fn path(&self) -> Path {
        self.node().path()
    }

    fn source_path(&self) -> Path {
        layout::exchange(&self.vhost, &self.source)
    }

    fn destination_path(&self) -> Path {
        match self.destination_kind {
            DestinationKind::Queue => layout::queue(&self.vhost, &self.destination),
            DestinationKind::Exchange => layout::exchange(&self.vhost, &self.destination),
        }
    }
}

/// The table with its fields in order of their names: the order is no part of a binding's identity.
fn sorted(arguments: &[u8]) -> Result<Arc<[u8]>, TableError> {
    Ok(TableRef::new(arguments).to_table()?.sorted().to_bytes()[..].into())
}

/// Every binding beneath a path.
fn collect(tree: &Tree, path: &Path, found: &mut Vec<Binding>) -> Result<(), Invalid> {
    fn walk(at: &mut Vec<Component>, node: &Node, found: &mut Vec<Binding>) -> Result<(), Invalid> {
        if let Some(of) = Place::of(at).and_then(BindingNode::of_place) {
            found.extend(all_arguments(node)?.into_iter().map(|arguments| of.with_arguments(arguments)));
            return Ok(());
        }
        for (component, child) in node.children() {
            at.push(component.clone());
            walk(at, child, found)?;
            at.pop();
        }
        Ok(())
    }
    match tree.node(path) {
        Some(node) => walk(&mut path.components().to_vec(), node, found),
        None => Ok(()),
    }
}
