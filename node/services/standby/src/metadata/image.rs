//! The standby's side: the primary's records, and the commands that make the local tree equal to them.
//!
//! A path is compared again when it changes on either side. Whatever removes a local record, such as a cascade or the
//! loss of a node, is therefore mended like any other difference.

use std::collections::{BTreeMap, BTreeSet};

use warren_broker::Broker;
use warren_metastore::records::{Claim, Exchange, Portable, Queue, Record, Standby, User, Vhost};
use warren_metastore::tree::{Comparison, Component, Condition, Guard, Node, Op, Path, Payload, Tree};
use warren_proto::ids::GroupId;

use super::translate::{Translated, translate};
use crate::error::Result;
use crate::protocol::Reading;

/// Records in one command. Each takes a few operations.
const COMMAND_RECORDS: usize = 500;
/// A command ends once it has this many bytes.
const COMMAND_BYTES: usize = 512 << 10;
/// Components in the path of an exchange, with which the paths of its bindings begin.
const EXCHANGE_DEPTH: usize = 5;

/// The primary's metadata as of the last reading.
#[derive(Default)]
pub struct Image {
    records: BTreeMap<Path, Portable>,
    revision: Option<u64>,
    clock_offset_ms: i64,
    /// The local tree at the last comparison.
    compared: Tree,
    /// The paths at which that tree may differ from the records.
    dirty: BTreeSet<Path>,
}

/// What remains to be written.
pub struct Plan {
    /// To be applied in order.
    pub commands: Vec<Vec<Op>>,
    /// The replicated queues that the primary no longer has, whether the commands delete them or not.
    pub obsolete: Vec<GroupId>,
}

/// The order of writes: a record comes after those that it needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    UserOrVhost,
    Exchange,
    /// Among them are policies, which a new queue should start with.
    Other,
    Queue,
    Binding,
    /// Gets a later command than the first binding between the same ends, whose age makes it the weight of a hash exchange.
    FurtherBinding,
    /// Last, so that an auto-delete exchange has its new bindings before it loses the old.
    Deletion,
}

/// The write of one record.
struct Step {
    stage: Stage,
    ops: Vec<Op>,
    bytes: usize,
}

impl Image {
    pub fn new(clock_offset_ms: i64) -> Self {
        Image { clock_offset_ms, ..Image::default() }
    }

    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    pub fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms
    }

    pub fn set_clock_offset(&mut self, offset_ms: i64) {
        if std::mem::replace(&mut self.clock_offset_ms, offset_ms) != offset_ms {
            self.invalidate();
        }
    }

    /// Takes a reading whole, or not at all.
    pub fn load(&mut self, reading: &Reading) -> Result {
        let rows = reading.rows.iter().map(Portable::from_row).collect::<std::result::Result<Vec<_>, _>>()?;
        if reading.is_full {
            self.records.clear();
            self.invalidate();
        }

        for (path, record) in rows {
            self.dirty.insert(path.clone());
            match record {
                Some(record) => self.records.insert(path, record),
                None => self.records.remove(&path),
            };
        }
        self.revision = Some(reading.revision);
        Ok(())
    }

    /// Has the next plan compare all records of both sides.
    fn invalidate(&mut self) {
        self.compared = Tree::default();
        self.dirty.extend(self.records.keys().cloned());
    }

    fn note_local_changes(&mut self, tree: &Tree) {
        if Standby::vhosts(tree) != Standby::vhosts(&self.compared) {
            self.invalidate();
        }
        Portable::visit_changes(&self.compared, tree, &mut |path, _, _| {
            self.dirty.insert(Path::new(path.to_vec()));
        });
        self.compared = tree.clone();
    }

    /// Compares the local tree with the records. An obsolete queue stays if `keeps` says so, unless another needs its name.
    pub async fn plan(&mut self, broker: &Broker, keeps: &(dyn Fn(GroupId) -> bool + Sync)) -> Result<Plan> {
        let tree = broker.metadata().tree();
        self.note_local_changes(&tree);

        let mut steps = BTreeMap::new();
        let mut replaced = BTreeSet::new();
        let mut obsolete = Vec::new();
        let mut kept = Vec::new();
        for path in &self.dirty {
            tokio::task::consume_budget().await;
            let Some(claim) = Claim::covering(path.components()) else { continue };
            let is_claimed = claim.exists(&tree);
            let local = tree.node(path).and_then(Node::payload);

            match self.records.get(path) {
                Some(record) if is_claimed || !matches!(claim, Claim::Vhost(_)) => {
                    let wanted = translate(broker, &tree, path, &record.payload, self.clock_offset_ms)?;
                    if wanted.replaces {
                        replaced.insert(path.clone());
                        obsolete.extend(local.and_then(replicated_group));
                    }
                    if local != Some(&wanted.payload) || !is_claimed {
                        let mut step = write(&tree, path, record, wanted);
                        step.ops.extend((!is_claimed).then(|| claim.put()));
                        steps.insert(path.clone(), step);
                    }
                }
                None if is_claimed && local.is_some_and(|local| !is_configured_exchange(local)) => {
                    let group = local.and_then(replicated_group);
                    obsolete.extend(group);
                    if group.is_some_and(keeps) {
                        kept.push(path.clone());
                    } else {
                        steps.insert(path.clone(), delete(path, claim));
                    }
                }
                Some(_) | None => {}
            }
        }

        self.rebind(&tree, &replaced, &mut steps);
        self.order_bindings(&mut steps);
        // A path stays dirty until it is seen to be equal, since a write can fail or be skipped by its guard.
        self.dirty = steps.keys().cloned().chain(kept).collect();
        Ok(Plan { commands: into_commands(steps.into_values().collect()), obsolete })
    }

    /// Writes the bindings of replaced queues and exchanges again at once, lest a promotion find them unbound.
    fn rebind(&self, tree: &Tree, replaced: &BTreeSet<Path>, steps: &mut BTreeMap<Path, Step>) {
        if replaced.is_empty() {
            return;
        }
        for (path, record) in &self.records {
            if binding_ends(path).is_some_and(|ends| ends.iter().any(|end| replaced.contains(end))) {
                let wanted = Translated { payload: record.payload.clone(), replaces: false };
                steps.insert(path.clone(), write(tree, path, record, wanted));
            }
        }
    }

    fn order_bindings(&self, steps: &mut BTreeMap<Path, Step>) {
        let mut bindings: Vec<_> = steps.iter_mut().filter(|(_, step)| step.stage == Stage::Binding).collect();
        bindings.sort_by_cached_key(|(path, _)| self.records.get(*path).map(|record| record.create_revision));

        let mut bound = BTreeSet::new();
        for (path, step) in bindings {
            if !bound.insert(Portable::binding_ends(path.components()).map(|(shared, _)| shared)) {
                step.stage = Stage::FurtherBinding;
            }
        }
    }
}

