//! Imports the definitions of a node that starts.
//!
//! Nobody asks for a change by restarting a node, so a boot applies only the objects that have changed in its files. It
//! cannot be forced either. So it skips the objects that are unusable or would lose messages, applies the rest, and tries
//! the skipped ones again at the next boot.

mod entry;
mod object;
mod record;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use warren_cluster::metadata::WriteError;
use warren_metastore::projections::View;
use warren_metastore::records::GlobalParameter;

use super::export::IMPORTED_HASH;
use super::{Count, Document, ImportError, ImportFailure, ImportOptions, Imported, Rehearsal};
use crate::Broker;
use crate::changes::{Mode, Plan, Tense};
use crate::operations::Actor;
use crate::operations::rules::ATTEMPTS;
use entry::Entry;
use object::{OPERATOR, Object, POLICY};
pub use record::{APPLIED, SKIPPED, Skipped};
use record::{Fingerprints, MAX_STORED_SKIPS};
use selection::{Pending, select};

/// The files of a node's configuration.
pub struct Files {
    names: Vec<String>,
    entries: Vec<Vec<Entry>>,
    /// Of all contents.
    hash: String,
}

/// The objects of one file that are to be applied, and those that were taken out.
struct Sieve<'a> {
    file: &'a str,
    pending: Vec<Pending>,
    skipped: Vec<(Pending, String)>,
}

impl Files {
    /// The `documents`, each with the name of its file, in the order in which they are imported.
    pub fn new(documents: Vec<(String, Document)>, hash: String) -> Self {
        let (names, objects) = documents.into_iter().map(|(name, document)| (name, Object::all(document))).unzip();
        Files { names, entries: Entry::all(objects), hash }
    }

    /// Tries the import that the next boot would make on the node with the directory `data`. Fails if that boot would
    /// skip an unusable object, unless an earlier boot has already skipped the same one. Changes only the rehearsal.
    pub async fn rehearse(&self, rehearsal: &Rehearsal, data: &Path) -> Result<(), ImportError> {
        let known = Skipped::list(&rehearsal.tree());
        // A full list may lack some of the objects that were skipped.
        if known.len() == MAX_STORED_SKIPS {
            return Ok(());
        }

        for mut sieve in self.sieves(&rehearsal.view(), data) {
            sieve.skip_unusable(rehearsal).await?;
            let is_new = |(pending, _): &(Pending, String)| known.iter().all(|one| one.fingerprint != pending.id());
            if let Some((_, why)) = sieve.skipped.into_iter().find(is_new) {
                return Err(ImportError {
                    what: "a boot would skip an object".to_owned(),
                    why,
                    kind: ImportFailure::Rejected,
                });
            }
        }
        Ok(())
    }

    fn fingerprints(&self) -> Fingerprints {
        self.entries.iter().flatten().flat_map(Entry::recorded).collect()
    }

    /// Blocks.
    fn sieves(&self, view: &View, data: &Path) -> Vec<Sieve<'_>> {
        let tree = view.tree();
        let has_hash =
            || GlobalParameter::get(tree, IMPORTED_HASH).ok().flatten().is_some_and(|of| of.value == *self.hash);
        let known = match [record::of_cluster(tree), record::of_node(data, tree)] {
            // Releases before 0.10.0 recorded only the hash of the files that they had imported.
            [None, None] if has_hash() => self.fingerprints(),
            records => records.into_iter().flatten().flatten().collect(),
        };
        let files = self.names.iter().zip(select(&self.entries, &known, view));
        files.map(|(file, pending)| Sieve { file, pending, skipped: Vec::new() }).collect()
    }
}

