//! What the stream protocol's frontend tells the cluster: its addresses, publishers and subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use slab::Slab;

/// Says whether the frontend is enabled now, which an operator can change.
type IsListening = Box<dyn Fn() -> bool + Send>;

/// An advertised address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// A name or an IP address.
    pub host: String,
    /// The port.
    pub port: u16,
    /// Whether it takes TLS.
    pub tls: bool,
}

/// A publisher or a subscription.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(missing_docs, reason = "named after the columns of listings")]
pub struct ClientInfo {
    pub node: String,
    pub connection_name: String,
    pub peer_host: String,
    pub peer_port: u16,
    pub user: String,
    pub vhost: String,
    pub stream: String,
    #[serde(flatten)]
    pub role: ClientRole,
}

/// The counters of a [`ClientInfo`].
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
#[allow(missing_docs, reason = "named after the columns of listings")]
pub enum ClientRole {
    Publisher {
        publisher_id: u8,
        reference: String,
        published: u64,
        confirmed: u64,
        errored: u64,
    },
    Consumer {
        subscription_id: u8,
        properties: BTreeMap<String, String>,
        active: bool,
        credits: u64,
        consumed: u64,
        offset: u64,
    },
}

type Table = Arc<Mutex<Slab<Arc<Mutex<ClientInfo>>>>>;

/// This node's endpoints, publishers and subscriptions.
#[derive(Default)]
pub struct Clients {
    endpoints: Mutex<Option<(Vec<Endpoint>, IsListening)>>,
    table: Table,
}

impl Clients {
    /// Sets the endpoints, which are advertised only while the plugin is enabled.
    pub fn advertise(&self, endpoints: Vec<Endpoint>, is_listening: IsListening) {
        *self.endpoints.lock() = Some((endpoints, is_listening));
    }

    /// The endpoints.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        match &*self.endpoints.lock() {
            Some((endpoints, is_listening)) if is_listening() => endpoints.clone(),
            _ => Vec::new(),
        }
    }

    /// Lists a client until the result is dropped.
    pub fn add(&self, info: ClientInfo) -> ListedClient {
        let info = Arc::new(Mutex::new(info));
        let key = self.table.lock().insert(Arc::clone(&info));
        ListedClient { table: Arc::clone(&self.table), key, info }
    }

    /// All that are listed.
    pub fn list(&self) -> Vec<ClientInfo> {
        self.table.lock().iter().map(|(_, info)| info.lock().clone()).collect()
    }
}

/// A row of [`Clients::list`].
pub struct ListedClient {
    table: Table,
    key: usize,
    info: Arc<Mutex<ClientInfo>>,
}

impl ListedClient {
    /// The row, to update it.
    pub fn lock(&self) -> MutexGuard<'_, ClientInfo> {
        self.info.lock()
    }
}

impl Drop for ListedClient {
    fn drop(&mut self) {
        self.table.lock().remove(self.key);
    }
}
