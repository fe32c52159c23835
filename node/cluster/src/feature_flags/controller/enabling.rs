//! Takes a flag from disabled to enabled on all nodes, or rolls it back.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::Instant;
use warren_raft::defect::Defect;

use super::lease::{LeaseGuard, Need};
use super::selection::{Skipped, skipped, stable};
use super::{CALLBACK_TIMEOUT, Controller, EnableError, REPLY_TIMEOUT, is_only_marked, lacking};
use crate::feature_flags::inventory::merged;
use crate::feature_flags::member::{Ask, AskError, AskReply};
use crate::feature_flags::registry::Properties;

/// How long to wait for queues to reach a machine version that all their members support.
const VERSION_WAIT: Duration = Duration::from_secs(30);
const VERSION_PAUSE: Duration = Duration::from_millis(500);

impl Controller {
    /// Enables flags one after the other on all nodes; the first failure ends it, and what was enabled before stays so.
    #[warren_env::boxed]
    pub async fn enable(&self, names: &[String]) -> Result<(), EnableError> {
        // Checked before the wait for the lease too, so that the operator learns of a stopped node at once.
        self.all_running(names).await?;
        let guard = self.acquire_lease(Need::All).await?;
        self.with_lease(&guard, self.enable_names(&guard, names)).await
    }

    pub(super) async fn enable_names(&self, guard: &LeaseGuard<'_>, names: &[String]) -> Result<(), EnableError> {
        for name in names {
            self.enable_one(guard, name).await?;
        }
        Ok(())
    }

    /// Enables all flags that are stable or required, on all nodes. Returns those that it [`skipped`].
    #[warren_env::boxed]
    pub async fn enable_all(&self) -> Result<Vec<Skipped>, EnableError> {
        self.all_running(&[]).await?;
        let guard = self.acquire_lease(Need::All).await?;
        self.with_lease(&guard, self.enable_stable(&guard)).await
    }

    async fn enable_stable(&self, guard: &LeaseGuard<'_>) -> Result<Vec<Skipped>, EnableError> {
        let inventories = self.inventories(guard).await?;
        self.enable_names(guard, &stable(&inventories)).await?;
        let skipped = skipped(&inventories);
        for Skipped { flag, nodes } in &skipped {
            tracing::warn!(feature_flag = flag, ?nodes, "feature flag skipped: not supported by all nodes");
        }
        Ok(skipped)
    }

