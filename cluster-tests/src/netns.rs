//! Running a test in a network namespace of its own.

use std::process::{Command, Stdio};

const ISOLATED: &str = "WARREN_TEST_ISOLATED";

/// Whether this process was started by [`isolated`].
fn is_isolated() -> bool {
    std::env::var_os(ISOLATED).is_some()
}

/// Whether [`isolated`] works here. Containers and Ubuntu forbid user namespaces by default.
pub fn can_isolate() -> bool {
    let probe = || Command::new("unshare").args(["-Urnm", "ip", "link", "set", "lo", "up"]).output();
    is_isolated() || probe().is_ok_and(|output| output.status.success())
}

/// Runs the current test again in a new network namespace, where it calls `body`.
/// Fails where user namespaces are forbidden.
pub fn isolated(body: fn()) {
    if is_isolated() {
        return body();
    }
    let output = Command::new("unshare")
        .args(["-Urn", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"])
        .arg(std::env::current_exe().expect("a test knows its executable"))
        .args(["--nocapture", "--exact", std::thread::current().name().expect("a test's thread has its name")])
        .env(ISOLATED, "1")
        .stderr(Stdio::inherit())
        .output()
        .expect("unshare can be run");
    let out = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && out.contains("1 passed"), "{out}");
}
