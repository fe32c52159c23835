//! The end of the process.

/// Ends a simulated host's process after `last_words`, by a panic that carries `status`. In a real process it returns.
#[cfg_attr(not(feature = "simulation"), allow(unused_variables))]
pub fn exit_if_simulated<F: FnOnce()>(status: i32, last_words: F) -> F {
    #[cfg(feature = "simulation")]
    if crate::simulation::is_active() {
        last_words();
        std::panic::panic_any(crate::simulation::Exit(status));
    }
    last_words
}
