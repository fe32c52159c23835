//! A machine whose clock and random numbers follow from a seed.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Mutex, MutexGuard};

use crate::time::Instant;

/// What the wall clock of a new host shows: the start of 2025.
const START_MS: i64 = 1_735_689_600_000;

thread_local! {
    static CURRENT: RefCell<Option<Arc<Host>>> = const { RefCell::new(None) };
}

/// Whether this thread has entered a [`Host`].
pub fn is_active() -> bool {
    CURRENT.try_with(|current| current.borrow().is_some()).unwrap_or(false)
}

/// The panic payload with which a simulated process exits, and its exit status. The simulation must then drop the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exit(pub i32);

/// One simulated machine. Create and enter it within a single-threaded runtime whose clock is paused.
pub struct Host {
    rng: Mutex<fastrand::Rng>,
    pub(crate) created: Instant,
    wall_at_creation_ms: AtomicI64,
    devices: Mutex<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>,
}

/// Leaves the host when it is dropped.
#[must_use]
pub struct Entered {
    previous: Option<Arc<Host>>,
    /// It must be dropped on the thread that entered.
    thread: PhantomData<*const ()>,
}

impl Host {
    /// A host whose random numbers follow from `seed`.
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Host {
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
            created: Instant::now(),
            wall_at_creation_ms: AtomicI64::new(START_MS),
            devices: Mutex::default(),
        })
    }

    /// The host that this thread has entered.
    pub fn current() -> Option<Arc<Host>> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Makes this the outside world of the calling thread.
    pub fn enter(self: &Arc<Self>) -> Entered {
        Entered { previous: CURRENT.replace(Some(Arc::clone(self))), thread: PhantomData }
    }

    /// Sets the wall clock forward or back.
    pub fn step_wall_clock(&self, by_ms: i64) {
        self.wall_at_creation_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// This host's one `T`, made at the first call. The layers above keep their simulated disk or network here.
    pub fn device<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let mut devices = self.devices.lock();
        let device = devices.entry(TypeId::of::<T>()).or_insert_with(|| Arc::new(T::default()));
        Arc::clone(device).downcast().expect("stored under its own type")
    }

    /// Gives this host a `T` that exists already, such as the disk of the host that it replaces.
    pub fn attach<T: Send + Sync + 'static>(&self, device: Arc<T>) {
        self.devices.lock().insert(TypeId::of::<T>(), device);
    }

    pub(crate) fn rng(&self) -> MutexGuard<'_, fastrand::Rng> {
        self.rng.lock()
    }

    pub(crate) fn wall(&self) -> SystemTime {
        let start_ms = self.wall_at_creation_ms.load(Ordering::Relaxed).max(0) as u64;
        UNIX_EPOCH + Duration::from_millis(start_ms) + self.created.elapsed()
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.previous.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{blocking, random, time};

    fn draws(seed: u64) -> (u64, u64, [u8; 32]) {
        let _entered = Host::new(seed).enter();
        let mut bytes = [0; 32];
        random::fill(&mut bytes).unwrap();
        (random::id(), random::rng().u64(..), bytes)
    }

    #[test]
    fn the_seed_decides_all_random_numbers() {
        assert_eq!(draws(1), draws(1));
        assert_ne!(draws(1), draws(2));
        assert!(!is_active());
    }

    #[tokio::test(start_paused = true)]
    async fn the_wall_clock_follows_virtual_time_and_steps() {
        let host = Host::new(1);
        let _entered = host.enter();
        let began = Instant::now();
        tokio::time::sleep(Duration::from_secs(3600)).await;
        host.step_wall_clock(-1000);
        assert_eq!(time::wall_ms(), START_MS as u64 + 3_599_000);
        assert_eq!(began.elapsed(), Duration::from_secs(3600));
    }

    #[tokio::test(start_paused = true)]
    async fn blocking_work_stays_on_the_simulated_host() {
        let _entered = Host::new(1).enter();
        assert!(blocking::spawn(is_active).await.unwrap());
        assert!(blocking::thread("other", || ()).is_err());
        assert_eq!(blocking::map_in_parallel(vec![1, 2], |n| (n, is_active())), [(1, true), (2, true)]);
    }
}
