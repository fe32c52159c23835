//! The commands that make the local tree equal to the primary's records.
//!
//! Commands that would remove a queue or a route which a promotion needs are *deferred* to a
//! [checkpoint](crate::checkpoint). A queue whose name is still taken is copied under an interim name meanwhile: dead
//! letters may have gone to it, so the checkpoint needs its copy too.

use std::collections::{BTreeMap, BTreeSet};

use warren_metastore::records::{Claim, Exchange, Policy, Portable, Queue, Record, User, Vhost};
use warren_metastore::tree::{Comparison, Component, Condition, Guard, Node, Op, Path, Payload, Tree, Watch};
use warren_proto::ids::{GroupId, Reference};

use super::translate::Translated;

/// Records in one command. Each takes a few operations.
const COMMAND_RECORDS: usize = 500;
/// A command ends once it has this many bytes.
const COMMAND_BYTES: usize = 512 << 10;
/// Components in the path of an exchange, with which the paths of its bindings begin.
const EXCHANGE_DEPTH: usize = 5;
/// The keys that make a policy a part of a route.
const ROUTING_KEYS: [&str; 3] = ["dead-letter-exchange", "dead-letter-routing-key", "alternate-exchange"];

/// What remains to be written.
pub struct Plan {
    /// To be applied now, in order.
    pub commands: Vec<Vec<Op>>,
    /// To be applied once the copies have passed this reading. They are whole only if `commands` is empty.
    pub deferred: Vec<Vec<Op>>,
    /// The replicated queues that those delete.
    pub obsolete: BTreeSet<GroupId>,
}

/// The order of writes: a record comes after those that it needs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    UserOrVhost,
    Exchange,
    /// Among them are policies, which a new queue should start with.
    Other,
    /// Before another queue takes its former name.
    RenamedQueue,
    Queue,
    Binding,
    /// Gets a later command than the first binding between the same ends, whose age makes it the weight of a hash
    /// exchange.
    FurtherBinding,
    /// Late, so that an auto-delete exchange has its new bindings before it loses the old.
    Deletion,
    /// Last, lest it go with an auto-delete exchange that loses its bindings for a moment.
    RenamedHoldingQueue,
}

/// The write of one record.
struct Step {
    stage: Stage,
    ops: Vec<Op>,
    bytes: usize,
}

/// Writes that are applied together.
#[derive(Default)]
struct Steps {
    by_path: BTreeMap<Path, Step>,
    /// The queues and exchanges that they delete and create anew.
    replaced: BTreeSet<Path>,
}

/// Makes a [`Plan`]. It takes writes of queues after those of exchanges, and deletions last.
pub struct Planner<'a> {
    tree: &'a Tree,
    records: &'a BTreeMap<Path, Portable>,
    /// No promotion counts on a record that was created after this local revision.
    needed_until: Reference,
    immediate: Steps,
    deferred: Steps,
    /// Where queues of the primary are under other names.
    renamed: BTreeSet<Path>,
}

impl<'a> Planner<'a> {
    pub fn new(tree: &'a Tree, records: &'a BTreeMap<Path, Portable>, needed_until: Reference) -> Self {
        Planner {
            tree,
            records,
            needed_until,
            immediate: Steps::default(),
            deferred: Steps::default(),
            renamed: BTreeSet::new(),
        }
    }

    /// Writes a record that differs from the local one. `claim` goes into the same command.
    pub fn write(&mut self, path: &Path, watches: &[Watch], wanted: Translated, claim: Option<Op>) {
        let is_queue = wanted.payload.kind == Queue::KIND;
        let keeps_object = !wanted.replaces && (is_queue || wanted.payload.kind == Exchange::KIND);
        // Defer a holding queue while its exchange waits to be replaced: deleting the old exchange would delete the
        // queue too.
        let awaits_exchange = is_queue && watched(watches).any(|other| self.deferred.replaced.contains(&other));
        let is_deferred = awaits_exchange || (!keeps_object && self.is_needed(path));

        self.renamed.extend(wanted.moves_from.clone());
        if is_deferred
            && let Some((path, interim)) = wanted.interim(path)
            && self.local(&path) != Some(&interim.payload)
        {
            let step = write(self.tree, &path, &[], interim);
            self.immediate.by_path.insert(path, step);
        }

        let steps = if is_deferred { &mut self.deferred } else { &mut self.immediate };
        if wanted.replaces {
            steps.replaced.insert(path.clone());
        }
        let mut step = write(self.tree, path, watches, wanted);
        step.ops.extend(claim);
        steps.by_path.insert(path.clone(), step);
    }

    /// Deletes the local record at a path where the primary has none.
    pub fn delete(&mut self, path: &Path, claim: Claim<'_>) {
        if self.renamed.contains(path) || self.local(path).is_none_or(is_configured_exchange) {
            return;
        }
        let steps = if self.is_needed(path) { &mut self.deferred } else { &mut self.immediate };
        steps.by_path.insert(path.clone(), delete(path, claim));
    }

