//! A dry run of the controller: which flags it would enable, in which order.

use futures_util::future::BoxFuture;

use super::{Controller, EnableError, is_only_marked, lacking, merged, stable};
use crate::feature_flags::inventory::Inventory;

/// A flag that would be enabled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Planned {
    /// The flag.
    pub flag: String,
    /// The nodes that have it off.
    pub nodes: Vec<String>,
    /// The callbacks that would run on them.
    pub callbacks: Vec<String>,
}

impl Controller {
    /// Lists in order what [`enable`](Self::enable) would do, or [`enable_all`](Self::enable_all) without `names`. It
    /// takes no lease, so another change may outdate the plan.
    #[warren_env::boxed]
    pub async fn plan(&self, names: Option<&[String]>) -> Result<Vec<Planned>, EnableError> {
        self.all_running(names.unwrap_or_default()).await?;
        let inventories = self.inventories_of(&self.running()).await?;
        let names = names.map_or_else(|| stable(&inventories), <[String]>::to_vec);
        let mut plan = Vec::new();
        for name in &names {
            self.plan_one(&inventories, name, &mut plan).await?;
        }
        Ok(plan)
    }

    /// Adds one flag, after what it depends on.
    fn plan_one<'a>(
        &'a self,
        inventories: &'a [Inventory],
        name: &'a str,
        plan: &'a mut Vec<Planned>,
    ) -> BoxFuture<'a, Result<(), EnableError>> {
        Box::pin(async move {
            let missing = lacking(name, inventories);
            let Some(flag) = merged(name, inventories).filter(|_| missing.is_empty()) else {
                return Err(EnableError::Unsupported { name: name.to_owned(), nodes: missing });
            };

            let off: Vec<String> = inventories.iter().filter(|i| i.has_off(name)).map(|i| i.node.clone()).collect();
            if off.is_empty() || plan.iter().any(|planned| planned.flag == name) {
                return Ok(());
            }

            let nodes: Vec<String> = inventories.iter().map(|inventory| inventory.node.clone()).collect();
            if flag.is_deprecated() {
                self.check_unused(&nodes, name).await?;
            }
            if is_only_marked(&flag, inventories) {
                plan.push(Planned { flag: flag.name, nodes: off, callbacks: Vec::new() });
                return Ok(());
            }

            let enabled_somewhere = inventories.iter().any(|i| i.enabled.contains(name));
            if let Some(version) = flag.machine_version.filter(|_| !enabled_somewhere) {
                let behind = self.behind(&nodes, version).await?;
                // Fail only if a node or a member does not support the version. A real run would wait for the other
                // queues.
                if behind.is_held_back() {
                    return Err(EnableError::MachineVersion { name: name.to_owned(), version, behind });
                }
            }

            for dependency in &flag.depends_on {
                self.plan_one(inventories, dependency, plan).await.map_err(|why| EnableError::Dependency {
                    name: name.to_owned(),
                    dependency: dependency.clone(),
                    why: Box::new(why),
                })?;
            }

            plan.push(Planned { flag: flag.name, nodes: off, callbacks: flag.callbacks });
            Ok(())
        })
    }
}
