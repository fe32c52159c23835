//! The operating system's process: its output, exit status, memory and processor.

#[macro_use]
pub mod output;

pub mod allocator;
pub mod closed_stdout;
pub mod exit;
pub mod memory;
pub mod processor;
pub mod status;