    /// Enables one flag, after its dependencies.
    pub(super) fn enable_one<'a>(
        &'a self,
        guard: &'a LeaseGuard<'_>,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), EnableError>> {
        Box::pin(async move {
            let inventories = self.inventories(guard).await?;
            let nodes = lacking(name, &inventories);
            let Some(flag) = merged(name, &inventories).filter(|_| nodes.is_empty()) else {
                return Err(EnableError::Unsupported { name: name.to_owned(), nodes });
            };

            let off: Vec<String> = inventories.iter().filter(|i| i.has_off(name)).map(|i| i.node.clone()).collect();
            if off.is_empty() {
                return Ok(());
            }

            if flag.is_deprecated() {
                self.check_unused(&guard.nodes, name).await?;
            }
            if is_only_marked(&flag, &inventories) {
                return self.step(name, "enable", &off, REPLY_TIMEOUT, || self.finish(guard, name, true)).await;
            }

            let enabled_somewhere = inventories.iter().any(|i| i.enabled.contains(name));
            if let Some(version) = flag.machine_version.filter(|_| !enabled_somewhere) {
                self.wait_for_machine_version(guard, name, version).await?;
            }
            self.decide(guard, &flag, &off).await
        })
    }

    /// Takes a flag from off to on, or back to off where a step fails.
    async fn decide(&self, guard: &LeaseGuard<'_>, flag: &Properties, off: &[String]) -> Result<(), EnableError> {
        let name = flag.name.as_str();
        let steps = async {
            let begin = || Ask::Begin(guard.lease.clone(), name.to_owned());
            self.step(name, "begin", off, REPLY_TIMEOUT, begin).await?;
            for dependency in flag.depends_on.iter().filter(|_| !Defect::SkipFlagDependency.is_injected()) {
                self.enable_one(guard, dependency).await.map_err(|why| EnableError::Dependency {
                    name: name.to_owned(),
                    dependency: dependency.clone(),
                    why: Box::new(why),
                })?;
            }
            if !Defect::SkipFlagCallback.is_injected() {
                let run = || Ask::Run(guard.lease.clone(), name.to_owned(), off.to_vec());
                self.step(name, "callback", off, CALLBACK_TIMEOUT, run).await?;
            }
            // Detects a node that died after its callback, while the change can still be rolled back.
            let alive = || Ask::Renew(guard.lease.clone());
            self.step(name, "check", &guard.nodes, REPLY_TIMEOUT, alive).await
        };
        if let Err(error) = steps.await {
            if !Defect::NoFlagRollback.is_injected() {
                self.roll_back(guard, name, off).await;
            }
            return Err(error);
        }

        self.commit(guard, name, off).await?;

        let post = || Ask::PostEnable(guard.lease.clone(), name.to_owned(), off.to_vec(), true);
        if let Err(error) = self.step(name, "post_enable", off, CALLBACK_TIMEOUT, post).await {
            tracing::warn!(%error, "feature flag enabled, but post_enable failed on a node");
        }
        Ok(())
    }

    /// Enables the flag on the nodes in `off`. The first node is the commit point: once it has the flag, the others
    /// follow even if this controller dies.
    async fn commit(&self, guard: &LeaseGuard<'_>, name: &str, off: &[String]) -> Result<(), EnableError> {
        // Commits on this node if it can, since a local call cannot end with an unknown outcome.
        debug_assert!(!off.is_empty(), "a flag that is enabled everywhere needs no commit");
        let me = self.member.node();
        let first = off.iter().find(|node| *node == me).unwrap_or(&off[0]);
        match self.nodes.ask(first, self.finish(guard, name, true), REPLY_TIMEOUT).await {
            Ok(_) => {}
            Err(why @ AskError::Unreachable(_)) => {
                return Err(EnableError::Unsure { name: name.to_owned(), node: first.clone(), why });
            }
            Err(why) => {
                self.roll_back(guard, name, off).await;
                return Err(EnableError::Node { name: name.to_owned(), step: "enable", node: first.clone(), why });
            }
        }

        let others: Vec<String> = off.iter().filter(|node| *node != first).cloned().collect();
        if let Err(error) = self.step(name, "enable", &others, REPLY_TIMEOUT, || self.finish(guard, name, true)).await {
            tracing::warn!(%error, "feature flag enabled, but a node has not acknowledged it");
        }
        Ok(())
    }

    /// Disables a changing flag again. Nodes that miss the request do so themselves once the lease has expired.
    pub(super) async fn roll_back(&self, guard: &LeaseGuard<'_>, name: &str, off: &[String]) {
        let post = || Ask::PostEnable(guard.lease.clone(), name.to_owned(), off.to_vec(), false);
        let steps = [
            self.step(name, "post_enable", off, CALLBACK_TIMEOUT, post).await,
            self.step(name, "disable", off, REPLY_TIMEOUT, || self.finish(guard, name, false)).await,
        ];
        for error in steps.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "feature flag rolled back, but a node has not acknowledged it");
        }
    }

    pub(super) async fn check_unused(&self, nodes: &[String], name: &str) -> Result<(), EnableError> {
        let asked = nodes.iter().map(|node| self.nodes.ask(node, Ask::Used(vec![name.to_owned()]), REPLY_TIMEOUT));
        for (node, reply) in nodes.iter().zip(join_all(asked).await) {
            match reply {
                Ok(AskReply::Used(used)) if !used.is_empty() => return Err(EnableError::InUse(used)),
                Ok(_) => {}
                Err(why) => return Err(EnableError::NoReply { node: node.clone(), why }),
            }
        }
        Ok(())
    }

    /// Waits until all quorum queues have the machine version that a flag requires.
    async fn wait_for_machine_version(
        &self,
        guard: &LeaseGuard<'_>,
        name: &str,
        version: u16,
    ) -> Result<(), EnableError> {
        let deadline = Instant::now() + VERSION_WAIT;
        loop {
            let behind = self.behind(&guard.nodes, version).await?;
            if behind.is_empty() {
                return Ok(());
            }
            // Waiting helps only queues whose members all support the version.
            if behind.is_held_back() || Instant::now() >= deadline {
                return Err(EnableError::MachineVersion { name: name.to_owned(), version, behind });
            }
            tokio::time::sleep(VERSION_PAUSE).await;
        }
    }
}