impl Sieve<'_> {
    fn document(&self) -> Document {
        Object::document(self.pending.iter().map(|pending| &pending.object))
    }

    /// Takes out the objects for which `reason` has one, by position. Returns whether there were any.
    fn skip(&mut self, mut reason: impl FnMut(usize, &Object) -> Option<String>) -> bool {
        let before = self.skipped.len();
        for (at, pending) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            match reason(at, &pending.object) {
                Some(reason) => self.skipped.push((pending, format!("{}: {reason}", self.file))),
                None => self.pending.push(pending),
            }
        }
        self.skipped.len() > before
    }

    /// Takes out the objects that the rehearsal refuses or leaves out, and returns whether there were any. A range that
    /// fails is halved until the object at fault is alone.
    async fn skip_unusable(&mut self, rehearsal: &Rehearsal) -> Result<bool, ImportError> {
        let mut faults = BTreeMap::new();
        let mut ranges = vec![0..self.pending.len()];
        while let Some(range) = ranges.pop() {
            let document = Object::document(self.pending[range.clone()].iter().map(|pending| &pending.object));
            let fault = match rehearsal.import(&document).await {
                // Without the cluster's contents, a binding may only seem to lead nowhere.
                Ok(imported) => imported.skipped.into_iter().next().filter(|_| rehearsal.knows_cluster),
                Err(error) if error.kind == ImportFailure::Rejected => Some(error.to_string()),
                Err(error) => return Err(error),
            };
            let middle = range.start.midpoint(range.end);
            match fault {
                Some(_) if range.len() > 1 => ranges.extend([middle..range.end, range.start..middle]),
                Some(fault) => drop(faults.insert(range.start, fault)),
                None => {}
            }
        }

        // A permission without the topic permission that narrows it would grant more than the file does.
        let topic_user = |at: &usize| match &self.pending.get(*at)?.object {
            Object::TopicPermission(of) => Some((of.user.clone(), of.vhost.clone())),
            _ => None,
        };
        let unrestricted: BTreeSet<(String, String)> = faults.keys().filter_map(topic_user).collect();
        Ok(self.skip(|at, object| match object {
            Object::Permission(of) if unrestricted.contains(&(of.user.clone(), of.vhost.clone())) => {
                let what = format!("permissions of user '{}' in virtual host '{}'", of.user, of.vhost);
                faults.remove(&at).or_else(|| Some(format!("{what}: a topic permission of the user is unusable")))
            }
            _ => faults.remove(&at),
        }))
    }

    /// Takes out the policies that have a part in the plan's losses.
    fn skip_lossy(&mut self, plan: &Plan) {
        let queues = plan.queues.iter().filter(|change| change.is_lossy()).map(|change| {
            let policies = [&change.before, &change.after].into_iter().flat_map(|applied| {
                let both = [(POLICY, &applied.policy), (OPERATOR, &applied.operator_policy)];
                both.into_iter().filter_map(|(noun, policy)| Some((noun, &*policy.as_ref()?.name)))
            });
            (&*change.queue.vhost, policies.collect::<Vec<_>>())
        });
        let links = plan.links.iter().map(|link| {
            let policies = link.displaced_by.iter().chain([&link.policy]).map(|name| (POLICY, name.as_str()));
            (link.vhost.as_str(), policies.collect())
        });

        // The losses are listed in the same order: first the queues, and then the links.
        let mut reasons = BTreeMap::new();
        for ((vhost, policies), loss) in queues.chain(links).zip(plan.losses(Tense::Conditional)) {
            for (noun, name) in policies {
                let reason = || format!("{noun} '{name}' needs import_definitions --force: {loss}");
                reasons.entry((noun, vhost.to_owned(), name.to_owned())).or_insert_with(reason);
            }
        }
        self.skip(|_, object| {
            let (noun, vhost, name) = object.as_policy()?;
            reasons.get(&(noun, vhost.to_owned(), name.to_owned())).cloned()
        });
    }
}

impl Broker {
    /// Applies what has changed in a node's files, and logs and stores what it has to skip. Fails only if the cluster
    /// takes no changes, or keeps changing meanwhile.
    #[warren_env::boxed]
    pub async fn import_at_boot(self: &Arc<Self>, files: &Files, count: &Count) -> Result<(), ImportError> {
        let view = self.rehearsal().await?.view();
        let sieves = warren_env::blocking::in_place(|| files.sieves(&view, &self.config.data));
        if sieves.iter().all(|sieve| sieve.pending.is_empty()) {
            tracing::info!("definitions unchanged, skipping import");
        }

        let mut missing = Fingerprints::new();
        let mut skipped = Vec::new();
        for mut sieve in sieves.into_iter().filter(|sieve| !sieve.pending.is_empty()) {
            let file = sieve.file;
            tracing::info!(file, "importing definitions");
            let imported = self.import_sifted(&mut sieve, count).await?;
            for notice in &imported.notices {
                tracing::warn!(file, "{notice}");
            }
            tracing::info!(file, objects = sieve.pending.len(), "definitions were imported");

            // Deferred queues and bindings are only in memory, so the next boot has to import them again.
            let is_deferred =
                |of: &&Pending| imported.is_partial && matches!(of.object, Object::Queue(_) | Object::Binding(_));
            missing.extend(sieve.pending.iter().filter(is_deferred).flat_map(|of| of.fingerprints.iter().copied()));
            for (pending, reason) in sieve.skipped {
                tracing::warn!(reason, "skipped an object of the definitions");
                skipped.push(Skipped { fingerprint: pending.id(), reason });
                missing.extend(pending.fingerprints);
            }
        }

        if let Err(error) = self.record_boot(files, &missing, &skipped).await {
            tracing::warn!(%error, "failed to record the imported definitions in the metadata");
        }
        Ok(())
    }

