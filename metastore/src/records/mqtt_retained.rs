//! Retained MQTT messages, by the [exact key](warren_proto::mqtt::topic) of their topic. Those of earlier releases are
//! under their routing key.
//!
//! The first levels of a key are directories, named with their dot, so a filter reads only the directories that it can
//! match. The payload of a leaf is the stored message.

use std::sync::Arc;

use warren_proto::ids::Reference;

use super::layout;
use super::policy::put_in_vhost;
use crate::machine::Write;
use crate::tree::{Changes, Comparison, Component, Condition, Guard, Node, Op, Path, Payload, Tree};

pub(super) const KIND: u16 = 21;
/// Levels that become directories. The depth of the tree is limited, and that of a topic hardly.
const DIRECTORIES: usize = 4;

/// A number of retained messages, and their size as stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RetainedUsage {
    /// Messages.
    pub messages: usize,
    /// Their bytes.
    pub bytes: usize,
}

impl RetainedUsage {
    /// The usage of one message of `size` bytes; zero for `None`.
    pub fn of(size: Option<usize>) -> Self {
        RetainedUsage { messages: size.is_some().into(), bytes: size.unwrap_or(0) }
    }

    /// The sum.
    pub fn plus(self, other: Self) -> Self {
        RetainedUsage { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }

    /// The difference, or zero.
    pub fn minus(self, other: Self) -> Self {
        RetainedUsage {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// The vhost of each message that changed, with its usage before and after.
    pub(crate) fn changes(changes: &Changes) -> impl Iterator<Item = (&str, Self, Self)> {
        let of = |payload: Option<&Payload>| Self::of(payload.filter(|it| it.kind == KIND).map(|it| it.bytes.len()));
        changes.iter().filter_map(move |(path, change)| {
            Some((layout::retained_in(path)?, of(change.old_payload()), of(change.new_payload())))
        })
    }
}

/// A retained message.
#[derive(Clone, PartialEq, Debug)]
pub struct MqttRetained {
    /// The stored message.
    pub container: Arc<[u8]>,
    /// The command that stored it.
    pub revision: Reference,
}

impl MqttRetained {
    /// The message of a key.
    pub fn get(tree: &Tree, vhost: &str, key: &str) -> Option<Self> {
        Self::of(tree.node(&path(vhost, key))?)
    }

    /// Visits all messages whose keys begin with `prefix`, and possibly others.
    pub fn visit(tree: &Tree, vhost: &str, prefix: &str, found: &mut dyn FnMut(Self)) {
        fn walk(node: &Node, found: &mut dyn FnMut(MqttRetained)) {
            match MqttRetained::of(node) {
                Some(message) => found(message),
                None => node.children().for_each(|(_, child)| walk(child, found)),
            }
        }
        if let Some(directory) = path(vhost, prefix).parent().and_then(|directory| tree.node(&directory)) {
            walk(directory, found);
        }
    }

    /// Finds all messages whose keys match a pattern with `+` and `#`, and possibly others. Each item is one short
    /// step, which need not find anything, so that a caller can yield during a long search.
    pub fn search<'a>(
        tree: &'a Tree,
        vhost: &str,
        pattern: &'a str,
    ) -> impl Iterator<Item = Option<Self>> + Send + use<'a> {
        let root = tree.node(&layout::mqtt_retained(vhost));
        let mut open: Vec<_> = root.map(|root| candidates(root, 0, pattern)).into_iter().collect();
        std::iter::from_fn(move || {
            let (nodes, below) = open.last_mut()?;
            let node = nodes.next();
            let below = *below;
            let found = node.and_then(Self::of);
            match (node, below) {
                (None, _) => drop(open.pop()),
                (Some(directory), Some(pattern)) if found.is_none() => {
                    open.push(candidates(directory, open.len(), pattern))
                }
                (Some(_), _) => {}
            }
            Some(found)
        })
    }

    /// Sets the message of a key; aborts with `NoSuchVhost`.
    pub fn put(vhost: &str, key: &str, container: Arc<[u8]>) -> Write {
        put_in_vhost(vhost, path(vhost, key), Payload { kind: KIND, schema: 1, bytes: container })
    }

    /// Deletes the message of a key, if there is one.
    pub fn delete(vhost: &str, key: &str) -> Write {
        Op::Delete(path(vhost, key).into()).into()
    }

    /// Deletes this message unless another has replaced it.
    pub fn expire(&self, vhost: &str, key: &str) -> Write {
        let unchanged = Guard::Test(path(vhost, key), Condition::ModRevision(Comparison::Eq, self.revision));
        Op::If(unchanged, vec![Op::Delete(path(vhost, key).into())], Vec::new()).into()
    }

    fn of(node: &Node) -> Option<Self> {
        let payload = node.payload().filter(|payload| payload.kind == KIND)?;
        Some(MqttRetained { container: Arc::clone(&payload.bytes), revision: node.properties().mod_revision })
    }
}

type Nodes<'a> = Box<dyn Iterator<Item = &'a Node> + Send + 'a>;

/// The children of a directory at `depth` that may match the rest of a pattern, and what is left of it for their
/// children.
fn candidates<'a>(directory: &'a Node, depth: usize, pattern: &'a str) -> (Nodes<'a>, Option<&'a str>) {
    let all = || Box::new(directory.children().map(|(_, child)| child));
    if depth == DIRECTORIES {
        // At this depth, each name is the whole remainder of a key. Scan the names with the pattern's literal prefix,
        // less the dot before a final `#`, because `a.#` also matches `a`.
        let literal = &pattern[..pattern.find(['+', '#']).unwrap_or(pattern.len())];
        let prefix = literal.strip_suffix('.').filter(|_| &pattern[literal.len()..] == "#").unwrap_or(literal);
        let has_prefix = move |name: &Component| name.as_name().is_some_and(|name| name.starts_with(prefix.as_bytes()));
        let leaves =
            directory.children.iter_from(Component::name(prefix)).take_while(move |(name, _)| has_prefix(name));
        return (Box::new(leaves.map(|(_, leaf)| &**leaf)), None);
    }
    match pattern.split_once('.').map_or((pattern, None), |(level, below)| (level, Some(below))) {
        ("#", _) => (all(), Some("#")),
        ("+", below) => (all(), below),
        (level, below) => {
            let named = [level, &format!("{level}.")].map(|name| directory.child(&Component::name(name)));
            (Box::new(named.into_iter().flatten()), below)
        }
    }
}

