//! Brings the nodes' flags in line after a node has started or a controller has died.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use warren_raft::defect::Defect;

use super::lease::{LeaseGuard, Need};
use super::{CALLBACK_TIMEOUT, Controller, EnableError, REPLY_TIMEOUT, names};
use crate::feature_flags::inventory::{Inventory, check_compatible, merged};
use crate::feature_flags::member::{Ask, AskError, AskReply};
use crate::feature_flags::registry::Stability;

impl Controller {
    /// Enables every flag that is required, or enabled on any running node, on all running nodes.
    #[warren_env::boxed]
    pub async fn sync(&self) -> Result<(), EnableError> {
        self.agree(false, &[]).await
    }

    /// Like [`sync`](Self::sync), for a starting node. It also fails if a feature that the node denies is in use,
    /// permits the deprecated features that no node denies any more, and enables the `wanted` flags of a new cluster.
    pub async fn sync_at_start(&self, wanted: &[String]) -> Result<(), EnableError> {
        self.agree(true, wanted).await
    }

    async fn agree(&self, starts: bool, wanted: &[String]) -> Result<(), EnableError> {
        if Defect::NoFlagSync.is_injected() {
            return Ok(());
        }
        let guard = self.acquire_lease(Need::Running).await?;
        self.with_lease(&guard, self.synchronize(&guard, starts, wanted)).await
    }

    async fn synchronize(&self, guard: &LeaseGuard<'_>, starts: bool, wanted: &[String]) -> Result<(), EnableError> {
        let inventories = self.inventories(guard).await?;
        let own = self.member.inventory();
        let others: Vec<Inventory> = inventories.iter().filter(|i| i.node != own.node).cloned().collect();
        check_compatible(&own, &others).map_err(EnableError::Incompatible)?;

        if starts {
            let denied: Vec<String> = own.denied.iter().cloned().collect();
            let used = self.member.used(&denied);
            if !used.is_empty() {
                return Err(EnableError::InUse(used));
            }
            self.permit_again(guard, &inventories).await?;
        }

        for name in differing(&self.inventories(guard).await?) {
            self.enable_one(guard, &name).await?;
        }
        self.enable_names(guard, wanted).await
    }

    /// Whether the running nodes differ in what they have enabled, or one lacks what is required.
    pub async fn is_out_of_sync(&self) -> bool {
        let running: Vec<String> = self.running();
        let asked = running.iter().map(|node| self.nodes.ask(node, Ask::Inventory, REPLY_TIMEOUT));
        let inventories: Vec<Inventory> = join_all(asked).await.into_iter().filter_map(inventory).collect();
        !differing(&inventories).is_empty()
    }

    /// Resolves interrupted changes. With `compare` it also synchronises nodes whose flags differ.
    pub async fn reconcile(&self, compare: bool) {
        if self.member.is_unresolved()
            && let Err(error) = self.resolve().await
        {
            tracing::warn!(%error, "failed to resolve interrupted feature flag change, will retry");
        }
        if compare
            && self.is_out_of_sync().await
            && let Err(error) = self.sync().await
        {
            tracing::warn!(%error, "failed to synchronize feature flags, will retry");
        }
    }

    /// Finishes the changes of a controller that died: a flag is enabled if any node has it enabled, and otherwise
    /// rolled back.
    #[warren_env::boxed]
    pub async fn resolve(&self) -> Result<(), EnableError> {
        if Defect::NoFlagResolver.is_injected() {
            return Ok(());
        }
        let guard = self.acquire_lease(Need::Running).await?;
        self.with_lease(&guard, self.settle(&guard)).await
    }

    /// Permits a denied deprecated feature again if no node's configuration denies it and no enabled flag depends on
    /// its denial.
    async fn permit_again(&self, guard: &LeaseGuard<'_>, inventories: &[Inventory]) -> Result<(), EnableError> {
        let needed = needed_by_enabled(inventories);
        for name in names(inventories) {
            let Some(flag) = merged(&name, inventories).filter(|flag| flag.is_deprecated() && !flag.is_hard()) else {
                continue;
            };
            let somewhere = inventories.iter().any(|i| i.enabled.contains(&name));
            let wanted = inventories.iter().any(|i| i.denied.contains(&name));
            if somewhere && !wanted && !needed.contains(&name) {
                let nodes: Vec<String> =
                    inventories.iter().filter(|i| i.enabled.contains(&name)).map(|i| i.node.clone()).collect();
                self.step(&flag.name, "permit", &nodes, REPLY_TIMEOUT, || self.finish(guard, &name, false)).await?;
            }
        }
        Ok(())
    }

    /// See [`resolve`](Self::resolve).
    pub(super) async fn settle(&self, guard: &LeaseGuard<'_>) -> Result<(), EnableError> {
        let inventories = self.inventories(guard).await?;
        let undecided: BTreeSet<String> = inventories.iter().flat_map(|i| i.changing.iter().cloned()).collect();

        for name in undecided {
            let nodes: Vec<String> =
                inventories.iter().filter(|i| i.changing.contains(&name)).map(|i| i.node.clone()).collect();
            let enabled = inventories.iter().any(|i| i.enabled.contains(&name));
            tracing::warn!(feature_flag = name, enabled, ?nodes, "interrupted feature flag change resolved");

            let begin = || Ask::Begin(guard.lease.clone(), name.clone());
            self.step(&name, "begin", &nodes, REPLY_TIMEOUT, begin).await?;
            if !enabled {
                self.roll_back(guard, &name, &nodes).await;
                continue;
            }

            let run = || Ask::Run(guard.lease.clone(), name.clone(), nodes.clone());
            if let Err(error) = self.step(&name, "callback", &nodes, CALLBACK_TIMEOUT, run).await {
                self.roll_back(guard, &name, &nodes).await;
                return Err(error);
            }
            self.step(&name, "enable", &nodes, REPLY_TIMEOUT, || self.finish(guard, &name, true)).await?;
            let post = || Ask::PostEnable(guard.lease.clone(), name.clone(), nodes.clone(), true);
            let _ = self.step(&name, "post_enable", &nodes, CALLBACK_TIMEOUT, post).await;
        }
        Ok(())
    }
}

fn inventory(reply: Result<AskReply, AskError>) -> Option<Inventory> {
    match reply {
        Ok(AskReply::Inventory(inventory)) => Some(*inventory),
        _ => None,
    }
}

/// Flags that are on at some and off at other nodes, and required ones that are off anywhere.
fn differing(inventories: &[Inventory]) -> Vec<String> {
    let differs = |name: &String| {
        let off = inventories.iter().any(|i| i.has_off(name));
        let on = inventories.iter().any(|i| i.enabled.contains(name));
        let required = merged(name, inventories).is_some_and(|flag| flag.stability == Stability::Required);
        off && (on || required)
    };
    names(inventories).into_iter().filter(differs).collect()
}

/// Deprecated features that enabled flags need denied, directly or not.
fn needed_by_enabled(inventories: &[Inventory]) -> BTreeSet<String> {
    let mut needed = BTreeSet::new();
    let enabled = inventories.iter().flat_map(|i| i.enabled.iter());
    let mut next: Vec<String> = enabled
        .filter(|name| merged(name, inventories).is_some_and(|flag| !flag.is_deprecated()))
        .flat_map(|name| merged(name, inventories).map(|flag| flag.depends_on).unwrap_or_default())
        .collect();
    while let Some(name) = next.pop() {
        if let Some(flag) = merged(&name, inventories)
            && needed.insert(name)
        {
            next.extend(flag.depends_on);
        }
    }
    needed
}
