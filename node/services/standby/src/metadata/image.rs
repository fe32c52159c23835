//! The standby's side: the primary's records, and where the local tree differs from them.
//!
//! A path is compared again when it changes on either side. Whatever removes a local record, such as a cascade or the
//! loss of a node, is therefore mended like any other difference.

use std::collections::BTreeSet;

use warren_broker::Broker;
use warren_metastore::records::{Claim, Portable, Queue, Record, Standby};
use warren_metastore::tree::{Node, Path, Tree};
use warren_proto::ids::Reference;

use super::plan::{Plan, Planner};
use super::records::Records;
use super::translate::translate;
use crate::error::Result;
use crate::origin::Shared;
use crate::protocol::Reading;

/// The primary's metadata as of the last reading.
#[derive(Default)]
pub struct Image {
    records: Records,
    clock_offset_ms: i64,
    /// Users and global parameters among these go if the primary lacks them, although they are not claimed.
    shared: Shared,
    /// The local tree at the last comparison.
    compared: Tree,
    /// The paths at which that tree may differ from the records.
    dirty: BTreeSet<Path>,
}

impl Image {
    pub fn new(clock_offset_ms: i64) -> Self {
        Image { clock_offset_ms, ..Image::default() }
    }

    pub fn revision(&self) -> Option<u64> {
        self.records.revision()
    }

    /// Those of the other readings on which the next one may build, newest first.
    pub fn earlier_revisions(&self) -> Vec<u64> {
        self.records.earlier_revisions()
    }

    pub fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms
    }

    pub fn set_clock_offset(&mut self, offset_ms: i64) {
        if std::mem::replace(&mut self.clock_offset_ms, offset_ms) != offset_ms {
            self.invalidate();
        }
    }

    pub fn set_shared(&mut self, shared: Shared) {
        if self.shared != shared {
            self.shared = shared;
            self.invalidate();
        }
    }

    /// Takes a reading whole, or not at all.
    pub fn load(&mut self, reading: &Reading) -> Result {
        self.dirty.extend(self.records.load(reading)?);
        if reading.is_full {
            self.invalidate();
        }
        Ok(())
    }

    /// Has the next plan compare all records of both sides.
    fn invalidate(&mut self) {
        self.compared = Tree::default();
        self.dirty.extend(self.records.current().keys().cloned());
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

    /// Compares the local tree with the records. The removal of queues and routes that were created up to the local
    /// revision `needed_until` is deferred.
    pub async fn plan(&mut self, broker: &Broker, needed_until: Reference) -> Result<Plan> {
        let view = broker.metadata().projections().load();
        let tree = view.tree();
        self.note_local_changes(tree);

        // Sort as the planner requires: other records first, then queues, then deletions.
        let mut paths: Vec<_> = self.dirty.iter().map(|path| (path, self.records.current().get(path))).collect();
        paths.sort_by_key(|(_, record)| (record.is_none(), record.is_some_and(|it| it.payload.kind == Queue::KIND)));

        let mut planner = Planner::new(tree, self.records.current(), needed_until);
        for (path, record) in paths {
            tokio::task::consume_budget().await;
            let Some(claim) = Claim::covering(path.components()) else { continue };
            let is_claimed = claim.exists(tree);

            match record {
                Some(record) if is_claimed || !matches!(claim, Claim::Vhost(_)) => {
                    let wanted = translate(broker, &view, path, &record.payload, self.clock_offset_ms)?;
                    if tree.node(path).and_then(Node::payload) != Some(&wanted.payload) || !is_claimed {
                        planner.write(path, &record.watches, wanted, (!is_claimed).then(|| claim.put()));
                    }
                }
                None if is_claimed => planner.delete(path, claim),
                None if !matches!(claim, Claim::Vhost(_)) && self.shared.contains(tree, claim) => {
                    planner.delete(path, claim);
                }
                Some(_) | None => {}
            }
        }

        // A path stays dirty until it is seen to be equal, since a write can fail or be skipped by its guard.
        let (plan, differing) = planner.finish();
        self.dirty = differing;
        Ok(plan)
    }
}
