//! Keeps a target in line with a changing source, one poll at a time.
//!
//! An object is deleted only if the follower created it, two successive polls of the source lack it, nobody changed it
//! in the target, and nothing that stays depends on it. Creation is recorded after the fact, so a crash can only make
//! the follower delete less.

use std::collections::BTreeSet;
use std::path::Path;

use super::ledger::{Clusters, Ledger};
use super::{OnConflict, Placement, Plan, Target, export, import, try_delete};
use crate::definitions::{Definitions, Key, Kind, Transform, diff};
use crate::error::Result;
use crate::report::Report;

pub struct Follower<'a> {
    transform: &'a Transform,
    state_file: Option<&'a Path>,
    ledger: Ledger,
    on_conflict: OnConflict,
    /// Objects that the previous poll lacked. An export is not atomic, so one absence does not prove a deletion.
    missing: BTreeSet<Key>,
    /// Replacements that the target did not accept. They are not retried, because each attempt would interrupt the old
    /// object's bindings.
    failed: Definitions,
}

impl<'a> Follower<'a> {
    pub fn new(transform: &'a Transform, on_conflict: OnConflict, state_file: Option<&'a Path>) -> Result<Self> {
        let ledger = state_file.map(Ledger::load).transpose()?.unwrap_or_default();
        let mut follower = Follower {
            transform,
            state_file,
            ledger,
            on_conflict,
            missing: BTreeSet::new(),
            failed: Definitions::new(),
        };
        // Save now, to detect an unwritable state file before anything is created.
        follower.save()?;
        Ok(follower)
    }

    pub fn check_clusters(&mut self, source: String, target: String) -> Result<()> {
        self.ledger.check(Clusters { source, target })
    }

    /// The objects that it has created, and that the target still had at the latest poll.
    pub fn created(&self) -> impl Iterator<Item = &Key> {
        self.ledger.created()
    }

    /// Applies the source's current definitions, calling `changed` with a line for each change.
    pub fn poll(
        &mut self,
        source: &Definitions,
        target: &mut dyn Target,
        report: &mut Report,
        changed: &mut dyn FnMut(String),
    ) -> Result<()> {
        let before = export(target)?;
        self.ledger.retain_present(&before);
        self.failed.retain(|key, wanted| source.get(key) == Some(wanted) && before.contains_key(key));
        let is_synced = |key: &Key, found: &_| self.ledger.is_synced(key, found) && !self.failed.contains_key(key);
        let plan = Plan::new(source, &before, self.on_conflict, is_synced, report)?;
        // After the first poll, a conflict means that someone has changed the target, so leave that object alone.
        self.on_conflict = OnConflict::Skip;
        let imported = import(&plan, &Placement::new(), target, report)?;
        let mut after = imported.target;
        for &(key, wanted) in &plan.writes {
            if after.get(key).is_some_and(|found| diff::matches(key, wanted, found)) {
                changed(format!("{} {key}", if before.contains_key(key) { "updated" } else { "created" }));
            } else if imported.redeclared.contains(key) {
                self.failed.insert(key.clone(), wanted.clone());
            }
        }
        self.ledger.record(source, &before, &after);
        self.save()?;

        let obsolete = self.obsolete(source, &after, report);
        let deleted = delete(obsolete, &mut after, target, report, changed);
        self.ledger.retain_present(&after);
        self.save().and(deleted)
    }

    fn obsolete(&mut self, source: &Definitions, target: &Definitions, report: &mut Report) -> BTreeSet<Key> {
        let missing = self.ledger.created().filter(|key| !source.contains_key(key) && self.transform.includes(key));
        let mut obsolete = std::mem::replace(&mut self.missing, missing.cloned().collect());
        obsolete.retain(|key| {
            let Some(found) = target.get(key).filter(|_| self.missing.contains(key)) else { return false };
            let unchanged = self.ledger.is_synced(key, found);
            if !unchanged {
                report.warn(format!("{key}: not deleted: it was changed in the target"));
            }
            unchanged
        });
        // When its consumers move, an auto-delete queue vanishes from the source while it is in use in the target. So
        // if the source lacks a queue, delete its bindings only together with the queue.
        let queues: BTreeSet<Key> = obsolete.iter().filter(|key| key.kind == Kind::Queue).cloned().collect();
        obsolete
            .retain(|key| bound_queue(key).is_none_or(|queue| source.contains_key(&queue) || queues.contains(&queue)));
        obsolete
    }

    fn save(&mut self) -> Result<()> {
        self.state_file.map_or(Ok(()), |path| self.ledger.save(path))
    }
}

fn bound_queue(key: &Key) -> Option<Key> {
    key.ends().map(|[_, destination]| destination).filter(|destination| destination.kind == Kind::Queue)
}

/// Keeps one binding of each auto-delete exchange that has to stay.
fn spare_last_bindings(
    obsolete: &mut BTreeSet<Key>,
    needed: &mut BTreeSet<Key>,
    present: &Definitions,
    report: &mut Report,
) {
    let auto_delete_source = |key: &Key| {
        let [source, _] = key.ends()?;
        (present.get(&source)?["auto_delete"] == true).then_some(source)
    };
    let mut bound: BTreeSet<Key> =
        present.keys().filter(|key| !obsolete.contains(key)).filter_map(auto_delete_source).collect();
    let candidates: Vec<(Key, Key)> =
        obsolete.iter().filter_map(|key| Some((key.clone(), auto_delete_source(key)?))).collect();
    // Repeat until nothing changes, since a spared binding may lead to another auto-delete exchange.
    loop {
        let count = obsolete.len();
        for (binding, source) in &candidates {
            if (needed.contains(source) || !obsolete.contains(source)) && bound.insert(source.clone()) {
                report.warn(format!("{binding}: not deleted: its exchange would be auto-deleted"));
                obsolete.remove(binding);
                needed.extend(binding.parents());
            }
        }
        if obsolete.len() == count {
            return;
        }
    }
}

/// Deletes those of the `obsolete` objects that nothing needs, and removes them from `present`.
fn delete(
    mut obsolete: BTreeSet<Key>,
    present: &mut Definitions,
    target: &mut dyn Target,
    report: &mut Report,
    changed: &mut dyn FnMut(String),
) -> Result<()> {
    if obsolete.is_empty() {
        return Ok(());
    }
    let mut needed = BTreeSet::new();
    needed.extend(present.keys().filter(|key| !obsolete.contains(key)).flat_map(Key::parents));
    spare_last_bindings(&mut obsolete, &mut needed, present, report);
    // Queues first, since their bindings depend on the outcome; then each object before those it depends on.
    let (queues, others): (Vec<_>, Vec<_>) = obsolete.iter().rev().partition(|key| key.kind == Kind::Queue);
    for key in queues.into_iter().chain(others) {
        let obstacle = match bound_queue(key).filter(|queue| obsolete.contains(queue)) {
            Some(queue) => present.contains_key(&queue).then(|| "its queue stays".to_owned()),
            None if needed.contains(key) => Some("other objects in the target depend on it".to_owned()),
            None => try_delete(target, key)?,
        };
        if let Some(reason) = obstacle {
            report.warn(format!("{key}: not deleted: {reason}"));
            needed.extend(key.parents());
        } else {
            present.remove(key);
            changed(format!("deleted {key}"));
        }
    }
    Ok(())
}
