//! Changing the cluster secret node by node.
//!
//! While a node accepts the previous secret, some peers may know only that one. So the node keeps encrypting URIs with
//! the previous secret, and asks its peers which secrets they have. Once they have the new secret, the node switches to
//! it for good, and the stored URIs are encrypted again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use warren_cluster::peer_calls::{Codec, Method, PeerCalls};
use warren_metastore::records::{GlobalParameter, Parameter, Standby};
use warren_proto::ids::NodeId;

use crate::config::NodeConfig;
use crate::node::Broker;
use crate::uri_cipher::UriCipher;

/// Replies with the node's [`Fingerprints`]. Only a node that accepts a previous secret calls it.
const FINGERPRINTS: Method<(), Fingerprints> = Method::new("secret/fingerprints", Codec::EMPTY, Codec::JSON);
/// Interval between two rounds of calls, and the timeout of each call.
const INTERVAL: Duration = Duration::from_secs(1);

/// Identifies the secrets that a node accepts. 32 bits of a hash tell secrets apart, and do not give one away.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprints {
    current: u32,
    previous: Option<u32>,
}

impl Fingerprints {
    /// Of the secrets that open links, or of those that decrypt URIs.
    pub fn new(current: &[u8], previous: Option<&[u8]>) -> Self {
        let hash = |secret: &[u8]| {
            let hash = Sha256::new_with_prefix("warren secret fingerprint\0").chain_update(secret).finalize();
            u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]])
        };
        Fingerprints { current: hash(current), previous: previous.map(hash) }
    }

    /// Whether two nodes have a secret in common.
    pub fn overlaps(self, other: Fingerprints) -> bool {
        self.contains(other.current) || other.previous.is_some_and(|previous| self.contains(previous))
    }

    fn contains(self, fingerprint: u32) -> bool {
        self.current == fingerprint || self.previous == Some(fingerprint)
    }

    /// Whether to encrypt with the current secret. A peer that did not reply is `None`.
    fn is_adopted_by(self, peers: &[Option<Fingerprints>]) -> bool {
        let has_current = |peer: &Fingerprints| peer.current == self.current;
        // If a peer has already dropped the previous secret, switch without waiting for absent peers. That peer cannot
        // read URIs that are encrypted with the previous secret.
        let has_only_current = |peer: &Fingerprints| has_current(peer) && peer.previous != self.previous;
        peers.iter().flatten().all(has_current)
            && (peers.iter().all(Option::is_some) || peers.iter().flatten().any(has_only_current))
    }
}

impl NodeConfig {
    /// The previous secret, if it opens links.
    pub fn accepted_previous_secret(&self) -> Option<&Bytes> {
        self.previous_secret.as_ref().filter(|previous| self.accept_previous_secret && **previous != self.secret)
    }

    /// Those of the secrets that open links.
    pub fn secret_fingerprints(&self) -> Fingerprints {
        Fingerprints::new(&self.secret, self.accepted_previous_secret().map(|secret| &secret[..]))
    }
}

/// Whether a stored URI is encrypted with a secret that this node has, and that is not among the `next` ones.
pub fn would_lose_uris(broker: &Broker, next: Option<Fingerprints>) -> bool {
    let view = broker.metadata().projections().load();
    let tree = view.tree();
    let parameters = view.vhosts().flat_map(|vhost| Parameter::list(tree, &vhost.name).unwrap_or_default());
    let mut values: Vec<serde_json::Value> = parameters.map(|stored| stored.record.value).collect();
    values.extend(GlobalParameter::list(tree).unwrap_or_default().into_iter().map(|(_, stored)| stored.record.value));
    // A halted standby neither uses its URLs nor encrypts them again.
    if let Ok(Some(standby)) = Standby::get(tree)
        && !standby.is_halted
    {
        values.push(serde_json::from_str(&standby.sealed_urls).unwrap_or_default());
    }

    let config = broker.config();
    let own = config.previous_secret.iter().chain([&config.secret]);
    own.filter(|secret| next.is_none_or(|next| !next.overlaps(Fingerprints::new(secret, None)))).any(|dropped| {
        let cipher = UriCipher::new(dropped, None);
        values.iter().any(|value| cipher.decrypt(value.clone()) != *value)
    })
}

pub(crate) fn register_calls(broker: &Arc<Broker>, calls: &PeerCalls) {
    FINGERPRINTS.serve(calls, broker, |broker, ()| async move { Ok(broker.config().secret_fingerprints()) });
}

/// Switches to the current secret once the peers have it, and ends.
pub(crate) async fn run(broker: Weak<Broker>) {
    while let Some(broker) = broker.upgrade() {
        let mut peers: Vec<NodeId> = broker.metadata().nodes().iter().map(|node| node.id).collect();
        // Wait until the metadata lists this node. A joining node's list is empty at first, which would look as if all
        // peers agreed.
        let is_member = peers.contains(&broker.me());
        peers.retain(|peer| *peer != broker.me());

        let replies = join_all(peers.into_iter().map(|peer| ask(&broker, peer))).await;
        if is_member && broker.config().secret_fingerprints().is_adopted_by(&replies) {
            broker.parameters().uri_cipher().set_uses_previous(false);
            broker.transport().prefer_current_secret();
            tracing::info!("switched to the new cluster secret");

            // Re-encrypt the stored URIs at once, since a script may remove the previous secret before the next
            // periodic pass. That pass retries if this attempt fails.
            let view = broker.metadata().projections().load();
            if let Ok(parameters @ 1..) = broker.parameters().encrypt_outdated(&view).await {
                tracing::info!(parameters, "encrypted stored URIs");
            }
            return;
        }
        drop(broker);
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn ask(broker: &Broker, peer: NodeId) -> Option<Fingerprints> {
    FINGERPRINTS.ask(broker.transport(), peer, &(), INTERVAL).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_new_secret_is_used_once_no_peer_needs_the_old_one() {
        let node =
            |current: &str, previous: Option<&str>| Fingerprints::new(current.as_bytes(), previous.map(str::as_bytes));
        let both = node("new", Some("old"));

        assert!(both.is_adopted_by(&[]));
        assert!(both.is_adopted_by(&[Some(both), Some(both)]));
        assert!(both.is_adopted_by(&[Some(node("new", None)), None]));
        assert!(!both.is_adopted_by(&[Some(both), None]));
        assert!(!both.is_adopted_by(&[Some(both), Some(node("old", None))]));
        // These two would undo each other's encryption for ever.
        assert!(!both.is_adopted_by(&[Some(node("old", Some("new")))]));
    }
}
