//! Compiles `peer/*.proto` into Rust types without needing `protoc`.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

// Reading this variable makes cargo rebuild this code for each clone that shares the target directory. See
// `.cargo/config.toml`.
const _: Option<&str> = option_env!("WARREN_CLONE");

/// Fields that were added to a message after its struct was released. They would break the struct literals of other
/// programs, so only the types in `peer::current` have them.
const LATER_FIELDS: &[(&str, &str)] = &[
    ("ToQueue", "position"),
    ("ConsumerInfo", "exclusive"),
    ("Stats", "purge"),
    ("Stats", "process"),
    ("Stats", "boot"),
    ("Stats", "drops"),
    ("Stats", "results"),
    ("Stats", "result_bytes"),
    ("Command", "withhold"),
    ("Command", "cancel_scheduled"),
    ("Command", "commit"),
    ("Command", "claim_deferred"),
];

/// The messages of [`LATER_FIELDS`], and all that contain one of them.
const EXTENDED_MESSAGES: &[&str] =
    &["BrokerFrame", "BrokerMessage", "ToQueue", "QueueItem", "Command", "ToSession", "Stats", "ConsumerInfo"];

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

    // Generate the module `peer`, which has every message but leaves out `LATER_FIELDS`.
    let mut released = descriptors.clone();
    for message in released.file.iter_mut().flat_map(|file| &mut file.message_type) {
        let name = message.name().to_owned();
        message.field.retain(|field| !LATER_FIELDS.contains(&(name.as_str(), field.name())));
    }
    prost_build::Config::new().bytes(["."]).compile_fds(released)?;

    // `peer::current` has its own types for the extended messages, and shares all others.
    let mut current = prost_build::Config::new();
    for file in descriptors.file.iter().filter(|file| file.package() == "warren.peer") {
        let messages = file.message_type.iter().map(|message| message.name());
        let enums = file.enum_type.iter().map(|enumeration| enumeration.name());
        for name in messages.chain(enums).filter(|name| !EXTENDED_MESSAGES.contains(name)) {
            current.extern_path(format!(".warren.peer.{name}"), format!("crate::peer::{name}"));
        }
    }
    let directory = PathBuf::from(env::var("OUT_DIR")?).join("current");
    fs::create_dir_all(&directory)?;
    current.out_dir(directory).bytes(["."]).compile_fds(descriptors)?;
    Ok(())
}
