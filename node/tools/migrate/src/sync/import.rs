//! Carries out a plan in batches, then checks the result against the target's export.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use super::{Plan, Target, TargetError, export, try_delete};
use crate::definitions::{Definitions, Key, Kind, diff, document};
use crate::error::{Error, Result};
use crate::report::{ImportStats, Report};

/// Objects in a request: as many as the node has in flight at once.
const BATCH_OBJECTS: usize = 8000;
/// A larger request is split.
const BATCH_BYTES: usize = 8 << 20;
/// How often, and at what interval, an export is repeated until it shows what other nodes imported.
const VISIBILITY_ATTEMPTS: usize = 10;
const VISIBILITY_INTERVAL: Duration = Duration::from_millis(200);

/// The nodes through which queues are declared.
pub type Placement = BTreeMap<Key, String>;

type Object<'a> = (&'a Key, &'a Value);

pub struct Imported {
    /// The target's definitions afterwards.
    pub target: Definitions,
    /// The number of objects that it rejected.
    pub rejected: usize,
    /// The queues and exchanges that were deleted in order to replace them.
    pub redeclared: BTreeSet<Key>,
}

pub fn import(
    plan: &Plan<'_>,
    placement: &Placement,
    target: &mut dyn Target,
    report: &mut Report,
) -> Result<Imported> {
    report.progress.start("importing", Some(plan.writes.len()));
    let mut run = Import { target, report, rejected: 0, redeclared: BTreeSet::new() };
    let mut replacements = Vec::new();
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for &(key, body) in &plan.writes {
        if matches!(key.kind, Kind::Queue | Kind::Exchange) && plan.target.contains_key(key) {
            replacements.push((key, body));
        } else {
            by_node.entry(node_for(key, placement)).or_default().push((key, body));
        }
    }
    // Send an empty import to each node, to detect an unreachable one before anything is changed.
    for node in placement.values().collect::<BTreeSet<_>>() {
        run.send(&[], Some(node))?;
    }
    run.replace(&replacements, plan.target, placement)?;
    // The objects without a node (`None`) sort first. They include the virtual hosts and exchanges that the others
    // need.
    for (node, objects) in &by_node {
        for batch in objects.chunks(BATCH_OBJECTS) {
            run.send(batch, *node)?;
            run.report.progress.advance(batch.len());
        }
    }
    let Import { rejected, redeclared, .. } = run;
    report.progress.start("verifying", None);
    let mut after = if plan.writes.is_empty() { plan.target.clone() } else { export(target)? };
    for _ in 0..VISIBILITY_ATTEMPTS {
        if plan.writes.iter().all(|(key, _)| after.contains_key(key) || node_for(key, placement).is_none()) {
            break;
        }
        std::thread::sleep(VISIBILITY_INTERVAL);
        after = export(target)?;
    }
    report.import = Some(stats(plan, &after));
    Ok(Imported { target: after, rejected, redeclared })
}

/// The node to import an object through. A binding goes through its queue's node: another node may not see the queue
/// yet.
fn node_for<'a>(key: &Key, placement: &'a Placement) -> Option<&'a str> {
    if placement.is_empty() {
        return None;
    }
    placement.get(key.ends().as_ref().map_or(key, |[_, destination]| destination)).map(String::as_str)
}

fn stats(plan: &Plan<'_>, after: &Definitions) -> ImportStats {
    let mut stats = ImportStats::default();
    for (key, wanted) in plan.source {
        let matches = |target: &Definitions| target.get(key).map(|found| diff::matches(key, wanted, found));
        match (matches(plan.target), matches(after)) {
            (None, Some(true)) => stats.created += 1,
            (Some(false), Some(true)) => stats.updated += 1,
            (Some(true), Some(true)) => stats.unchanged += 1,
            (_, None | Some(false)) => stats.not_imported += 1,
        }
    }
    stats
}

struct Import<'a> {
    target: &'a mut dyn Target,
    report: &'a mut Report,
    rejected: usize,
    redeclared: BTreeSet<Key>,
}

impl Import<'_> {
    /// Imports objects. A rejected batch is halved until the object at fault is alone, so that it holds up no other.
    fn send(&mut self, objects: &[Object<'_>], via: Option<&str>) -> Result<()> {
        let mut text = Vec::new();
        document::write(objects.iter().copied(), &mut text)
            .map_err(|source| Error::Write { path: "request".into(), source })?;
        if text.len() <= BATCH_BYTES || objects.len() == 1 {
            match (self.target.import(&String::from_utf8_lossy(&text), via), objects) {
                (Ok(warnings), _) => {
                    warnings.into_iter().for_each(|warning| self.report.warn(warning));
                    return Ok(());
                }
                (Err(TargetError::Rejected(reason)), [_]) => {
                    self.reject(format!("rejected: {reason}"));
                    return Ok(());
                }
                (Err(TargetError::Rejected(_)), [_, _, ..]) => {}
                (Err(error), _) => return Err(error.into()),
            }
        }
        drop(text);
        objects.chunks(objects.len().div_ceil(2)).try_for_each(|half| self.send(half, via))
    }

    /// Deletes and declares queues and exchanges, which cannot be changed in place, keeping their bindings.
    fn replace(&mut self, objects: &[Object<'_>], before: &Definitions, placement: &Placement) -> Result<()> {
        if objects.is_empty() {
            return Ok(());
        }
        // Collect what to import again after each replacement: the old object, its bindings and their other ends. An
        // import skips existing objects, so the old object returns only if the new one was rejected, and an other end
        // only if it was auto-deleted.
        let mut restore: BTreeMap<_, _> =
            objects.iter().map(|(key, _)| (*key, BTreeSet::from([(*key).clone()]))).collect();
        for (binding, ends) in before.keys().filter_map(|key| Some((key, key.ends()?))) {
            for end in &ends {
                if let Some(keys) = restore.get_mut(end) {
                    keys.extend(ends.iter().chain([binding]).cloned());
                }
            }
        }
        // Restore topic permissions too. They are deleted with their exchange, which would leave their users
        // unrestricted.
        for permission in before.keys().filter(|key| key.kind == Kind::TopicPermission) {
            let parents = permission.parents();
            for keys in restore.values_mut().filter(|keys| parents.iter().any(|parent| keys.contains(parent))) {
                keys.insert(permission.clone());
            }
        }
        for &(key, body) in objects {
            if let Some(reason) = try_delete(self.target, key)? {
                self.reject(format!("{key}: not replaced: {reason}"));
                continue;
            }
            self.redeclared.insert(key.clone());
            if placement.contains_key(key) {
                self.report.warn(format!("{key}: --node-map does not apply to a queue that is replaced"));
            }
            let old: Vec<_> = restore[key].iter().filter_map(|key| before.get_key_value(key)).collect();
            self.send(&[(key, body)], None).and_then(|()| self.send(&old, None)).inspect_err(|_| {
                for (lost, _) in old
                    .iter()
                    .filter(|(lost, _)| matches!(lost.kind, Kind::Binding | Kind::TopicPermission) || *lost == key)
                {
                    self.report.warn(format!("{lost}: may be missing after an interrupted replacement"));
                }
            })?;
        }
        Ok(())
    }

    fn reject(&mut self, warning: String) {
        self.report.warn(warning);
        self.rejected += 1;
    }
}
