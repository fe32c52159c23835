//! Settings in Erlang's terms: `advanced.config`, `rabbitmq.config` and `-app key value` arguments.

pub mod arguments;

use std::path::Path;

use warren_terms::Term;

use crate::problem::{Origin, Problem};

/// One key of one application.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The application, such as `rabbit`.
    pub app: String,
    /// The key within the application, such as `heartbeat`.
    pub key: String,
    /// The key's value.
    pub term: Term,
    /// The file or the variable.
    source: Origin,
}

impl Setting {
    /// `app.key`.
    pub fn name(&self) -> String {
        format!("{}.{}", self.app, self.key)
    }

    /// Where its value begins.
    pub fn origin(&self) -> Origin {
        self.origin_of(&self.term)
    }

    /// Where a part of its value begins.
    pub fn origin_of(&self, term: &Term) -> Origin {
        match &self.source {
            Origin::File(file) => Origin::line(file, term.line),
            source => source.clone(),
        }
    }
}

/// Whether a file holds terms. No `key = value` line begins as they do.
pub fn is_terms(file: &Path, text: &str) -> bool {
    file.extension().is_some_and(|extension| extension == "config") || text.trim_start().starts_with(['[', '%'])
}

/// The settings of a file such as `[{rabbit, [{heartbeat, 30}]}].`
pub fn parse_file(file: &Path, text: &str) -> Result<Vec<Setting>, Problem> {
    let wrong = |line: usize, text: &str| Problem::new(Origin::line(file, line), text);
    let top = warren_terms::parse(text).map_err(|error| wrong(error.line, &format!("invalid Erlang term: {error}")))?;
    let Some(top) = top else { return Ok(Vec::new()) };
    let shape = "expected the form `[{rabbit, [{key, value}]}].`";
    let mut settings = Vec::new();
    let mut apps = std::collections::BTreeSet::new();
    for section in top.list().ok_or_else(|| wrong(top.line, shape))? {
        let (app, entries) = section.pair().ok_or_else(|| wrong(section.line, shape))?;
        // Refuse a second section for one application. RabbitMQ ignores the first, but the file's author may expect it
        // to apply.
        if apps.contains(app) {
            let text = format!("`{app}` has two sections, of which RabbitMQ reads only the last: merge them");
            return Err(wrong(section.line, &text));
        }
        for entry in entries.list().ok_or_else(|| wrong(entries.line, shape))? {
            let (key, term) = entry.pair().ok_or_else(|| wrong(entry.line, "expected `{key, value}`"))?;
            let source = Origin::File(file.to_owned());
            settings.push(Setting { app: app.to_owned(), key: key.to_owned(), term: term.clone(), source });
            apps.insert(app);
        }
    }
    Ok(settings)
}
