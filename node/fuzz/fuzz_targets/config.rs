//! Configuration files in any encoding, with each value read as every type, `rabbitmq-env.conf` and `enabled_plugins`.

#![no_main]

// `enabled_plugins` imports `plugins` from the broker.
extern crate self as warren_broker;

#[allow(dead_code)]
#[path = "../../src/config/plugins.rs"]
mod enabled_plugins;
#[allow(dead_code)]
#[path = "../../src/encoding.rs"]
mod encoding;
#[allow(dead_code)]
#[path = "../../src/config/env_file.rs"]
mod env_file;
#[allow(dead_code)]
#[path = "../../src/config/environment.rs"]
mod environment;
#[allow(dead_code, unused_imports)]
#[path = "../../src/config/erlang/mod.rs"]
mod erlang;
#[allow(dead_code)]
#[path = "../../src/log_rotation.rs"]
mod log_rotation;
#[allow(dead_code)]
#[path = "../../src/config/node_name.rs"]
mod node_name;
#[allow(dead_code)]
#[path = "../../src/config/pattern.rs"]
mod pattern;
#[allow(dead_code)]
#[path = "../../broker/src/plugins.rs"]
mod plugins;
#[allow(dead_code)]
#[path = "../../src/config/problem.rs"]
mod problem;
#[allow(dead_code)]
#[path = "../../src/config/section.rs"]
mod section;
#[allow(dead_code)]
#[path = "../../src/config/syntax.rs"]
mod syntax;
#[allow(dead_code)]
#[path = "../../src/config/value.rs"]
mod value;
#[allow(dead_code)]
#[path = "../../src/config/variables.rs"]
mod variables;

use files::Files;
use problem::{Origin, Problem};

/// Replaces the file system: a file's content is its path.
mod files {
    use std::path::{Path, PathBuf};

    pub use self::read as read_terms;
    use crate::Problem;
    use crate::environment::Environment;
    use crate::syntax::Assignment;

    #[derive(Default)]
    pub struct Files {
        pub directories: Vec<PathBuf>,
        pub home: PathBuf,
        pub assignments: Vec<Assignment>,
    }

    impl Files {
        pub fn load(_: &Path, _: &(), _: &Environment<'_>, _: &mut Vec<Problem>) -> Self {
            Files::default()
        }

        pub fn translate(&mut self, _: &Environment<'_>, _: bool, _: &mut ()) {}
    }

    pub fn locate(_: &Path, _: &(), _: &Environment<'_>) -> (Option<PathBuf>, Option<PathBuf>) {
        (None, None)
    }

    pub fn may_exist(_: &Path) -> bool {
        true
    }

    pub fn read(path: &Path) -> std::io::Result<String> {
        Ok(path.display().to_string())
    }
}

/// Replaces the descriptions of the frontends, which need the broker.
mod frontends {
    use crate::erlang::Shape;
    use crate::section::Section;

    static SECTION: Section = Section {
        plugin: "rabbitmq_mqtt",
        prefix: "mqtt",
        enables_plugin: true,
        renamed: &[("tcp_listeners", "mqtt.listeners.tcp")],
        shapes: &[("mqtt.listeners.tcp", Shape::Listeners)],
    };

    pub fn sections() -> impl Iterator<Item = &'static Section> {
        std::iter::once(&SECTION)
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let Ok(bytes) = encoding::to_utf8(data.to_vec()) else { return };
    let text = String::from_utf8_lossy(&bytes);
    let names = ["WARREN_CONF_ENV_FILE", "WARREN_ENABLED_PLUGINS"];
    let variable = |name: &str| names.contains(&name).then(|| text.to_string());
    let environment = environment::Environment::new(&variable);
    env_file::EnvFile::load(None, &environment, &mut Vec::new());
    let mut source = enabled_plugins::PluginSource::new(&Files::default(), &environment);
    let _ = source.read();
    (source.variable, source.file) = (None, text.to_string().into());
    source.load(true, &mut Vec::new(), &mut Vec::new());
    for (_, line) in syntax::lines(&text) {
        let Ok(syntax::Line::Setting(_, text)) = syntax::parse_line(&line, &|name| Ok(name.repeat(2))) else {
            continue;
        };
        let _ = (value::bytes(&text), value::limit(&text), value::number(&text, 1.0), value::listener(&text));
        let _ = (value::milliseconds_or_infinity(&text), value::duration(&text, std::time::Duration::from_secs(1)));
        let _ = log_rotation::Schedule::parse(&text);
        if let Ok(name) = node_name::NodeName::parse(&text, "host") {
            assert!(name.as_str().ends_with(name.host()));
        }
    }
});
