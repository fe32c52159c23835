//! Running a test in a network namespace of its own.

use std::process::Command;

const ISOLATED: &str = "WARREN_TEST_ISOLATED";

/// Runs the current test again in a new network namespace, where it calls `body`.
/// Fails if [namespaces are refused](crate::namespaces_are_refused).
pub fn isolated(body: fn()) {
    if std::env::var_os(ISOLATED).is_some() {
        return body();
    }
    let output = Command::new("unshare")
        .args(["-Urn", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"])
        .arg(std::env::current_exe().expect("a test knows its executable"))
        .args(["--exact", std::thread::current().name().expect("a test's thread has its name")])
        .env(ISOLATED, "1")
        .output()
        .expect("unshare can be run");
    let (out, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && out.contains("1 passed"), "{out}{errors}");
}
