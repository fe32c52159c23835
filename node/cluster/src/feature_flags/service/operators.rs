//! What operators see of the flags, and do with them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::FeatureFlags;
use crate::feature_flags::catalogue;
use crate::feature_flags::controller::{EnableError, Nodes, Planned, lacking};
use crate::feature_flags::inventory::Inventory;
use crate::feature_flags::member::{Ask, AskError, AskReply};
use crate::feature_flags::registry::{FlagId, Properties};
use crate::feature_flags::states::State;
use crate::metadata::Metadata;

/// How long a listing waits for another node's flags.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(10);

impl FeatureFlags {
    /// All flags and deprecated features of this node with their state: `enabled`, `disabled`, `state_changing`, and
    /// `unavailable` where one that is off cannot be enabled because a running node does not know it.
    #[warren_env::boxed]
    pub async fn states(&self) -> Vec<(Properties, &'static str)> {
        let others = self.inventories().await;
        let state = |(id, entry): (FlagId, &crate::feature_flags::registry::Entry)| {
            let properties = entry.properties.clone();
            let word = match self.member.states().get(id) {
                State::Enabled => "enabled",
                State::Changing => "state_changing",
                State::Disabled if !lacking(&properties.name, &others).is_empty() => "unavailable",
                State::Disabled => "disabled",
            };
            (properties, word)
        };
        self.registry().entries().map(state).collect()
    }

    /// The inventories of all nodes that run; this one's first.
    #[warren_env::boxed]
    pub async fn inventories(&self) -> Vec<Inventory> {
        let me = self.member.node().to_owned();
        let nodes = self.cluster.members().into_iter().filter(|node| *node != me && self.cluster.is_running(node));
        let asked: Vec<_> = nodes.map(|node| self.cluster.ask(&node, Ask::Inventory, INVENTORY_TIMEOUT)).collect();
        let mut all = vec![self.inventory()];
        all.extend(join_all(asked).await.into_iter().filter_map(|reply| match reply {
            Ok(AskReply::Inventory(inventory)) => Some(*inventory),
            _ => None,
        }));
        all
    }

    /// Refuses a flag that no node knows, and an experimental one without `opt_in`.
    async fn check_wanted(&self, name: &str, opt_in: bool) -> Result<(), EnableError> {
        let inventories = self.inventories().await;
        let flag = crate::feature_flags::inventory::merged(name, &inventories);
        if let Some(flag) = &flag
            && flag.stability == crate::feature_flags::registry::Stability::Experimental
            && !flag.is_deprecated()
            && !opt_in
            && !inventories.iter().all(|i| !i.has_off(name))
        {
            return Err(EnableError::Experimental(name.to_owned()));
        }
        if flag.is_none() {
            let nodes = inventories.into_iter().map(|inventory| inventory.node).collect();
            return Err(EnableError::Unsupported { name: name.to_owned(), nodes });
        }
        Ok(())
    }

    /// Enables a flag on all nodes, or denies a deprecated feature. An experimental flag needs `opt_in`.
    #[warren_env::boxed]
    pub async fn enable(&self, name: &str, opt_in: bool) -> Result<(), EnableError> {
        self.check_wanted(name, opt_in).await?;
        let controller = Arc::clone(&self.controller);
        let names = vec![name.to_owned()];
        // A task of its own finishes the change even if the operator disconnects.
        let was_legacy = self.is_on_legacy_store();
        let result = run_detached(async move { controller.enable(&names).await }).await;
        // Report success if the metadata has switched to the Raft store. After that commit point, an error such as a
        // lost node does not undo `khepri_db`.
        if name == catalogue::KHEPRI_DB && was_legacy && !self.is_on_legacy_store() { Ok(()) } else { result }
    }

    fn is_on_legacy_store(&self) -> bool {
        self.cluster.metadata.get().is_some_and(Metadata::is_legacy)
    }

    /// Enables all stable and required flags on all nodes. Returns those that some node lacks.
    #[warren_env::boxed]
    pub async fn enable_all(&self) -> Result<Vec<crate::feature_flags::Skipped>, EnableError> {
        let controller = Arc::clone(&self.controller);
        run_detached(async move { controller.enable_all().await }).await
    }

    /// What [`enable`](Self::enable) would do now, in order, or why it would fail.
    #[warren_env::boxed]
    pub async fn plan(&self, name: &str, opt_in: bool) -> Result<Vec<Planned>, EnableError> {
        self.check_wanted(name, opt_in).await?;
        self.controller.plan(Some(&[name.to_owned()])).await
    }

    /// What [`enable_all`](Self::enable_all) would do now, in order, or why it would fail.
    #[warren_env::boxed]
    pub async fn plan_all(&self) -> Result<Vec<Planned>, EnableError> {
        self.controller.plan(None).await
    }
}

async fn run_detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, EnableError>> + Send + 'static,
) -> Result<T, EnableError> {
    match tokio::spawn(work).await {
        Ok(outcome) => outcome,
        Err(error) => {
            let why = AskError::Failed(error.to_string());
            Err(EnableError::NoReply { node: "this one".to_owned(), why })
        }
    }
}
