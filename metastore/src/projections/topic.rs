//! Topic exchanges: a trie of the words of binding keys, one for each exchange.
//!
//! The empty key has no words; otherwise there is one word more than dots, and words may be empty. `*` stands for one
//! word, `#` for any number. The trie is copied on write, so each version shares all unchanged branches with the
//! previous one.

#![allow(clippy::disallowed_types, reason = "the map of visited nodes is never iterated")]

use std::collections::HashMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::Map;
use super::destinations::{Destination, Destinations};
use crate::records::{MqttSession, MqttShare};

/// `#` words that a new binding key may have by default; more are refused with 406.
pub const MAX_HASH_WORDS: usize = 2;

/// Children by word that are kept in a plain array.
const SMALL: usize = 32;

/// `#` words of a binding key.
pub fn hash_words(key: &[u8]) -> usize {
    words(key).iter().filter(|word| **word == b"#").count()
}

/// Whether a text has a word that is a wildcard in a binding key. A name that has such a word must not be put into a
/// permission for binding keys, where it would stand for the topics of other names too.
pub fn has_wildcard(text: &str) -> bool {
    text.split('.').any(|word| matches!(word, "*" | "#"))
}

/// Whether a topic exchange's binding matches a routing key. It builds a table of that one binding, so it is slow.
pub fn topic_matches(binding_key: &[u8], routing_key: &[u8]) -> bool {
    let mut table = Topic::default();
    table.insert(binding_key, Destination::Exchange("".into()));
    let mut matches = false;
    table.for_each_match(routing_key, &mut |_| matches = true);
    matches
}

type Words<'k> = SmallVec<&'k [u8], 16>;

fn words(key: &[u8]) -> Words<'_> {
    if key.is_empty() { Words::new() } else { key.split(|b| *b == b'.').collect() }
}

/// The trie of one exchange.
#[derive(Clone, Debug, Default)]
pub(super) struct Topic {
    root: Node,
}

#[derive(Clone, Debug, Default)]
struct Node {
    /// The destinations of the binding key that ends at this node.
    here: Destinations,
    /// `None` without any: most nodes are the last of their keys.
    edges: Option<Box<Edges>>,
}

#[derive(Clone, Debug, Default)]
struct Edges {
    literal: Literal,
    star: Option<Arc<Node>>,
    hash: Option<Arc<Node>>,
}

/// Children by literal word.
#[derive(Clone, Debug)]
enum Literal {
    /// Sorted by word.
    Small(Vec<(Arc<[u8]>, Arc<Node>)>),
    Large(Box<Map<Arc<[u8]>, Arc<Node>>>),
}

impl Default for Literal {
    fn default() -> Self {
        Literal::Small(Vec::new())
    }
}

impl Literal {
    fn get(&self, word: &[u8]) -> Option<&Arc<Node>> {
        match self {
            Literal::Small(list) => list.binary_search_by(|(w, _)| w[..].cmp(word)).ok().map(|at| &list[at].1),
            Literal::Large(map) => map.get(word),
        }
    }

    fn get_mut(&mut self, word: &[u8]) -> Option<&mut Arc<Node>> {
        match self {
            Literal::Small(list) => match list.binary_search_by(|(w, _)| w[..].cmp(word)) {
                Ok(at) => Some(&mut list[at].1),
                Err(_) => None,
            },
            Literal::Large(map) => map.get_mut(word),
        }
    }

    /// Adds a word that is not there.
    fn insert(&mut self, word: &[u8]) {
        let entry = (Arc::from(word), Arc::default());
        match self {
            Literal::Small(list) if list.len() < SMALL => {
                let at = list.partition_point(|(w, _)| w[..] < *word);
                list.reserve_exact(1);
                list.insert(at, entry);
            }
            Literal::Small(list) => {
                let mut map: Map<_, _> = std::mem::take(list).into_iter().collect();
                map.insert(entry.0, entry.1);
                *self = Literal::Large(Box::new(map));
            }
            Literal::Large(map) => drop(map.insert(entry.0, entry.1)),
        }
    }

    fn remove(&mut self, word: &[u8]) {
        match self {
            Literal::Small(list) => list.retain(|(w, _)| w[..] != *word),
            Literal::Large(map) => {
                map.remove(word);
                if map.len() <= SMALL / 2 {
                    let mut list: Vec<_> = map.iter().map(|(w, n)| (w.clone(), n.clone())).collect();
                    list.sort_by(|(a, _), (b, _)| a.cmp(b));
                    *self = Literal::Small(list);
                }
            }
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Literal::Small(list) => list.is_empty(),
            Literal::Large(map) => map.is_empty(),
        }
    }
}

impl Node {
    fn has_children(&self) -> bool {
        self.edges.is_some()
    }

    fn is_empty(&self) -> bool {
        self.here.is_empty() && !self.has_children()
    }

    fn child_mut(&mut self, word: &[u8]) -> Option<&mut Arc<Node>> {
        let edges = self.edges.as_mut()?;
        match word {
            b"*" => edges.star.as_mut(),
            b"#" => edges.hash.as_mut(),
            word => edges.literal.get_mut(word),
        }
    }

    fn add_child(&mut self, word: &[u8]) {
        let edges = self.edges.get_or_insert_default();
        match word {
            b"*" => edges.star = Some(Arc::default()),
            b"#" => edges.hash = Some(Arc::default()),
            word => edges.literal.insert(word),
        }
    }

