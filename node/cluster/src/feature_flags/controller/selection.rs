//! Selects the flags for enabling `all`. A flag that some node lacks is skipped, and the others are still enabled.

use super::{lacking, names};
use crate::feature_flags::inventory::{Inventory, merged};
use crate::feature_flags::registry::{Properties, Stability};

/// A stable flag that cannot be enabled yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    /// The flag.
    pub flag: String,
    /// The nodes that do not know it.
    pub nodes: Vec<String>,
}

/// Flags that are stable or required, and that every node can have.
pub(super) fn stable(inventories: &[Inventory]) -> Vec<String> {
    candidates(inventories).filter(|name| lacking(name, inventories).is_empty()).collect()
}

/// Flags that are stable or required, and that some node lacks.
pub fn skipped(inventories: &[Inventory]) -> Vec<Skipped> {
    let flags = candidates(inventories).map(|flag| Skipped { nodes: lacking(&flag, inventories), flag });
    flags.filter(|skipped| !skipped.nodes.is_empty()).collect()
}

fn candidates(inventories: &[Inventory]) -> impl Iterator<Item = String> {
    let is_stable = |flag: Properties| !flag.is_deprecated() && flag.stability != Stability::Experimental;
    names(inventories).into_iter().filter(move |name| merged(name, inventories).is_some_and(is_stable))
}
