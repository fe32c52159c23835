//! Gives a standby the [link names](LinkName) of its primary, so that its links and shovels take over the primary's
//! upstream queues after a promotion.

use std::collections::BTreeMap;

use prost::Message;
use warren_broker::Broker;
use warren_broker::feature_flags::Release;
use warren_metastore::records::{Cluster, LinkName, Standby};
use warren_metastore::tree::Tree;

use crate::error::Result;
use crate::state;

/// Static shovels have this in place of a virtual host.
const STATIC: &str = "";
const NAMES_PER_COMMAND: usize = 500;

/// The link names of all virtual hosts of a cluster.
#[derive(Clone, PartialEq, Message)]
pub struct LinkNames {
    #[prost(string, tag = "1")]
    cluster: String,
    /// The names that are not the cluster's, by virtual host.
    #[prost(btree_map = "string, string", tag = "2")]
    inherited: BTreeMap<String, String>,
}

impl LinkNames {
    pub fn of(tree: &Tree, vhosts: &[String]) -> Result<Self> {
        let vhosts = vhosts.iter().map(String::as_str).chain([STATIC]);
        Ok(LinkNames {
            cluster: Cluster::name(tree)?.unwrap_or_default(),
            inherited: vhosts.filter_map(|vhost| Some((vhost.to_owned(), LinkName::inherited(tree, vhost)?))).collect(),
        })
    }

    /// Gives these names to the virtual hosts that this cluster follows. Writes nothing if they have them.
    pub async fn inherit(&self, broker: &Broker, began: &Standby) -> Result {
        if !broker.feature_flags().has(Release::V0_11) {
            return Ok(());
        }

        let tree = broker.metadata().tree();
        let mut ops = Vec::new();
        for vhost in Standby::vhosts(&tree).iter().map(String::as_str).chain([STATIC]) {
            let name = self.inherited.get(vhost).unwrap_or(&self.cluster);
            if let Some(write) = LinkName::inherit(&tree, vhost, name) {
                ops.extend_from_slice(write.ops());
            }
        }

        for command in ops.chunks(NAMES_PER_COMMAND) {
            state::advance(broker, began, &|_| Ok(command.to_vec())).await?;
        }
        Ok(())
    }
}
