//! A node's access to the operating system: [`time`] and its [`tick`], [`random`] numbers, [`blocking`] work and
//! threads.
//!
//! No other code of a node asks the operating system for these, and `clippy.toml` keeps it so. Files go through
//! `warren-files` and sockets through `warren-net` in the same way.
//!
//! With the feature `simulation`, a thread that enters a `simulation::Host` gets that host's clock and seeded random
//! numbers, and runs blocking work in turn with its other tasks. Without the feature, each function is the plain call.

// This code wraps the system calls that clippy forbids in the rest of the node.
#![allow(clippy::disallowed_methods)]

pub mod blocking;
pub mod process;
pub mod random;
#[cfg(feature = "simulation")]
pub mod simulation;
pub mod tick;
pub mod time;

pub use warren_macros::{SendSync, boxed};

/// Whether the caller runs in the simulation, which has time for checks that walk a component's whole state.
#[inline]
pub fn is_simulated() -> bool {
    #[cfg(feature = "simulation")]
    return simulation::is_active();
    #[cfg(not(feature = "simulation"))]
    false
}