    /// Also returns the paths that differ.
    pub fn finish(mut self) -> (Plan, BTreeSet<Path>) {
        if warren_env::is_simulated() {
            self.check_invariants();
        }

        let obsolete = self.deferred.by_path.keys().filter_map(|path| replicated_group(self.local(path)?)).collect();
        let mut differing = self.renamed;
        for steps in [&mut self.immediate, &mut self.deferred] {
            steps.rebind(self.tree, self.records);
            steps.order_bindings(self.records);
            differing.extend(steps.by_path.keys().cloned());
        }

        let commands = into_commands(self.immediate.by_path.into_values().collect());
        let deferred = into_commands(self.deferred.by_path.into_values().collect());
        (Plan { commands, deferred, obsolete }, differing)
    }

    /// Panics if a record that a promotion may need would go before the next checkpoint.
    fn check_invariants(&self) {
        let deletions = self.immediate.by_path.iter().filter(|(_, step)| step.stage == Stage::Deletion);
        for path in deletions.map(|(path, _)| path).chain(&self.immediate.replaced) {
            assert!(!self.is_needed(path), "{path:?} is deleted while a promotion may need it");
        }
    }

    fn local(&self, path: &Path) -> Option<&'a Payload> {
        self.tree.node(path).and_then(Node::payload)
    }

    /// Whether a promotion may need the local record to hold or route a message.
    fn is_needed(&self, path: &Path) -> bool {
        let node = self.tree.node(path).filter(|node| node.properties().create_revision <= self.needed_until);
        node.and_then(Node::payload).is_some_and(|payload| match payload.kind {
            Queue::KIND => replicated_group(payload).is_some(),
            Exchange::KIND => true,
            Policy::KIND => Policy::decode(payload)
                .is_ok_and(|policy| ROUTING_KEYS.iter().any(|key| policy.definition.contains_key(*key))),
            _ => binding_ends(path).is_some(),
        })
    }
}

impl Steps {
    /// Writes the bindings of replaced queues and exchanges again at once, lest a promotion find them unbound.
    fn rebind(&mut self, tree: &Tree, records: &BTreeMap<Path, Portable>) {
        if self.replaced.is_empty() {
            return;
        }
        for (path, record) in records {
            if binding_ends(path).is_some_and(|ends| ends.iter().any(|end| self.replaced.contains(end))) {
                let wanted = Translated { payload: record.payload.clone(), replaces: false, moves_from: None };
                self.by_path.insert(path.clone(), write(tree, path, &record.watches, wanted));
            }
        }
    }

    fn order_bindings(&mut self, records: &BTreeMap<Path, Portable>) {
        let mut bindings: Vec<_> = self.by_path.iter_mut().filter(|(_, step)| step.stage == Stage::Binding).collect();
        bindings.sort_by_cached_key(|(path, _)| records.get(*path).map(|record| record.create_revision));

        let mut bound = BTreeSet::new();
        for (path, step) in bindings {
            if !bound.insert(Portable::binding_ends(path.components()).map(|(shared, _)| shared)) {
                step.stage = Stage::FurtherBinding;
            }
        }
    }
}

fn replicated_group(payload: &Payload) -> Option<GroupId> {
    Queue::decode(payload).ok().filter(|queue| queue.location().is_group()).map(|queue| queue.group)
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

fn watched(watches: &[Watch]) -> impl Iterator<Item = Path> {
    watches.iter().filter_map(|watch| watch.pattern.as_path())
}

fn write(tree: &Tree, path: &Path, watches: &[Watch], wanted: Translated) -> Step {
    let ends = binding_ends(path);
    let stage = match wanted.payload.kind {
        _ if ends.is_some() => Stage::Binding,
        User::KIND | Vhost::KIND => Stage::UserOrVhost,
        Exchange::KIND => Stage::Exchange,
        Queue::KIND if wanted.moves_from.is_none() => Stage::Queue,
        Queue::KIND if watches.is_empty() => Stage::RenamedQueue,
        Queue::KIND => Stage::RenamedHoldingQueue,
        _ => Stage::Other,
    };

    // Attach keep-while conditions only when the record is created, since only a new auto-delete exchange may be
    // without bindings.
    let put = |keep_while| Op::Put {
        path: path.clone(),
        condition: Condition::always(),
        payload: Some(wanted.payload.clone()),
        keep_while,
    };
    let mut ops = Vec::from_iter(wanted.replaces.then(|| Op::Delete(path.clone().into())));
    ops.extend(wanted.moves_from.clone().map(|from| Op::Delete(from.into())));
    if watches.is_empty() {
        ops.push(put(None));
    } else {
        ops.push(Op::If(exists(path.clone()), vec![put(None)], vec![put(Some(watches.to_vec()))]));
    }

    // Write the record only if the records that it needs still exist, since a cascading delete in the same command may
    // remove them. The next plan then restores both.
    let needed =
        watched(watches).filter(|other| !other.starts_with(path.components())).chain(ends.into_iter().flatten());
    let mut guards: Vec<Guard> = needed.map(exists).collect();
    if wanted.payload.kind == Queue::KIND {
        // Write the queue only if its local record is unchanged, so as not to undo a change of members that this
        // cluster has made meanwhile.
        let path = wanted.moves_from.as_ref().unwrap_or(path);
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
