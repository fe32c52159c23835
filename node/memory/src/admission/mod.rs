//! Admission control: a flood of publishes waits at its own connections, and not inside the cluster.
//!
//! Once a publish has left its session, the Raft shards, the peer lanes and the log all work first come, first served.
//! So a publish waits for all that is in flight, whoever sent it. Each virtual host therefore has a *window* on each
//! node, which keeps only as much in flight as the cluster finishes in a few milliseconds. Its sessions take turns at
//! that window, and the connection of a waiting session stops reading.
//!
//! Windows share no state, neither between virtual hosts nor between nodes. The module `window` says why they are fair
//! anyway.

mod window;

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

pub use window::{TenantWindow, Waiter};

/// The windows of one node, by virtual host. A window lasts as long as a session that has used it.
#[derive(Default)]
pub struct TenantWindows(Mutex<FxHashMap<Arc<str>, Weak<Mutex<TenantWindow>>>>);

impl TenantWindows {
    /// The window of a virtual host, which is created if no session holds one.
    pub fn of(&self, vhost: &Arc<str>) -> Arc<Mutex<TenantWindow>> {
        let mut windows = self.0.lock();
        if let Some(window) = windows.get(vhost).and_then(Weak::upgrade) {
            return window;
        }

        windows.retain(|_, window| window.strong_count() > 0);
        let window = Arc::new(Mutex::new(TenantWindow::new(warren_env::time::Instant::now())));
        windows.insert(Arc::clone(vhost), Arc::downgrade(&window));
        window
    }
}
