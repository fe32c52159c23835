//! Retained MQTT messages, by routing key.
//!
//! The first levels of a key are directories, named with their dot, so a filter reads only what lies below its literal
//! prefix. The payload of a leaf is the stored message.

use std::sync::Arc;

use warren_proto::ids::Reference;

use super::layout;
use super::policy::put_in_vhost;
use crate::machine::Write;
use crate::tree::{Comparison, Component, Condition, Guard, Node, Op, Path, Payload, Tree};

const KIND: u16 = 21;
/// Levels that become directories. The depth of the tree is limited, and that of a topic hardly.
const DIRECTORIES: usize = 4;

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

fn path(vhost: &str, key: &str) -> Path {
    let directories = key.split_inclusive('.').filter(|level| level.ends_with('.')).take(DIRECTORIES);
    let leaf = &key[directories.clone().map(str::len).sum::<usize>()..];
    layout::mqtt_retained(vhost).join(directories.chain([leaf]).map(Component::name))
}
