//! State that a virtual host has only while somebody uses it.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// One shared `T` for each virtual host.
pub struct PerVhost<T>(Mutex<Table<T>>);

struct Table<T> {
    entries: BTreeMap<Box<str>, Weak<T>>,
    /// The length at which dead entries are removed. It doubles, so that a new entry takes constant work on average.
    prune_at: usize,
}

impl<T> Default for PerVhost<T> {
    fn default() -> Self {
        PerVhost(Mutex::new(Table { entries: BTreeMap::new(), prune_at: 0 }))
    }
}

impl<T> PerVhost<T> {
    /// The state that others hold for `vhost`, or else a `new` one.
    pub fn get_or_insert_with(&self, vhost: &str, new: impl FnOnce() -> T) -> Arc<T> {
        let mut table = self.0.lock();
        if let Some(state) = table.entries.get(vhost).and_then(Weak::upgrade) {
            return state;
        }

        let state = Arc::new(new());
        table.entries.insert(vhost.into(), Arc::downgrade(&state));
        if table.entries.len() >= table.prune_at {
            table.entries.retain(|_, state| state.strong_count() > 0);
            table.prune_at = 2 * table.entries.len();
        }
        state
    }
}
