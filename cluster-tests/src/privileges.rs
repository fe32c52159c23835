//! Skipping tests that the current user may not run.

use std::io::{self, Write as _};
use std::process::Command;

/// Whether there is a reason to skip the current test. Prints it if so.
pub fn skipped(reason: Option<String>) -> bool {
    let Some(reason) = reason else { return false };
    // `cargo test` hides what a passing test prints with `eprintln`.
    let _ = writeln!(io::stderr(), "SKIPPED {}: {reason}", std::thread::current().name().unwrap_or("test"));
    true
}

/// Why this user cannot have a private network and mounts; `None` if they can. Containers and Ubuntu forbid it by default.
pub fn namespaces_are_refused() -> Option<String> {
    if crate::netns::is_isolated() {
        return None;
    }
    let error = match Command::new("unshare").args(["-Urnm", "ip", "link", "set", "lo", "up"]).output() {
        Ok(output) if output.status.success() => return None,
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Some(format!("needs user namespaces and iproute2: {error}"))
}
