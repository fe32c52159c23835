//! Entry points through which the fuzz targets in `node/fuzz` reach this crate's private parsers.

use std::path::Path;

use warren_config::secrets::{Scheme, Term};

use super::env_file::EnvFile;
use super::environment::Environment;
use super::plugins::PluginSource;
use super::{Files, Origin, erlang, files, node_name, syntax, value};
use crate::logging::rotation;

const PASSPHRASE: &str = "p";

/// A file in any encoding, read as `rabbitmq-env.conf`, as `enabled_plugins`, and as settings of every type.
pub fn config_file(path: &Path) {
    let Ok(text) = files::read(path) else { return };
    let variable = |name: &str| match name {
        "WARREN_CONF_ENV_FILE" | "WARREN_ENABLED_PLUGINS_FILE" => Some(path.display().to_string()),
        "WARREN_ENABLED_PLUGINS" => Some(text.clone()),
        _ => None,
    };
    let environment = Environment::new(&variable);
    EnvFile::load(None, &environment, &mut Vec::new());

    // `ENABLED_PLUGINS` outranks the file, so read once with the variable and once without it.
    let mut source = PluginSource::new(&Files::default(), &environment);
    let _ = source.read();
    source.variable = None;
    source.load(true, &mut Vec::new(), &mut Vec::new());

    for (_, line) in syntax::lines(&text) {
        let Ok(syntax::Line::Setting(_, text)) = syntax::parse_line(&line, &|name| Ok(name.repeat(2))) else {
            continue;
        };
        let _ = (value::bytes(&text), value::limit(&text), value::number(&text, 1.0), value::listener(&text));
        let _ = (value::milliseconds_or_infinity(&text), value::duration(&text, std::time::Duration::from_secs(1)));
        let _ = rotation::Schedule::parse(&text);
        if let Ok(name) = node_name::NodeName::parse(&text, "host") {
            assert!(name.as_str().ends_with(name.host()));
        }
    }
}

/// Settings in Erlang's terms, read as a file and as arguments, and their translation.
pub fn erlang_terms(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut settings = erlang::parse_file("advanced.config".as_ref(), &text).unwrap_or_default();
    let variable = Origin::Environment("ARGS".to_owned());
    settings.extend(erlang::arguments::parse(&text, &variable, erlang::is_application).unwrap_or_default().0);
    for setting in &settings {
        // Translate once with all keys known, and once with only keys of certain depths, so that parts of the setting
        // are ignored.
        for keys in [&["**"][..], &["*", "*.*.*"]] {
            let translation = erlang::translate(setting, keys);
            for line in &translation.lines {
                let _ = (translation.replaces(line), line.redacted());
                if let Origin::Line(_, number) = line.origin {
                    assert!((1..=text.lines().count()).contains(&number));
                }
            }
        }
    }
}

/// The content of an encrypted value: refused, or a term that survives being encrypted again.
pub fn encrypted_term(payload: &[u8]) {
    let Some(term) = Term::decode(payload) else { return };
    let scheme = Scheme::default();
    assert_eq!(scheme.decrypt(&scheme.encrypt(&term, PASSPHRASE, [0; 32]), PASSPHRASE).ok(), Some(term));
}

/// An encrypted value as it stands in a file, and a term as it is typed.
pub fn encrypted_value(text: &str) {
    let _ = Scheme::default().decrypt(text, PASSPHRASE);
    assert_eq!(Term::parse(text).to_string(), text);
}
