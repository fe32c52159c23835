//! Distinguishes the objects that two clusters share from those that belong to only one, also after they swap roles.
//!
//! While a cluster follows, it has a *claim* record for each shared object. Claims end with the promotion, and a former
//! primary has none, so a promotion stores a [`StandbyOrigin`]. The new primary uses it to leave its own objects out of
//! exports. The next standby uses it to find shared objects that were deleted while neither cluster followed.

use warren_broker::definitions::boot::{APPLIED, SKIPPED};
use warren_broker::definitions::export::IMPORTED_HASH;
use warren_metastore::projections::View;
use warren_metastore::records::{Claim, GlobalParameter, LinkName, Standby, StandbyOrigin, User};
use warren_metastore::tree::{Node, Tree};

use crate::error::Result;
use crate::metadata::vhost_names;

/// Whether a global parameter describes one cluster.
pub fn is_cluster_parameter(name: &str) -> bool {
    ["cluster_name", "cluster_tags", "internal_cluster_id", IMPORTED_HASH, APPLIED, SKIPPED].contains(&name)
        || LinkName::is_parameter(name)
}

/// The record for a standby whose claims are about to end.
pub fn at_promotion(view: &View, standby: &Standby) -> Result<StandbyOrigin> {
    let tree = view.tree();
    let unclaimed = |mut names: Vec<String>, claim: fn(&str) -> Claim<'_>| {
        names.retain(|name| !claim(name).exists(tree));
        names.sort_unstable();
        names
    };
    let users = User::list(tree)?.iter().map(|user| user.name.to_string()).collect();
    let parameters = GlobalParameter::list(tree)?.into_iter().map(|(name, _)| name);
    let parameters = parameters.filter(|name| !LinkName::is_parameter(name)).collect();

    Ok(StandbyOrigin {
        cluster: standby.cluster,
        // Store 0 if the first copy was incomplete, so that objects that were never copied are not taken for deleted.
        primary_revision: if standby.complete_ms > 0 { standby.revision } else { 0 },
        own_revision: view.applied().0,
        followed_vhosts: Standby::vhosts(tree),
        own_vhosts: unclaimed(vhost_names(view), |name| Claim::Vhost(name)),
        own_users: unclaimed(users, |name| Claim::User(name)),
        own_parameters: unclaimed(parameters, |name| Claim::GlobalParameter(name)),
    })
}

/// The revision of another cluster's metadata that this one was promoted with, or 0.
pub fn copied_revision(origin: &StandbyOrigin, other: u64) -> u64 {
    if origin.cluster == other { origin.primary_revision } else { 0 }
}

/// The objects of this cluster that its primary has had too, because one of the two has followed the other.
#[derive(Default, PartialEq)]
pub struct Shared {
    origin: StandbyOrigin,
    /// Those that were created after this local revision are not.
    until_revision: u64,
}

impl Shared {
    /// `copied_revision` is [what the primary says](copied_revision) of this cluster.
    pub fn with(tree: &Tree, primary: u64, copied_revision: u64) -> Result<Self> {
        let origin = StandbyOrigin::get(tree)?;
        let promoted_revision = if origin.cluster == primary { origin.own_revision } else { 0 };
        Ok(Shared { origin, until_revision: copied_revision.max(promoted_revision) })
    }

    /// For a virtual host, the caller must also know that it was followed.
    pub fn contains(&self, tree: &Tree, object: Claim<'_>) -> bool {
        let is_old = |node: &Node| node.properties().create_revision.0 <= self.until_revision;
        self.until_revision > 0
            && !matches!(object, Claim::GlobalParameter(name) if is_cluster_parameter(name))
            && tree.node(&object.object()).is_some_and(is_old)
            && !self.origin.is_own(tree, object)
    }
}
