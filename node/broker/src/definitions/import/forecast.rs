//! Checks an import that changes arguments against the state that it would leave behind, before it changes anything.

use std::collections::BTreeSet;

use warren_cluster::field_json::NotATable;

use super::step::affected_queues;
use super::{ImportError, Rehearsal};
use crate::Broker;
use crate::changes::Change;
use crate::definitions::{Document, queue_arguments};
use crate::operations::Actor;
use crate::operations::admin::AdminError;
use crate::operations::admin::arguments::{FENCE_TIMEOUT, Mode, Plan};
use crate::operations::policy::OPERATOR_POLICY;

/// What an import would do to existing queues.
#[derive(Debug, Default)]
pub struct Forecast {
    /// The queues that would get other arguments.
    pub plans: Vec<Plan>,
    /// The other queues that the document's policies would give other settings.
    pub affected: Vec<Change>,
}

/// Why an import would not succeed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages document the variants")]
pub enum ForecastError {
    #[error("a queue's arguments are invalid: {0}")]
    Arguments(#[from] NotATable),
    #[error(transparent)]
    Refused(#[from] AdminError),
    #[error(transparent)]
    Import(#[from] ImportError),
}

impl Broker {
    /// Imports a document into a copy of the metadata, and checks the changes of arguments against the result as `mode`
    /// asks.
    #[warren_env::boxed]
    pub async fn forecast_import(
        &self,
        actor: &Actor,
        document: &Document,
        mode: Mode,
    ) -> Result<Forecast, ForecastError> {
        self.metadata.fence(FENCE_TIMEOUT).await.map_err(AdminError::from)?;
        let patches = queue_arguments::differences(document, &self.metadata)?;
        let now = self.metadata.projections().load();

        let rehearsal = warren_env::blocking::in_place(|| Rehearsal::of_node(self));
        rehearsal.import(document).await?;
        let after = rehearsal.view();

        let operator_policies = document.parameters.iter().filter(|of| of.component == OPERATOR_POLICY);
        let mut vhosts: BTreeSet<&str> = patches.keys().map(|name| &**name).collect();
        vhosts.extend(document.policies.iter().map(|of| of.vhost.as_str()));
        vhosts.extend(operator_policies.map(|of| of.vhost.as_str()));

        let mut forecast = Forecast::default();
        for name in vhosts {
            let Some((vhost, imported)) = now.vhost(name).zip(after.vhost(name)) else { continue };
            let patches = patches.get(name).map_or(&[][..], Vec::as_slice);
            let policies = imported.policies();

            let mut affected = warren_env::blocking::in_place(|| affected_queues(vhost, policies, patches));
            forecast.plans.extend(self.check_step(actor, (patches, &mut affected), (policies, &after), mode).await?);
            forecast.affected.append(&mut affected);
        }
        Ok(forecast)
    }
}
