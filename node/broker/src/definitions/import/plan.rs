//! Plans an import on a copy of the metadata, before it changes anything.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;
use warren_cluster::metadata::WriteError;

use super::step::check_step_size;
use super::{Failure, ImportError, ImportOptions, Imported, Patches, Rehearsal, Rejection};
use crate::Broker;
use crate::changes::Plan;
use crate::definitions::{Document, queue_arguments};
use crate::operations::Actor;
use crate::operations::policy::OPERATOR_POLICY;

/// What an import would do.
#[derive(Debug)]
pub struct ImportPlan {
    /// What it would do to existing queues and links, and what it would skip.
    pub plan: Plan,
    /// What it did to the copy.
    pub rehearsed: Imported,
}

impl Broker {
    /// Imports a document into a copy of the metadata, and assesses the result. Fails where the import would fail.
    #[warren_env::boxed]
    pub async fn plan_import(
        &self,
        actor: &Actor,
        document: &Document,
        options: ImportOptions,
    ) -> Result<ImportPlan, ImportError> {
        let rehearsal = self.rehearsal().await?;
        let now = rehearsal.view();
        let patches = self.patches(document, options)?;
        let rehearsed = rehearsal.import_as(actor, document).await?;
        let after = rehearsal.view();

        let operator_policies = document.parameters.iter().filter(|of| of.component == OPERATOR_POLICY);
        let mut vhosts: BTreeSet<&str> = patches.keys().map(|name| &**name).collect();
        vhosts.extend(document.policies.iter().map(|of| of.vhost.as_str()));
        vhosts.extend(operator_policies.map(|of| of.vhost.as_str()));

        let mut plan = Plan::default();
        for name in vhosts {
            let Some(imported) = after.vhost(name).filter(|_| now.vhost(name).is_some()) else { continue };
            let patches = patches.get(name).map_or(&[][..], Vec::as_slice);
            let step = self.plan_step(actor, name, patches, imported.policies(), &after).await;
            let mut step = step.map_err(|error| Failure::from(error).of_settings(name))?;
            let size = warren_env::blocking::in_place(|| check_step_size(name, [&now, &after], &step.arguments));
            size.map_err(|why| why.of_settings(name))?;
            plan.queues.append(&mut step.queues);
            plan.arguments.append(&mut step.arguments);
            plan.links.append(&mut step.links);
        }
        if !options.allows_skips {
            plan.skipped.clone_from(&rehearsed.skipped);
        }
        Ok(ImportPlan { plan, rehearsed })
    }

    /// A copy of the current metadata for the dry run of a command.
    #[warren_env::boxed]
    pub async fn rehearse_command(&self) -> Result<Rehearsal, WriteError> {
        self.await_current_metadata(Instant::now()).await?;
        let rehearsal = warren_env::blocking::in_place(|| Rehearsal::of_node(self));
        if let Some(extension) = self.parameters().extension() {
            rehearsal.parameters().set_extension(Arc::downgrade(&extension));
        }
        Ok(rehearsal)
    }

    /// A rehearsal on current metadata, with the queues and bindings that wait for more nodes.
    pub(in crate::definitions) async fn rehearsal(&self) -> Result<Rehearsal, ImportError> {
        let is_current = self.await_current_metadata(Instant::now()).await;
        is_current.map_err(|error| Failure::from(error).of("the metadata".to_owned()))?;

        let waiting: Vec<Arc<Document>> = self.waiting_definitions.lock().iter().cloned().collect();
        let rehearsal = warren_env::blocking::in_place(|| Rehearsal::of_node(self));
        for document in waiting {
            // A deferred document that has become invalid is no fault of the next one.
            let _ = rehearsal.import(&document).await;
        }
        Ok(rehearsal)
    }

    /// The changes of arguments that the import makes.
    pub(super) fn patches(&self, document: &Document, options: ImportOptions) -> Result<Patches, ImportError> {
        if !options.updates_arguments {
            return Ok(Patches::new());
        }
        queue_arguments::differences(document, &self.metadata)
            .map_err(|error| Failure::from(Rejection::from(error)).of("a queue's arguments".to_owned()))
    }
}
