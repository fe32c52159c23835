//! Compiles `peer/*.proto` into Rust types without needing `protoc`.

use std::error::Error;
use std::fs;
use std::path::PathBuf;

// Reading this variable makes cargo rebuild this code for each clone that shares the target directory. See
// `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=peer");
    let mut files: Vec<PathBuf> = Vec::new();
    for entry in fs::read_dir("peer")? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == "proto") {
            files.push(path);
        }
    }
    // Sort the files, so that the order of the generated items does not depend on the directory listing.
    files.sort();
    let descriptors = protox::compile(&files, ["peer"])?;
    prost_build::Config::new().bytes(["."]).compile_fds(descriptors)?;
    Ok(())
}
