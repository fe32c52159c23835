//! Replays salvaged Raft logs: a queue's for its messages, and the metadata's for the names of the queues.

use std::collections::HashMap;
use std::convert::identity;
use std::path::Path;

use warren_broker::metadata::decompress;
use warren_broker::policy;
use warren_broker::queue_rpc::protocol::Body;
use warren_metastore::machine::{self, Machine};
use warren_metastore::migration::{self, Migration};
use warren_metastore::records::{self, QueueKind, Vhost};
use warren_metastore::tree::Tree;
use warren_proto::batch::Batch;
use warren_proto::ids::{GroupId, MachineVersion, Reference};
use warren_proto::table::{FieldTable, FieldValue};
use warren_queues::Inventory;
use warren_queues::quorum::{Decoder, Effects, Meta, Queue, stored_message};
use warren_raft::log_store::{Entry, EntryKind};
use warren_raft::storage::salvage::{Salvage as Logs, Start};

use crate::QueueName;
use crate::format::page::{Item, State};

/// Hands each batch after the snapshot to `apply`. `None` if one cannot be read.
fn replay(
    logs: &Logs,
    group: GroupId,
    start: &Start,
    apply: &mut dyn FnMut(&Entry, Batch, MachineVersion),
) -> Option<()> {
    let mut version = start.version;
    for index in &start.indexes {
        let entry = logs.entry(group, *index)?;
        match entry.kind {
            EntryKind::Version => version = version.max(MachineVersion(u16::from_le_bytes(*entry.data.first_chunk()?))),
            EntryKind::Commands if !entry.data.is_empty() => {
                apply(&entry, Batch::parse(entry.data.clone()).ok()?, version)
            }
            EntryKind::Commands | EntryKind::Membership => {}
        }
    }
    Some(())
}

pub fn queue_names(database: &Path) -> Option<HashMap<GroupId, QueueName>> {
    let tree = metadata(&Logs::of_database(database).ok()?)?;
    Some(queues_of(&tree)?.iter().map(super::named).collect())
}

/// The metadata at the end of its log.
pub fn metadata(logs: &Logs) -> Option<Tree> {
    let start = logs.start(GroupId::METADATA)?;
    let (mut migration, mut machine) = match &start.state {
        Some(state) => Migration::restore(state).ok()?,
        None => (Migration::default(), Machine::new()),
    };
    // Ignore a replay that stops at an unreadable entry: the queue names up to there are still useful.
    replay(logs, GroupId::METADATA, &start, &mut |entry, batch, version| {
        for (position, command) in batch.iter().enumerate() {
            let meta = machine::Meta {
                reference: migration.revision(entry.index, position as u16),
                ts_ms: batch.ts_ms(),
                version,
            };
            match migration::Command::from_bytes(&command).map(|step| migration.apply(meta, step)) {
                Some(Some(migrated)) => machine = migrated,
                Some(None) => {}
                None => drop(machine.apply(meta, &decompress(command))),
            }
        }
    });
    Some(machine.tree())
}

pub fn queues_of(tree: &Tree) -> Option<Vec<records::Queue>> {
    let vhosts = Vhost::list(tree).ok()?;
    let queues = vhosts.iter().flat_map(|vhost| records::Queue::list(tree, &vhost.name).unwrap_or_default());
    Some(queues.map(|queue| queue.record).collect())
}

/// Whether the log belongs to a stream, whose messages are read from its segment files and not from its log.
pub fn is_stream(logs: &Logs, group: GroupId) -> bool {
    let arguments = logs.init(group).and_then(|init| FieldTable::decode_bare(&init).ok()).unwrap_or_default();
    arguments.get("x-queue-type").and_then(FieldValue::as_str) == Some(QueueKind::Stream.name())
}

/// The messages at the end of the log. `None` if it has a gap: acknowledgements after one would remove the wrong
/// messages.
pub fn inventory(logs: &Logs, group: GroupId) -> Option<Inventory> {
    let start = logs.start(group)?;
    let mut queue = match &start.state {
        Some(state) => Queue::decode_state(state).ok()?,
        None => {
            let arguments = FieldTable::decode_bare(&start.init).ok()?;
            Queue::new(policy::founding_config(&arguments))
        }
    };
    replay(logs, group, &start, &mut |entry, batch, version| {
        let mut decoder = Decoder::new(version);
        let mut effects = Effects::new();
        for (position, command) in batch.iter().enumerate() {
            let reference = Reference::new(entry.index, position as u16);
            if let Ok(operation) = decoder.decode_operation(command) {
                let meta = Meta { reference, term: entry.term, ts_ms: batch.ts_ms(), version };
                queue.apply_operation(&meta, operation, &mut effects);
            }
        }
    })?;
    Some(queue.inventory())
}

fn batch(logs: &Logs, group: GroupId, index: u64) -> Option<Batch> {
    Batch::parse(logs.entry(group, index).filter(|entry| entry.kind == EntryKind::Commands)?.data).ok()
}

/// The messages of an inventory; `None` for each whose entry cannot be read.
pub fn listed(logs: &Logs, group: GroupId, inventory: Inventory) -> impl Iterator<Item = Option<Item>> {
    let mut index = 0;
    let mut current = None;
    inventory.map(move |listed| {
        let reference = Reference(listed.id);
        if std::mem::replace(&mut index, reference.index()) != index {
            current = batch(logs, group, index);
        }
        let mut body = Body::InLog(reference, listed.annotations.clone());
        body.load_from(|at| match at.index() == index {
            true => current.as_ref()?.get(at.position().into()),
            false => batch(logs, group, at.index())?.get(at.position().into()),
        });
        let Body::Here(content) = body else { return None };
        Some(Item::new(&listed, content, identity))
    })
}

/// Every publish that is still in the log, whatever became of it.
pub fn published(logs: &Logs, group: GroupId) -> impl Iterator<Item = Item> {
    let batches = logs.indexes(group).into_iter().filter_map(move |index| batch(logs, group, index));
    let messages =
        batches.flat_map(|batch| batch.iter().filter_map(|command| stored_message(&command)).collect::<Vec<_>>());
    let items = messages.map(|message| Item {
        content: message.into_container(),
        state: State::Unknown.into(),
        ..Item::default()
    });
    // Drop items that are not valid messages. If its member record is lost, a stream's log is taken for a queue's, and
    // some of its commands look like publishes.
    items.filter(|item| crate::format::line::message(item).is_some())
}
