//! Configuration files in any encoding, with each value read as every type.

#![no_main]

#[allow(dead_code)]
#[path = "../../src/encoding.rs"]
mod encoding;
#[allow(dead_code)]
#[path = "../../src/config/env_file.rs"]
mod env_file;
#[allow(dead_code)]
#[path = "../../src/config/environment.rs"]
mod environment;
#[allow(dead_code)]
#[path = "../../src/log_rotation.rs"]
mod log_rotation;
#[allow(dead_code)]
#[path = "../../src/config/node_name.rs"]
mod node_name;
#[allow(dead_code)]
#[path = "../../src/config/problem.rs"]
mod problem;
#[allow(dead_code)]
#[path = "../../src/config/syntax.rs"]
mod syntax;
#[allow(dead_code)]
#[path = "../../src/config/value.rs"]
mod value;

use problem::{Origin, Problem};

/// Replaces the file system for `env_file`: a file's content is its path.
mod files {
    use std::path::Path;

    pub fn may_exist(_: &Path) -> bool {
        true
    }

    pub fn read(path: &Path) -> Result<String, String> {
        Ok(path.display().to_string())
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Ok(bytes) = encoding::to_utf8(data.to_vec()) else { return };
    let text = String::from_utf8_lossy(&bytes);
    let variable = |name: &str| (name == "WARREN_CONF_ENV_FILE").then(|| text.to_string());
    env_file::EnvFile::load(None, &environment::Environment::new(&variable), &mut Vec::new(), &mut Vec::new());
    for line in text.lines() {
        let Ok(syntax::Line::Setting(_, text)) = syntax::parse_line(line, &|name| Ok(name.repeat(2))) else { continue };
        let _ = (value::bytes(&text), value::limit(&text), value::number(&text, 1.0), value::listener(&text));
        let _ = (value::milliseconds_or_infinity(&text), value::duration(&text, std::time::Duration::from_secs(1)));
        let _ = log_rotation::Schedule::parse(&text);
        if let Ok(name) = node_name::NodeName::parse(&text, "host") {
            assert!(name.as_str().ends_with(name.host()));
        }
    }
});
