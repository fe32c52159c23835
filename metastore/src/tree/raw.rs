//! Node-by-node access for exact copies: no conditions are evaluated, and no version or revision changes.

use std::cmp::Ordering;
use std::sync::Arc;

use super::{Component, Keep, Node, Path, Tree};

/// Receives a path with the old and the new node there.
type Visitor<'v> = dyn FnMut(&[Component], Option<&Node>, Option<&Node>) + 'v;

impl Tree {
    /// Visits every node that the two versions do not share: parents before their children, but removed ones after them.
    pub(crate) fn visit_unshared(&self, old: &Tree, visit: &mut Visitor<'_>) {
        walk(&mut Vec::new(), Some(&old.root), Some(&self.root), visit);
    }

    /// Sets a node and keeps its children. `None` if its parent is missing.
    pub(crate) fn put_raw(&mut self, path: &Path, mut node: Node) -> Option<()> {
        let keep = node.keep.clone();
        if self.exists(path) {
            let existing = self.node_mut(path)?;
            node.children = std::mem::take(&mut existing.children);
            if let Keep::While(old) = std::mem::replace(existing, node).keep {
                self.index.remove(path, &old);
            }
        } else {
            self.node_mut(&path.parent()?)?.children.insert(path.last()?.clone(), Arc::new(node));
        }
        if let Keep::While(keep) = keep {
            self.index.add(path, &keep);
        }
        Some(())
    }

    /// Removes a leaf. `None` if there is no leaf at `path`.
    pub(crate) fn remove_raw(&mut self, path: &Path) -> Option<()> {
        self.node(path).filter(|node| node.children.is_empty())?;
        let node = self.node_mut(&path.parent()?)?.children.remove(path.last()?)?;
        if let Keep::While(keep) = &node.keep {
            self.index.remove(path, keep);
        }
        Some(())
    }
}

fn walk(at: &mut Vec<Component>, old: Option<&Node>, new: Option<&Node>, visit: &mut Visitor<'_>) {
    if new.is_some() {
        visit(at, old, new);
    }
    let (mut olds, mut news) = (old.into_iter().flat_map(Node::children), new.into_iter().flat_map(Node::children));
    let (mut left, mut right) = (olds.next(), news.next());
    loop {
        let (name, order) = match (left, right) {
            (None, None) => break,
            // Nodes never move, so a shared one has the same name on both sides.
            (Some((_, a)), Some((_, b))) if std::ptr::eq(a, b) => {
                (left, right) = (olds.next(), news.next());
                continue;
            }
            (Some((a, _)), Some((b, _))) => (a.min(b), a.cmp(b)),
            (Some((a, _)), None) => (a, Ordering::Less),
            (None, Some((b, _))) => (b, Ordering::Greater),
        };
        let before = if order.is_le() { std::mem::replace(&mut left, olds.next()) } else { None };
        let after = if order.is_ge() { std::mem::replace(&mut right, news.next()) } else { None };
        at.push(name.clone());
        walk(at, before.map(|(_, node)| node), after.map(|(_, node)| node), visit);
        at.pop();
    }
    if new.is_none() {
        visit(at, old, None);
    }
}
