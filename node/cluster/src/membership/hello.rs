//! Replies to [`HELLO`] from the moment that the peer port opens: blank nodes form their cluster by it.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use warren_proto::ids::GroupId;

use super::formation::{HELLO, Hello};
use super::identity_file::{Cluster, NodeIdentity};
use crate::feature_flags::FeatureFlags;
use crate::metadata::Metadata;
use crate::peer_calls::PeerCalls;

/// What this node advertises about itself.
pub struct HelloService {
    hello: Mutex<Hello>,
    flags: Arc<FeatureFlags>,
    metadata: OnceLock<Metadata>,
}

impl HelloService {
    /// Serves [`HELLO`] until the result is dropped. `founder` is the node that this one waits for if it is blank.
    pub fn register(
        identity: &NodeIdentity,
        founder: Option<String>,
        flags: Arc<FeatureFlags>,
        calls: &PeerCalls,
    ) -> Arc<Self> {
        let hello = Hello {
            name: identity.name.clone(),
            incarnation: identity.incarnation,
            cluster: identity.cluster.clone(),
            metadata_version: 0,
            begins_with: flags.could_begin_with(),
            enabled: None,
            nodes: Default::default(),
            founder,
        };
        let service = Arc::new(HelloService { hello: Mutex::new(hello), flags, metadata: OnceLock::new() });
        HELLO.serve(calls, &service, |service, ()| async move { Ok(service.current()) });
        service
    }

    /// Advertises the cluster that this node now belongs to.
    pub fn joined(&self, cluster: Cluster, metadata: Metadata) {
        let _ = self.metadata.set(metadata);
        self.hello.lock().cluster = Some(cluster);
    }

    /// Advertises which node this one now waits for.
    pub(super) fn expect_founder(&self, founder: Option<String>) {
        self.hello.lock().founder = founder;
    }

    fn current(&self) -> Hello {
        let mut hello = self.hello.lock().clone();
        hello.founder.take_if(|_| hello.cluster.is_some());
        let status = self.metadata.get().and_then(|metadata| metadata.host()?.status(GroupId::METADATA));
        hello.metadata_version = status.map_or(0, |status| status.version.0);
        hello.enabled = hello.cluster.is_some().then(|| self.flags.enabled());
        hello.nodes = self
            .metadata
            .get()
            .iter()
            .flat_map(|metadata| metadata.nodes())
            .map(|node| node.name.to_string())
            .collect();
        hello
    }
}
