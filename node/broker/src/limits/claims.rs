//! The client identifiers that connections of this node have to themselves.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

/// How long a newcomer waits for the connection that it replaces to end its sessions and delete its exclusive queues.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(4);

/// A virtual host and a client identifier.
type Key = (String, String);

/// What a new connection wants if another one has its client identifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnConflict {
    /// To be refused.
    Refuse,
    /// To have the other connection closed, if it is of the same user.
    Replace,
}

#[derive(Debug)]
struct Holder {
    user: String,
    /// Set to true to close the connection. The channel closes when the connection has released its claim.
    is_replaced: watch::Sender<bool>,
}

/// The claims of this node's connections.
#[derive(Debug, Default)]
pub(super) struct Claims(Mutex<BTreeMap<Key, Holder>>);

impl Claims {
    /// Claims an identifier on this node. `None` if a connection of this node has it.
    pub fn insert(self: &Arc<Self>, vhost: &str, client: &str, user: &str) -> Option<ClientClaim> {
        let key = (vhost.to_owned(), client.to_owned());
        let mut holders = self.0.lock();
        let Entry::Vacant(free) = holders.entry(key.clone()) else { return None };

        let (sender, is_replaced) = watch::channel(false);
        free.insert(Holder { user: user.to_owned(), is_replaced: sender });
        Some(ClientClaim { claims: Arc::clone(self), key, is_replaced })
    }

    /// Whether a connection of this node has the identifier.
    pub fn contains(&self, vhost: &str, client: &str) -> bool {
        self.0.lock().contains_key(&(vhost.to_owned(), client.to_owned()))
    }

    /// Closes this node's connection that has the identifier, and waits until it has let go. Returns false if that
    /// connection belongs to another user, or does not end in time.
    pub async fn evict(&self, vhost: &str, client: &str, user: &str) -> bool {
        let is_replaced = match self.0.lock().get(&(vhost.to_owned(), client.to_owned())) {
            None => return true,
            Some(holder) if holder.user != user => return false,
            Some(holder) => holder.is_replaced.clone(),
        };
        is_replaced.send_replace(true);
        tokio::time::timeout(RELEASE_TIMEOUT, is_replaced.closed()).await.is_ok()
    }
}

/// Keeps other connections from claiming a client identifier, until it is dropped.
#[derive(Debug)]
pub struct ClientClaim {
    claims: Arc<Claims>,
    key: Key,
    is_replaced: watch::Receiver<bool>,
}

impl ClientClaim {
    /// Returns once a newer connection waits for the identifier. The holder must then close. It is cancel safe.
    pub async fn replaced(&mut self) {
        // The sender lives as long as the claim, so this cannot fail.
        let _ = self.is_replaced.wait_for(|is_replaced| *is_replaced).await;
    }
}

impl Drop for ClientClaim {
    fn drop(&mut self) {
        let holder = self.claims.0.lock().remove(&self.key);
        debug_assert!(holder.is_some(), "two connections held one client identifier");
    }
}