    fn remove_child(&mut self, word: &[u8]) {
        let Some(edges) = &mut self.edges else { return };
        match word {
            b"*" => edges.star = None,
            b"#" => edges.hash = None,
            word => edges.literal.remove(word),
        }
        if edges.star.is_none() && edges.hash.is_none() && edges.literal.is_empty() {
            self.edges = None;
        }
    }

    /// Removes a destination, then, from the bottom up, the edges that lead nowhere any more.
    fn remove(&mut self, words: &[&[u8]], destination: &Destination) {
        let Some((word, rest)) = words.split_first() else {
            self.here.remove(destination);
            return;
        };
        if let Some(child) = self.child_mut(word) {
            let child = Arc::make_mut(child);
            child.remove(rest, destination);
            if child.is_empty() {
                self.remove_child(word);
            }
        }
    }

    fn count(&self) -> usize {
        let Some(edges) = &self.edges else { return 1 };
        let literal: usize = match &edges.literal {
            Literal::Small(list) => list.iter().map(|(_, n)| n.count()).sum(),
            Literal::Large(map) => map.values().map(|n| n.count()).sum(),
        };
        1 + literal + edges.star.iter().chain(&edges.hash).map(|n| n.count()).sum::<usize>()
    }
}

impl Topic {
    pub(super) fn insert(&mut self, key: &[u8], destination: Destination) {
        let mut node = &mut self.root;
        for word in words(key) {
            if node.child_mut(word).is_none() {
                node.add_child(word);
            }
            let Some(child) = node.child_mut(word) else {
                return;
            };
            node = Arc::make_mut(child);
        }
        node.here.insert(destination);
    }

    pub(super) fn remove(&mut self, key: &[u8], destination: &Destination) {
        self.root.remove(&words(key), destination);
    }

    /// Calls `found` for the destinations of every matching key; several keys may lead to one destination.
    ///
    /// A node of the trie is visited at most once for each position in `key`, however many `#` lead to the node.
    pub(super) fn for_each_match<'a>(&'a self, key: &[u8], found: &mut impl FnMut(&'a Destination)) {
        let words = words(key);
        // Nodes to visit, each with the words already used and the `#` edges on the way to it.
        let mut open: SmallVec<(&Node, usize, usize), 32> = SmallVec::new();
        // A `#` behind another `#` is reached at many positions. Each arrival queues all later positions too, so the
        // lowest position so far tells which ones are queued already.
        let mut lowest_queued: HashMap<*const Node, usize, foldhash::fast::RandomState> = HashMap::default();
        open.push((&self.root, 0, 0));
        while let Some((node, used, hashes)) = open.pop() {
            let word = words.get(used);
            if word.is_none() {
                node.here.for_each(found);
            }
            let Some(edges) = &node.edges else { continue };
            if let Some(hash) = &edges.hash {
                // At the end of a binding key `#` takes whatever is left.
                let first = if hash.has_children() { used } else { words.len() };
                let mut end = words.len() + 1;
                if hashes > 0 {
                    let lowest = lowest_queued.entry(Arc::as_ptr(hash)).or_insert(end);
                    end = *lowest;
                    *lowest = end.min(first);
                }
                open.extend((first..end).map(|used| (&**hash, used, hashes + 1)));
            }
            if let Some(word) = word {
                open.extend(edges.literal.get(word).map(|child| (&**child, used + 1, hashes)));
                open.extend(edges.star.as_ref().map(|child| (&**child, used + 1, hashes)));
            }
        }
    }

    /// Calls `found` for the queues of the MQTT subscriptions that match an [exact key](warren_proto::mqtt::topic) only
    /// because their `*` stands for a whole level, which may have several words. For other bindings it stays one word.
    pub(super) fn for_each_mqtt_match<'a>(&'a self, exact_key: &[u8], found: &mut impl FnMut(&'a Destination)) {
        let mut report = |node: &'a Node| {
            node.here.for_each(&mut |destination| {
                let is_mqtt = |name: &str| {
                    [MqttSession::QUEUE_PREFIX, MqttShare::QUEUE_PREFIX].iter().any(|prefix| name.starts_with(prefix))
                };
                if matches!(destination, Destination::Queue(queue) if is_mqtt(&queue.name)) {
                    found(destination);
                }
            });
        };

        let levels = words(exact_key);
        // Nodes to visit, each with the levels already used, and whether a `*` on the way took several words.
        let mut open: SmallVec<(&'a Node, usize, bool), 32> = SmallVec::new();
        open.push((&self.root, 0, false));
        while let Some((node, used, is_wider)) = open.pop() {
            if is_wider && used == levels.len() {
                report(node);
            }
            let Some(edges) = &node.edges else { continue };
            // In an MQTT filter, `#` can only be last.
            if is_wider && let Some(hash) = &edges.hash {
                report(hash);
            }
            if let Some(level) = levels.get(used) {
                let mut parts = level.split(|byte| *byte == b'/');
                let literal =
                    parts.try_fold(node, |node, word| node.edges.as_ref()?.literal.get(word).map(|child| &**child));
                open.extend(literal.map(|child| (child, used + 1, is_wider)));
                open.extend(edges.star.as_ref().map(|child| (&**child, used + 1, is_wider || level.contains(&b'/'))));
            }
        }
    }

    /// Nodes of the trie, the root included.
    pub(super) fn nodes(&self) -> usize {
        self.root.count()
    }
}
