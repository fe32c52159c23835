//! Clones share a target directory, and must not run each other's builds: see `.cargo/config.toml`.

use std::process::Command;

use serde_json::Value;

#[test]
fn each_build_script_and_each_crate_at_the_bottom_is_rebuilt_for_another_clone() {
    let output = Command::new(env!("CARGO")).args(["metadata", "--no-deps", "--format-version=1"]).output().unwrap();
    let workspace: Value = serde_json::from_slice(&output.stdout).unwrap();

    let mut roots = Vec::new();
    for package in workspace["packages"].as_array().unwrap() {
        let is_own = |dependency: &Value| dependency["path"].is_string() && dependency["optional"] == false;
        let mut dependencies = package["dependencies"].as_array().unwrap().iter();
        let is_at_the_bottom = !dependencies.any(|dependency| is_own(dependency) && dependency["kind"].is_null());
        for target in package["targets"].as_array().unwrap() {
            let kind = target["kind"][0].as_str().unwrap();
            if kind == "custom-build" || (is_at_the_bottom && ["lib", "proc-macro", "bin"].contains(&kind)) {
                roots.push(target["src_path"].as_str().unwrap());
            }
        }
    }

    assert!(!roots.is_empty());
    roots.retain(|path| !std::fs::read_to_string(path).unwrap().contains("option_env!(\"WARREN_CLONE\")"));
    assert_eq!(roots, [""; 0]);
}
