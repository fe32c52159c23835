//! Compiles the expressions of permissions when they are first needed, and keeps the latest ones.
//!
//! A compiled expression takes tens of kilobytes, and a fleet has one for each device. The cache never affects which
//! names match, so one serves the whole process.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, Weak};

use super::permission::ResourcePattern;

/// The [estimated](estimated_bytes) memory of the patterns that only the cache keeps alive, at most.
const MAX_BYTES: usize = 12 << 20;

static CACHE: LazyLock<Mutex<Cache>> = LazyLock::new(Mutex::default);

/// The compiled form of `expression`, shared with all who still hold it.
pub(super) fn compiled(expression: &str) -> Arc<ResourcePattern> {
    let cache = || CACHE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(pattern) = cache().get(expression) {
        return pattern;
    }

    // Compile without the lock, since that can take milliseconds.
    let pattern = Arc::new(ResourcePattern::new(expression));
    cache().insert(expression, &pattern);
    pattern
}

/// A typical pattern with the scratch space of its searches. The `regex` crate does not report its memory.
fn estimated_bytes(expression: &str) -> usize {
    (40 << 10) + 256 * expression.len()
}

#[derive(Default)]
struct Cache {
    /// Also finds a pattern that has left `kept` while a connection holds it.
    by_expression: BTreeMap<Box<str>, Weak<ResourcePattern>>,
    /// The length of `by_expression` at which its dead entries are removed.
    prune_at: usize,
    /// Patterns and their sizes, oldest first.
    kept: VecDeque<(Arc<ResourcePattern>, usize)>,
    kept_bytes: usize,
}

impl Cache {
    fn get(&self, expression: &str) -> Option<Arc<ResourcePattern>> {
        self.by_expression.get(expression)?.upgrade()
    }

    fn insert(&mut self, expression: &str, pattern: &Arc<ResourcePattern>) {
        let bytes = estimated_bytes(expression);
        self.kept.push_back((Arc::clone(pattern), bytes));
        self.kept_bytes += bytes;
        while self.kept_bytes > MAX_BYTES
            && let Some((_, freed)) = self.kept.pop_front()
        {
            self.kept_bytes -= freed;
        }

        self.by_expression.insert(expression.into(), Arc::downgrade(pattern));
        if self.by_expression.len() >= self.prune_at {
            self.by_expression.retain(|_, pattern| pattern.strong_count() > 0);
            self.prune_at = 2 * self.by_expression.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fleet_evicts_only_the_patterns_that_nobody_holds() {
        let mut cache = Cache::default();
        let held = Arc::new(ResourcePattern::Everything);
        cache.insert("held", &held);
        for device in 0..10_000 {
            cache.insert(&device.to_string(), &Arc::new(ResourcePattern::Nothing));
        }

        assert!(cache.get("held").is_some() && cache.get("9999").is_some() && cache.get("0").is_none());
        assert!(cache.by_expression.len() <= 2 * MAX_BYTES / estimated_bytes(""));
    }
}
