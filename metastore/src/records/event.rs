//! What one command did, in terms of records.

use std::collections::BTreeSet;
use std::sync::Arc;

use smallvec::SmallVec;

use super::binding::{self, BindingNode};
use super::layout::{Place, SHARED_BINDING_DEPTH};
use super::stored::{Record, Stored};
use super::{
    Exchange, FeatureFlags, Node, NodeMaintenance, OperatorPolicy, Parameter, Permission, Policy, Queue,
    TopicPermission, User, Vhost,
};
use crate::tree::{Change, Changes, Path, Payload, set};

/// A record before and after a command; at least one is there.
#[derive(Clone, PartialEq, Debug)]
pub struct Delta<T> {
    /// Before; `None` = created.
    pub old: Option<Stored<T>>,
    /// After; `None` = deleted. Another `create_revision` than before means deleted and created again.
    pub new: Option<Stored<T>>,
}

impl<T> Delta<T> {
    /// The old record, if this incarnation of it is gone.
    pub fn removed(&self) -> Option<&Stored<T>> {
        let old = self.old.as_ref()?;
        match &self.new {
            Some(new) if new.create_revision == old.create_revision => None,
            _ => Some(old),
        }
    }

    /// The record after a change of its content.
    pub fn changed(&self) -> Option<&Stored<T>> {
        match (&self.old, &self.new) {
            (Some(old), Some(new)) if new.create_revision == old.create_revision => Some(new),
            _ => None,
        }
    }

    /// The new record, if this incarnation of it is new.
    pub fn created(&self) -> Option<&Stored<T>> {
        let new = self.new.as_ref()?;
        match &self.old {
            Some(old) if new.create_revision == old.create_revision => None,
            _ => Some(new),
        }
    }
}

/// What became of one record.
#[derive(Clone, PartialEq, Debug)]
pub enum RecordChange {
    /// A vhost.
    Vhost(Delta<Vhost>),
    /// A user.
    User(Delta<User>),
    /// A user's permission in a vhost.
    Permission(Delta<Permission>),
    /// A user's topic permission.
    TopicPermission(Delta<TopicPermission>),
    /// An exchange.
    Exchange(Delta<Exchange>),
    /// A queue.
    Queue(Delta<Queue>),
    /// The bindings of one source, destination and key: their argument tables before and after. Where some are
    /// [in leaves](super::Binding::put_in_leaf), only the nodes that the command touched are listed.
    Bindings {
        /// Which.
        of: BindingNode,
        /// Argument tables before.
        old: Vec<Arc<[u8]>>,
        /// Argument tables after.
        new: Vec<Arc<[u8]>>,
    },
    /// A policy.
    Policy(Delta<Policy>),
    /// An operator policy.
    OperatorPolicy(Delta<OperatorPolicy>),
    /// Another runtime parameter.
    Parameter(Delta<Parameter>),
    /// A node.
    Node(Delta<Node>),
    /// The maintenance state of a node.
    Maintenance(Delta<NodeMaintenance>),
    /// The enabled feature flags.
    FeatureFlags(Delta<FeatureFlags>),
}

/// The records that changed, in path order: a vhost before its permissions, exchanges and queues, an exchange before
/// its bindings, and the bindings before the queues of the vhost. Written but equal records are left out, as are those
/// that this binary cannot read.
pub fn record_changes(changes: &Changes) -> impl Iterator<Item = RecordChange> {
    by_place(changes).filter_map(|(place, nodes)| record_change(place, &nodes))
}

/// The changed nodes of one place, in path order. There is at least one, and only bindings have more.
type Nodes<'c> = SmallVec<(&'c Path, &'c Change), 2>;

fn by_place(changes: &Changes) -> impl Iterator<Item = (Place<'_>, Nodes<'_>)> {
    let mut placed = changes.iter().filter_map(|node| Some((Place::of(node.0.components())?, node))).peekable();
    std::iter::from_fn(move || {
        let (place, first) = placed.next()?;
        let mut nodes: Nodes<'_> = SmallVec::from([first]);
        while let Some((_, leaf)) = placed.next_if(|(next, _)| *next == place) {
            nodes.push(leaf);
        }
        Some((place, nodes))
    })
}

/// [`record_changes`] without the bindings, each change of which would list all that share its destination and key.
pub fn object_changes(changes: &Changes) -> impl Iterator<Item = RecordChange> {
    by_place(changes)
        .filter(|(place, _)| !matches!(place, Place::Binding { .. }))
        .filter_map(|(place, nodes)| record_change(place, &nodes))
}

/// What became of the bindings of one source, destination and key.
#[derive(Clone, PartialEq, Debug)]
pub struct BindingChange {
    /// Which.
    pub of: BindingNode,
    /// The argument tables of those that are gone.
    pub removed: Vec<Arc<[u8]>>,
    /// The argument tables of the new ones.
    pub added: Vec<Arc<[u8]>>,
    /// Whether there was any before.
    pub was_bound: bool,
    /// Whether there is any now.
    pub is_bound: bool,
}

