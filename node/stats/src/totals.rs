//! Counters that are specific to one frontend, which defines them itself.

use std::any::Any;
use std::sync::OnceLock;

/// At most one value of each type. It is a list that only grows, so that a lookup takes no lock.
#[derive(Debug, Default)]
pub(super) struct Totals(OnceLock<Box<(Box<dyn Any + Send + Sync>, Totals)>>);

impl Totals {
    pub fn get<T: Default + Send + Sync + 'static>(&self) -> &T {
        let (first, rest) = &**self.0.get_or_init(|| Box::new((Box::new(T::default()), Totals::default())));
        first.downcast_ref().unwrap_or_else(|| rest.get())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;
    use std::sync::atomic::{AtomicU32, AtomicU64};

    use super::*;

    #[test]
    fn each_type_has_one_value() {
        let totals = Totals::default();
        totals.get::<AtomicU32>().fetch_add(1, Relaxed);
        totals.get::<AtomicU64>().fetch_add(5, Relaxed);
        totals.get::<AtomicU32>().fetch_add(1, Relaxed);
        assert_eq!((totals.get::<AtomicU32>().load(Relaxed), totals.get::<AtomicU64>().load(Relaxed)), (2, 5));
    }
}
