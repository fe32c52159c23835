//! Links the C++ library, which RocksDB needs, statically, so that the binary runs on systems older than the builder.
//! Also tells the crate how far it is optimised.

#![allow(clippy::disallowed_methods, reason = "a build script is not part of a node")]

use std::error::Error;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

// Rebuilds this for another clone: see `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

const ARC4RANDOM: &str = "packaging/arc4random.c";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={ARC4RANDOM}");
    println!("cargo::rustc-env=WARREN_OPT_LEVEL={}", env::var("OPT_LEVEL")?);
    if !env::var("TARGET")?.ends_with("-linux-gnu") {
        return Ok(());
    }

    // The compiler prints the bare name of a file that it does not have.
    let compiler = env::var("RUSTC_LINKER").unwrap_or_else(|_| "cc".to_owned());
    let archive = Command::new(&compiler).arg("-print-file-name=libstdc++.a").output()?.stdout;
    if !archive.starts_with(b"/") {
        println!("cargo::warning=libstdc++.a is not installed, so the binary will need this system's libstdc++.so");
        return Ok(());
    }

    let directory = PathBuf::from(env::var("OUT_DIR")?);
    let object = directory.join("arc4random.o");
    // C23, under the name that is also known to the older GCC of Rust's container images.
    let options = ["-std=gnu2x", "-c", "-O2", "-fPIC", ARC4RANDOM, "-o"];
    if !Command::new(&compiler).args(options).arg(&object).status()?.success() {
        return Err(format!("{compiler} failed to compile {ARC4RANDOM}").into());
    }

    // librocksdb-sys passes `-lstdc++`, which `-static-libstdc++` does not affect. The linker searches our directory
    // before the compiler's, and finds this linker script in place of the shared library.
    fs::write(directory.join("libstdc++.so"), format!("INPUT(\"{}\" -l:libstdc++.a)\n", object.display()))?;
    println!("cargo::rustc-link-arg-bins=-L{}", directory.display());
    Ok(())
}
