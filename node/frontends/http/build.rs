//! Rebuilds the crate when a file of the embedded web UI changes.

// Reading this variable makes Cargo rebuild the script for another clone of the repository: see `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

fn main() {
    println!("cargo::rerun-if-changed=ui/public");
}