impl BindingChange {
    /// Adds all the bindings that the tree has at `of`.
    pub(crate) fn adding_all(of: BindingNode, tree: &crate::tree::Tree, was_bound: bool) -> Self {
        let added = of.arguments(tree);
        BindingChange { of, removed: Vec::new(), is_bound: !added.is_empty(), added, was_bound }
    }
}

/// The bindings that changed, in path order.
pub fn binding_changes(changes: &Changes) -> impl Iterator<Item = BindingChange> {
    by_place(changes).filter_map(|(place, nodes)| binding_change(place, &nodes))
}

/// [`record_changes`] in which the `old` and `new` bindings leave out those that both have.
pub fn record_differences(changes: &Changes) -> impl Iterator<Item = RecordChange> {
    by_place(changes).filter_map(|(place, nodes)| match place {
        Place::Binding { .. } => {
            let BindingChange { of, removed, added, .. } = binding_change(place, &nodes)?;
            Some(RecordChange::Bindings { of, old: removed, new: added })
        }
        _ => record_change(place, &nodes),
    })
}

fn binding_change(place: Place<'_>, nodes: &Nodes<'_>) -> Option<BindingChange> {
    fn tables(payload: Option<&Payload>) -> &[u8] {
        payload.filter(|payload| payload.kind == binding::KIND).map_or(&[], |payload| &payload.bytes)
    }
    let of = BindingNode::of_place(place)?;
    let mut removed = BTreeSet::new();
    let mut added = Vec::new();
    // A shared node that has not changed was there before, and still is.
    let mut was_bound = true;
    let mut is_bound = true;
    for (path, change) in nodes {
        let old = tables(change.old_payload());
        let new = tables(change.new_payload());
        if path.depth() == SHARED_BINDING_DEPTH {
            (was_bound, is_bound) = (!old.is_empty(), !new.is_empty());
        }
        let [only_old, only_new] = set::difference(old, new);
        removed.extend(only_old);
        added.extend(only_new);
    }
    removed.remove(binding::HAS_LEAVES);
    // A binding that moved between the shared node and its leaf has not changed.
    added.retain(|table| **table != *binding::HAS_LEAVES && !removed.remove(table));
    let has_changed = !removed.is_empty() || !added.is_empty();
    has_changed.then(|| BindingChange { of, removed: removed.into_iter().collect(), added, was_bound, is_bound })
}

fn record_change(place: Place<'_>, nodes: &Nodes<'_>) -> Option<RecordChange> {
    let &(_, change) = nodes.first()?;
    match place {
        Place::Vhost(_) => delta(change).map(RecordChange::Vhost),
        Place::User(_) => delta(change).map(RecordChange::User),
        Place::Permission { .. } => delta(change).map(RecordChange::Permission),
        Place::TopicPermission { .. } => delta(change).map(RecordChange::TopicPermission),
        Place::Exchange { .. } => delta(change).map(RecordChange::Exchange),
        Place::Queue { .. } => delta(change).map(RecordChange::Queue),
        Place::Policy { .. } => delta(change).map(RecordChange::Policy),
        Place::OperatorPolicy { .. } => delta(change).map(RecordChange::OperatorPolicy),
        Place::Parameter { .. } => delta(change).map(RecordChange::Parameter),
        Place::Node(_) => delta(change).map(RecordChange::Node),
        Place::Maintenance(_) => delta(change).map(RecordChange::Maintenance),
        Place::FeatureFlags => delta(change).map(RecordChange::FeatureFlags),
        Place::GlobalParameter(_) => None,
        Place::Binding { .. } => {
            let tables = |side: fn(&Change) -> Option<&Payload>| {
                let sets = nodes.iter().filter_map(|(_, change)| binding::arguments(side(change)?).ok());
                let mut tables: Vec<_> = sets.flatten().collect();
                tables.sort_unstable();
                tables
            };
            let old = tables(Change::old_payload);
            let new = tables(Change::new_payload);
            (old != new).then_some(RecordChange::Bindings { of: BindingNode::of_place(place)?, old, new })
        }
    }
}

fn delta<R: Record>(change: &Change) -> Option<Delta<R>> {
    let record = |node: Option<&crate::tree::NodeInfo>| node.and_then(|node| R::of_node(node).ok().flatten());
    let old = record(change.old.as_ref());
    let new = record(change.new.as_ref());
    if old.is_none() && new.is_none() {
        return None;
    }
    let written = |stored: &Option<Stored<R>>| stored.as_ref().map(|s| (s.create_revision, s.mod_revision));
    (written(&old) != written(&new)).then_some(Delta { old, new })
}
