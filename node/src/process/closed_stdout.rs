//! Notices that the process was started without a standard output, as by `>&-`.
//!
//! Rust's runtime opens `/dev/null` in its place before `main`. From then on all writes succeed, and nothing tells it
//! from a caller's own `/dev/null`.
#![allow(unsafe_code, reason = "only a constructor runs before Rust's runtime")]

use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Mode, OFlags, open};

static WAS_CLOSED: AtomicBool = AtomicBool::new(false);

// SAFETY: the section holds pointers to C functions, and this one needs nothing of the runtime.
#[used]
#[cfg_attr(target_os = "linux", unsafe(link_section = ".init_array"))]
static CONSTRUCTOR: extern "C" fn() = probe;

extern "C" fn probe() {
    // A new file gets the lowest free descriptor, which is 1 if standard output is closed. Open two files, since the
    // first gets 0 if standard input is closed as well.
    let files = [(); 2].map(|()| open(c"/dev/null", OFlags::RDONLY, Mode::empty()));
    WAS_CLOSED.store(files.iter().flatten().any(|file| file.as_raw_fd() == 1), Ordering::Relaxed);
}

/// Whether what is written to standard output goes nowhere, although the caller did not ask for that.
pub fn was_closed() -> bool {
    WAS_CLOSED.load(Ordering::Relaxed)
}