fn replicated_group(payload: &Payload) -> Option<GroupId> {
    Queue::decode(payload).ok().filter(Queue::is_replicated).map(|queue| queue.group)
}

/// The exchanges for events and logs come from each cluster's own configuration.
fn is_configured_exchange(payload: &Payload) -> bool {
    Exchange::decode(payload).is_ok_and(|exchange| exchange.name.starts_with("amq.rabbitmq."))
}

/// The source and the destination, if the path is a binding's.
fn binding_ends(path: &Path) -> Option<[Path; 2]> {
    let (shared, destination) = Portable::binding_ends(path.components())?;
    Some([Path::new(shared[..EXCHANGE_DEPTH].to_vec()), destination])
}

fn exists(path: Path) -> Guard {
    Guard::Test(path, Condition::HasPayload(true))
}

fn write(tree: &Tree, path: &Path, record: &Portable, wanted: Translated) -> Step {
    let ends = binding_ends(path);
    let stage = match wanted.payload.kind {
        _ if ends.is_some() => Stage::Binding,
        User::KIND | Vhost::KIND => Stage::UserOrVhost,
        Exchange::KIND => Stage::Exchange,
        Queue::KIND => Stage::Queue,
        _ => Stage::Other,
    };

    // Watches are attached only to a new record: an auto-delete exchange may be without bindings only then.
    let put = |keep_while| Op::Put {
        path: path.clone(),
        condition: Condition::always(),
        payload: Some(wanted.payload.clone()),
        keep_while,
    };
    let mut ops = Vec::from_iter(wanted.replaces.then(|| Op::Delete(path.clone().into())));
    if record.watches.is_empty() {
        ops.push(put(None));
    } else {
        ops.push(Op::If(exists(path.clone()), vec![put(None)], vec![put(Some(record.watches.clone()))]));
    }

    // A cascade in the same command may take what the record needs. The next plan then restores both.
    let watched = record.watches.iter().filter_map(|watch| watch.pattern.as_path());
    let needed = watched.filter(|other| !other.starts_with(path.components())).chain(ends.into_iter().flatten());
    let mut guards: Vec<Guard> = needed.map(exists).collect();
    if stage == Stage::Queue {
        // This cluster changes a queue's members by itself, and that must not be undone.
        guards.push(match tree.node(path) {
            Some(node) => {
                Guard::Test(path.clone(), Condition::ModRevision(Comparison::Eq, node.properties().mod_revision))
            }
            None => Guard::Absent(path.clone().into()),
        });
    }
    if !guards.is_empty() {
        ops = vec![Op::If(Guard::All(guards), ops, Vec::new())];
    }
    Step { stage, ops, bytes: 2 * wanted.payload.bytes.len() + 4 * name_bytes(path) }
}

fn delete(path: &Path, claim: Claim<'_>) -> Step {
    let mut ops = vec![Op::Delete(path.clone().into())];
    // A virtual host stays claimed, so that it is followed if the primary creates it again.
    if !matches!(claim, Claim::Vhost(_)) {
        ops.push(claim.delete());
    }
    Step { stage: Stage::Deletion, ops, bytes: name_bytes(path) }
}

fn name_bytes(path: &Path) -> usize {
    path.components().iter().filter_map(Component::as_name).map(<[u8]>::len).sum()
}

fn into_commands(mut steps: Vec<Step>) -> Vec<Vec<Op>> {
    steps.sort_by_key(|step| step.stage);

    let mut commands = Vec::new();
    let mut command = Vec::new();
    let mut bytes = 0;
    let mut previous = Stage::UserOrVhost;
    for step in steps {
        let must_be_younger = previous == Stage::Binding && step.stage == Stage::FurtherBinding;
        if command.len() >= COMMAND_RECORDS || bytes >= COMMAND_BYTES || must_be_younger {
            commands.push(std::mem::take(&mut command));
            bytes = 0;
        }
        command.extend(step.ops);
        bytes += step.bytes;
        previous = step.stage;
    }
    if !command.is_empty() {
        commands.push(command);
    }
    commands
}
