//! Lets a simulation shrink segments, caches, log tails and buffers, so that a run of seconds reaches limits that
//! otherwise take gigabytes of traffic.

use warren_env::simulation::Host;
pub use warren_queue_host::queue::group::CheckpointConfig;

/// Changes settings of the type `T` on the simulated host that it is attached to.
pub struct Tuning<T>(pub Box<dyn Fn(&mut T) + Send + Sync>);

impl<T> Default for Tuning<T> {
    fn default() -> Self {
        Tuning(Box::new(|_| ()))
    }
}

pub(super) fn tune<T: 'static>(mut settings: T) -> T {
    if let Some(host) = Host::current() {
        (host.device::<Tuning<T>>().0)(&mut settings);
    }
    settings
}
