//! The addresses of the other nodes, saved in `$DATA/contacts.json` for a start at which the metadata is lost or not
//! yet readable.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LocalMember;
use super::formation::Peer;
use super::identity_file::IdentityError;
use super::reset_or_join::write;

const CONTACTS: &str = "contacts.json";

/// The saved nodes. A missing or unreadable file counts as empty.
pub fn contacts(data: &Path) -> Vec<Peer> {
    let bytes = warren_files::read(data.join(CONTACTS)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Returns the `stored` peers. If `configured` has a different address for a peer, that entry is inserted before the
/// stored one.
pub fn configured_first(stored: Vec<Peer>, configured: &[Peer]) -> Vec<Peer> {
    let mut peers = Vec::new();
    for peer in stored {
        peers.extend(configured.iter().find(|other| other.name == peer.name && other.address != peer.address).cloned());
        peers.push(peer);
    }
    peers
}

/// Whether a node without a cluster was reset. A reset leaves a contacts file with an empty list, while a new data
/// directory has no such file.
pub fn was_reset(data: &Path) -> bool {
    warren_files::exists(data.join(CONTACTS))
}

/// Leaves a new data directory as a reset would. Its node then forms a cluster of its own at once, instead of waiting
/// for the call of a cluster that it may have belonged to.
pub fn mark_as_reset(data: &Path) -> Result<(), IdentityError> {
    store_contacts(data, &[])
}

/// Replaces the saved nodes.
pub(super) fn store_contacts(data: &Path, contacts: &[Peer]) -> Result<(), IdentityError> {
    write(data, CONTACTS, &contacts)
}

/// Updates the file whenever the nodes change. Start it only once the metadata is current, or log replay would save
/// outdated addresses.
#[warren_env::boxed]
pub async fn keep(member: Arc<LocalMember>, data: PathBuf) {
    let mut changes = member.metadata.nodes_changed();
    while save(data.clone(), member.peers()).await.is_ok() && changes.changed().await.is_ok() {}
}

fn save(data: PathBuf, nodes: Vec<Peer>) -> tokio::task::JoinHandle<()> {
    warren_env::blocking::spawn(move || {
        if contacts(&data) != nodes
            && let Err(error) = store_contacts(&data, &nodes)
        {
            tracing::warn!(%error, "failed to save peer addresses");
        }
    })
}