fn path(vhost: &str, key: &str) -> Path {
    let directories = key.split_inclusive('.').filter(|level| level.ends_with('.')).take(DIRECTORIES);
    let leaf = &key[directories.clone().map(str::len).sum::<usize>()..];
    layout::mqtt_retained(vhost).join(directories.chain([leaf]).map(Component::name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::sample::select;
    use warren_proto::mqtt::topic;

    use super::*;
    use crate::projections::Projections;
    use crate::records::Vhost;
    use crate::tree::edit::Edit;

    fn tree_with(keys: &BTreeSet<String>) -> Tree {
        let mut edit = Edit::new(&Tree::default(), Reference(1));
        let vhost = crate::records::Record::encode(&Vhost { name: "v".into(), ..Vhost::default() });
        edit.put(&layout::vhost("v"), &Condition::always(), Some(vhost), None).unwrap();
        for key in keys {
            let payload = Payload { kind: KIND, schema: 1, bytes: key.as_bytes().into() };
            edit.put(&path("v", key), &Condition::always(), Some(payload), None).unwrap();
        }
        edit.finish().0
    }

    fn levels(words: &'static [&'static str]) -> impl Strategy<Value = String> {
        vec(select(words), 1..7).prop_map(|levels| levels.join("."))
    }

    fn keys() -> impl Strategy<Value = BTreeSet<String>> {
        btree_set(levels(&["a", "a", "a", "ab", ""]), 0..80)
    }

    proptest! {
        #[test]
        fn a_search_finds_each_match_once(keys in keys(), start in levels(&["a", "a", "+", "+", "ab", ""]), end in select(&["", ".#"][..])) {
            let tree = tree_with(&keys);
            let pattern = start + end;
            let found = MqttRetained::search(&tree, "v", &pattern).flatten().map(|found| found.container.to_vec());
            let mut found: Vec<_> = found.filter(|key| topic::matches(&pattern, key)).collect();
            found.sort();
            let expected = keys.iter().map(|key| key.as_bytes().to_vec()).filter(|key| topic::matches(&pattern, key));
            prop_assert_eq!(found, expected.collect::<Vec<_>>());
        }

        #[test]
        fn the_view_follows_the_size_of_what_is_retained(before in keys(), after in keys()) {
            let updated = Projections::new();
            let fresh = Projections::new();
            updated.install(tree_with(&before), Reference(1));
            for projections in [&updated, &fresh] {
                projections.install(tree_with(&after), Reference(2));
                let expected = RetainedUsage { messages: after.len(), bytes: after.iter().map(String::len).sum() };
                prop_assert_eq!(projections.load().vhost("v").unwrap().retained(), expected);
            }
            prop_assert_eq!(updated.load().size(), fresh.load().size());
        }
    }

    #[test]
    fn a_search_skips_what_the_literal_levels_rule_out() {
        let keys = (0..1000).flat_map(|i| [format!("home.{i}.state"), format!("a.b.c.d.{i}.state")]).collect();
        let tree = tree_with(&keys);
        for pattern in ["+.absent.#", "+.17.+", "a.+.c.+.999.#"] {
            assert!(MqttRetained::search(&tree, "v", pattern).count() < 20, "{pattern}");
        }
    }
}
