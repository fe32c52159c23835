//! Rebuilds the crate when a file of the embedded web UI changes.

// Rebuilds this for another clone: see `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

fn main() {
    println!("cargo::rerun-if-changed=ui/public");
}