    async fn import_sifted(self: &Arc<Self>, sieve: &mut Sieve<'_>, count: &Count) -> Result<Imported, ImportError> {
        let options = ImportOptions::default();
        let mut failures = 0;
        loop {
            let error = match self.import_definitions(&Actor::Operator, sieve.document(), options, count).await {
                Err(error) if matches!(error.kind, ImportFailure::Rejected | ImportFailure::Refused(_)) => error,
                Err(ref error @ ImportError { kind: ImportFailure::StepTooLarge { ref vhost }, .. }) => {
                    let reason = |_, object: &Object| {
                        let (noun, _, name) = object.as_policy().filter(|(_, of, _)| of == vhost)?;
                        Some(format!("{noun} '{name}': {error}"))
                    };
                    if sieve.skip(reason) {
                        continue;
                    }
                    error.clone()
                }
                outcome => return outcome,
            };

            // Skipping an object can make others unusable, or uncover another policy, so each round starts anew.
            let before = sieve.pending.len();
            if !sieve.skip_unusable(&self.rehearsal().await?).await? {
                let plan = self.plan_import(&Actor::Operator, &sieve.document(), options).await?.plan;
                if plan.check(Mode::Safe).is_err() {
                    sieve.skip_lossy(&plan);
                }
            }

            // No object is at fault, as when the node's memory is exhausted.
            failures += usize::from(sieve.pending.len() == before);
            if failures == ATTEMPTS {
                sieve.skip(|_, _| Some(error.to_string()));
                return Ok(Imported::default());
            }
        }
    }

    /// Records the files' objects as applied, except the `missing` ones.
    async fn record_boot(&self, files: &Files, missing: &Fingerprints, skipped: &[Skipped]) -> Result<(), WriteError> {
        let tree = self.metadata.tree();
        let data = &self.config.data;
        let of_cluster = record::of_cluster(&tree);
        let (applied, is_news) = warren_env::blocking::in_place(|| {
            let of_node = record::of_node(data, &tree);
            // Another node may have applied meanwhile what this one has deferred.
            let is_known = |one: &u64| of_cluster.iter().chain(&of_node).any(|known| known.contains(one));
            let mut applied = files.fingerprints();
            applied.retain(|one| !missing.contains(one) || is_known(one));

            let is_news = of_node.as_ref() != Some(&applied);
            if is_news && let Err(error) = record::store_in_node(data, &tree, &applied) {
                tracing::warn!(%error, "failed to record the imported definitions in the node's directory");
            }
            (applied, is_news)
        });

        // Only changed files may replace the cluster's record: another node may have applied newer files meanwhile.
        if of_cluster.as_ref().is_none_or(|known| is_news && *known != applied) {
            record::store_in_cluster(&self.metadata, &applied).await?;
        }
        let hash = GlobalParameter::get(&tree, IMPORTED_HASH).ok().flatten();
        if missing.is_empty() && hash.is_none_or(|hash| hash.value != *files.hash) {
            self.metadata.write(GlobalParameter::set(IMPORTED_HASH, files.hash.as_str().into())).await?;
        }
        Skipped::store(&self.metadata, skipped).await
    }

    /// The skipped objects that `document` does not have, if it has any. The caller is about to import it, and then
    /// passes the result to [`keep_skipped`](Self::keep_skipped).
    pub fn skipped_without(&self, document: &Document) -> Option<Vec<Skipped>> {
        let mut skipped = Some(Skipped::list(&self.metadata.tree())).filter(|skipped| !skipped.is_empty())?;
        let fingerprints: BTreeSet<String> = warren_env::blocking::in_place(|| {
            Object::all(document.clone()).iter().map(|object| format!("{:016x}", object.fingerprint())).collect()
        });
        skipped.retain(|one| !fingerprints.contains(&one.fingerprint));
        Some(skipped)
    }

    /// Replaces the list of skipped objects.
    pub async fn keep_skipped(&self, skipped: &[Skipped]) -> Result<(), WriteError> {
        Skipped::store(&self.metadata, skipped).await
    }
}
