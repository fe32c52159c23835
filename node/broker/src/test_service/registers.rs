//! Registers, lists and counters in the metadata tree, below a node of their own that no projection looks at.
//!
//! A register is one node of the tree. A list is a node with one child for each value, so that an append need not read
//! the other values. Values are ordered by the command that added them, and then by their operation's position in that
//! command.

use std::sync::Arc;

use tonic::Status;
use warren_metastore::machine::{Reply, Write};
use warren_metastore::tree::{
    Comparison, Component, Condition, MAX_NAME, NodeInfo, Op, OpResult, Path, Pattern, Payload, Step,
};
use warren_proto::ids::Reference;
use warren_proto::test_service as proto;

/// Payload kinds that no record has.
const REGISTER: u16 = 0xfff0;
const ELEMENT: u16 = 0xfff1;
/// Operations of one transaction, at most.
const MAX_PARTS: usize = 1000;

/// What a register holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Register {
    pub value: Option<u64>,
    /// The command that wrote it.
    pub version: u64,
}

impl Register {
    /// Of its node.
    pub fn of(node: &NodeInfo) -> Self {
        let Some(payload) = &node.payload else { return Register::default() };
        Register { value: number(payload), version: node.properties.mod_revision.0 }
    }
}

/// The number that a payload begins with.
fn number(payload: &Payload) -> Option<u64> {
    payload.bytes.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

fn below(directory: &str, key: &str) -> Result<Path, Status> {
    if key.is_empty() || key.len() > MAX_NAME || key.contains('/') {
        return Err(Status::invalid_argument("a key is a name without slashes"));
    }
    Ok(Path::new(["test", directory, key].map(Component::name).into()))
}

/// The node of a register.
pub(super) fn register(key: &str) -> Result<Path, Status> {
    below("registers", key)
}

/// The node of a counter.
pub(super) fn counter(key: &str) -> Result<Path, Status> {
    below("counters", key)
}

/// Adds to a counter.
pub(super) fn add(path: Path, delta: i64) -> Write {
    Op::CounterAdd { path, delta, initial: delta }.into()
}

/// What a counter is after an addition.
pub(super) fn counted(reply: &Reply, delta: i64) -> Result<i64, Status> {
    match reply.results.last() {
        Some(OpResult::Counter { old }) => Ok(old.unwrap_or(0).wrapping_add(delta)),
        other => Err(Status::internal(format!("an addition to a counter answered {other:?}"))),
    }
}

/// Puts a value. No two writes put the same bytes, so that each makes a new version; the last operation returns which.
fn write(path: Path, condition: Condition, value: u64) -> Write {
    let bytes: Arc<[u8]> = Arc::from([value.to_be_bytes(), warren_env::random::id().to_be_bytes()].concat());
    let payload = Some(Payload { kind: REGISTER, schema: 1, bytes });
    let put = Op::Put { path: path.clone(), condition, payload, keep_while: None };
    Write::new(vec![put, Op::Get(path.into())])
}

/// Sets a register.
pub(super) fn put(path: Path, value: u64) -> Write {
    write(path, Condition::always(), value)
}

/// Sets a register that has this version; 0: that is not there.
pub(super) fn swap(path: Path, expected: u64, value: u64) -> Write {
    let condition = match expected {
        0 => Condition::NodeExists(false),
        version => Condition::ModRevision(Comparison::Eq, Reference(version)),
    };
    write(path, condition, value)
}

/// Takes a register away.
pub(super) fn delete(path: Path) -> Write {
    Op::Delete(path.into()).into()
}

/// The version that a write of a register made.
pub(super) fn written(reply: &Reply) -> Result<u64, Status> {
    match reply.results.last() {
        Some(OpResult::Nodes(nodes)) if nodes.len() == 1 => Ok(Register::of(&nodes[0].1).version),
        other => Err(Status::internal(format!("a write of a register answered {other:?}"))),
    }
}

/// Reads of lists and additions to them that happen at one moment.
#[derive(Debug)]
pub(super) struct Txn {
    ops: Vec<Op>,
}

impl Txn {
    /// In this order. A value may be added to a list once.
    pub fn new(parts: Vec<proto::MicroOp>) -> Result<Self, Status> {
        if parts.is_empty() || parts.len() > MAX_PARTS {
            return Err(Status::invalid_argument(format!("a transaction has 1 to {MAX_PARTS} operations")));
        }
        let ops = (0..).zip(parts).map(|(place, part)| {
            let list = below("lists", &part.key)?;
            Ok(match part.append {
                Some(value) => Op::create(list.child(Component::name(value.to_string())), element(value, place)),
                None => Op::Get(Pattern::from(list).join([Step::Where(Condition::AnyName)])),
            })
        });
        Ok(Txn { ops: ops.collect::<Result<_, Status>>()? })
    }

    /// As a command.
    pub fn write(&self) -> Write {
        Write::new(self.ops.clone())
    }

    /// The reply to its command, as one list for each operation.
    pub fn results(&self, reply: &Reply) -> Result<Vec<proto::List>, Status> {
        let lists = self.ops.iter().zip(&reply.results).map(|pair| match pair {
            (Op::Get(_), OpResult::Nodes(nodes)) => Some(list(nodes)),
            (Op::Put { .. }, OpResult::Put { created: true }) => Some(proto::List::default()),
            _ => None,
        });
        let lists: Option<Vec<proto::List>> = lists.collect();
        lists.filter(|lists| lists.len() == self.ops.len()).ok_or_else(|| {
            // The transaction was applied, but its results do not match its operations.
            Status::internal("a transaction answered something else than it was asked")
        })
    }
}

/// A value of a list, and its place among the operations that its command had.
fn element(value: u64, place: u64) -> Payload {
    let bytes = [value.to_be_bytes(), place.to_be_bytes()].concat();
    Payload { kind: ELEMENT, schema: 1, bytes: Arc::from(bytes) }
}

fn list(nodes: &[(Path, NodeInfo)]) -> proto::List {
    let element = |node: &NodeInfo| {
        let payload = node.payload.as_ref()?;
        let place = payload.bytes.last_chunk().map(|bytes| u64::from_be_bytes(*bytes))?;
        Some(((node.properties.create_revision, place), number(payload)?))
    };
    let mut elements: Vec<((Reference, u64), u64)> = nodes.iter().filter_map(|(_, node)| element(node)).collect();
    elements.sort_unstable();
    proto::List { values: elements.into_iter().map(|(_, value)| value).collect() }
}

#[cfg(test)]
mod tests {
    use warren_metastore::machine::{Machine, Meta};
    use warren_metastore::tree::MetaError;

    use super::*;

    /// A machine, and how many commands it has applied.
    #[derive(Default)]
    struct Log(Machine, u64);

    impl Log {
        fn apply(&mut self, write: &Write) -> Result<Reply, MetaError> {
            self.1 += 1;
            let version = *Machine::VERSIONS.start();
            let meta = Meta { reference: Reference::new(self.1, 0), ts_ms: 0, version };
            self.0.apply(meta, &write.to_bytes(None)).reply
        }

        fn txn(&mut self, parts: &[(&str, Option<u64>)]) -> Vec<Vec<u64>> {
            let part = |(key, append): &(&str, Option<u64>)| proto::MicroOp { key: (*key).into(), append: *append };
            let txn = Txn::new(parts.iter().map(part).collect()).unwrap();
            let reply = self.apply(&txn.write()).unwrap();
            txn.results(&reply).unwrap().into_iter().map(|list| list.values).collect()
        }
    }

    #[test]
    fn a_list_has_its_values_in_the_order_in_which_they_were_added() {
        let mut log = Log::default();
        log.txn(&[("a", Some(9)), ("b", Some(5)), ("a", Some(10)), ("a", Some(1))]);
        log.txn(&[("a", Some(3))]);
        let read = log.txn(&[("a", None), ("a", Some(2)), ("a", None), ("b", None), ("c", None)]);
        assert_eq!(read, [vec![9, 10, 1, 3], vec![], vec![9, 10, 1, 3, 2], vec![5], vec![]]);
    }

    #[test]
    fn a_value_that_a_list_has_undoes_the_transaction() {
        let mut log = Log::default();
        log.txn(&[("a", Some(1))]);
        let part = |key: &str, value| proto::MicroOp { key: key.into(), append: Some(value) };
        let twice = Txn::new(vec![part("b", 7), part("a", 1)]).unwrap();
        assert!(log.apply(&twice.write()).is_err());
        assert_eq!(log.txn(&[("a", None), ("b", None)]), [vec![1], vec![]]);
    }

    #[test]
    fn each_write_of_a_register_makes_a_greater_version() {
        let mut log = Log::default();
        let path = register("r").unwrap();
        let first = written(&log.apply(&put(path.clone(), 4)).unwrap()).unwrap();
        let second = written(&log.apply(&put(path.clone(), 4)).unwrap()).unwrap();
        assert!(0 < first && first < second);
        log.apply(&delete(path.clone())).unwrap();
        let third = written(&log.apply(&swap(path, 0, 4)).unwrap()).unwrap();
        assert!(second < third);
    }

    #[test]
    fn a_register_is_swapped_only_where_it_has_the_version() {
        let mut log = Log::default();
        let path = register("r").unwrap();
        assert!(matches!(log.apply(&swap(path.clone(), 3, 1)), Err(MetaError::NodeNotFound { .. })));
        let version = written(&log.apply(&swap(path.clone(), 0, 1)).unwrap()).unwrap();
        for wrong in [0, version + 1] {
            let Err(MetaError::MismatchingNode { node, .. }) = log.apply(&swap(path.clone(), wrong, 2)) else {
                panic!("swapped from version {wrong}");
            };
            assert_eq!(Register::of(&node), Register { value: Some(1), version });
        }
        log.apply(&swap(path.clone(), version, 2)).unwrap();
        assert_eq!(Register::of(&log.0.tree().node(&path).unwrap().info()).value, Some(2));
    }

    #[test]
    fn a_counter_begins_with_zero_and_returns_what_it_is() {
        let mut log = Log::default();
        let mut add = |key, delta| counted(&log.apply(&add(counter(key).unwrap(), delta)).unwrap(), delta).unwrap();
        assert_eq!([add("a", 0), add("a", 3), add("b", 1), add("a", -5), add("a", 0)], [0, 3, 1, -2, -2]);
    }

    #[test]
    fn a_key_is_a_name_without_slashes() {
        assert!(["", "a/b", &"k".repeat(MAX_NAME + 1)].into_iter().all(|key| register(key).is_err()));
    }
}
