//! The state of each flag, as bits that are read without a lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::registry::{FlagId, Registry};

/// A flag's state on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The new behaviour is in force.
    Enabled,
    /// The old behaviour is in force.
    Disabled,
    /// The old behaviour is in force while a controller enables the flag.
    Changing,
}

/// The states of all flags of a registry.
#[derive(Debug)]
pub struct States {
    registry: Arc<Registry>,
    enabled: Box<[AtomicU64]>,
    changing: Box<[AtomicU64]>,
}

fn place(id: FlagId) -> (usize, u64) {
    (usize::from(id.0 / 64), 1 << (id.0 % 64))
}

impl States {
    /// All off.
    pub fn new(registry: Arc<Registry>) -> Self {
        let words = registry.entries().len().div_ceil(64);
        let zeros = || (0..words).map(|_| AtomicU64::new(0)).collect();
        States { enabled: zeros(), changing: zeros(), registry }
    }

    /// The flags.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// Whether the flag is enabled; a flag that is still changing is not. It costs one atomic load, so it suits the
    /// message path.
    pub fn is_on(&self, id: FlagId) -> bool {
        let (word, bit) = place(id);
        self.enabled[word].load(Ordering::Relaxed) & bit != 0
    }

    /// The flag's state.
    pub fn get(&self, id: FlagId) -> State {
        let (word, bit) = place(id);
        if self.enabled[word].load(Ordering::Acquire) & bit != 0 {
            State::Enabled
        } else if self.changing[word].load(Ordering::Acquire) & bit != 0 {
            State::Changing
        } else {
            State::Disabled
        }
    }

    pub(super) fn set(&self, id: FlagId, state: State) {
        let (word, bit) = place(id);
        let write = |words: &[AtomicU64], on: bool| match on {
            true => words[word].fetch_or(bit, Ordering::AcqRel),
            false => words[word].fetch_and(!bit, Ordering::AcqRel),
        };
        // The new bit is set before the old one is cleared, so the two are never both clear during a change.
        match state {
            State::Enabled => {
                write(&self.enabled, true);
                write(&self.changing, false);
            }
            State::Changing => {
                write(&self.changing, true);
                write(&self.enabled, false);
            }
            State::Disabled => {
                write(&self.enabled, false);
                write(&self.changing, false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::registry::{Entry, Properties, Stability};
    use super::*;

    #[test]
    fn a_flag_that_is_being_decided_is_off() {
        let flags = (0..70).map(|n| Properties::flag(&format!("f{n:02}"), Stability::Stable, ""));
        let entries = flags.map(|properties| Entry { properties, callback: None });
        let registry = Arc::new(Registry::new(entries, []).unwrap());
        let states = States::new(Arc::clone(&registry));
        let id = registry.id("f69").unwrap();
        assert_eq!((states.get(id), states.is_on(id)), (State::Disabled, false));
        states.set(id, State::Changing);
        assert_eq!((states.get(id), states.is_on(id)), (State::Changing, false));
        states.set(id, State::Enabled);
        assert!(states.is_on(id) && !states.is_on(registry.id("f05").unwrap()));
    }
}
