//! What a scrape asks for.

use regex::{Regex, RegexBuilder};
use warren_management::metrics::page::{Column, Page, Row, labels};
use warren_metastore::pcre;

/// Bytes of a `queue` pattern, and of its compiled form.
const MAX_PATTERN: usize = 2000;
const MAX_COMPILED: usize = 1 << 20;

/// The families of the detailed endpoint that describe only the node.
const NODE_FAMILIES: [&str; 5] = [
    "node_metrics",
    "node_coarse_metrics",
    "node_persister_metrics",
    "connection_churn_metrics",
    "auth_attempt_metrics",
];

#[derive(Debug, thiserror::Error)]
pub enum BadQuery {
    #[error("queue: give one pattern of at most {MAX_PATTERN} bytes")]
    TooMuch,
    #[error("queue: {0}")]
    Pattern(#[from] regex::Error),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Registry {
    Aggregated,
    PerObject,
    Detailed,
    Memory,
    Health,
}

impl Registry {
    pub fn name(self) -> &'static str {
        match self {
            Registry::Aggregated => "aggregated",
            Registry::PerObject => "per-object",
            Registry::Detailed => "detailed",
            Registry::Memory => "memory-breakdown",
            Registry::Health => "health",
        }
    }
}

pub struct Selection {
    pub registry: Registry,
    families: Vec<String>,
    vhosts: Vec<String>,
    queues: Option<Regex>,
}

impl Selection {
    /// Only the detailed endpoint has parameters.
    pub fn parse(registry: Registry, query: &str) -> Result<Self, BadQuery> {
        let mut selection = Selection { registry, families: Vec::new(), vhosts: Vec::new(), queues: None };
        for (name, value) in url::form_urlencoded::parse(query.as_bytes()).filter(|_| registry == Registry::Detailed) {
            match &*name {
                "family" => selection.families.push(value.into_owned()),
                "vhost" => selection.vhosts.push(value.into_owned()),
                "queue" if selection.queues.is_some() || value.len() > MAX_PATTERN => return Err(BadQuery::TooMuch),
                "queue" => {
                    let build = |pattern: &str| RegexBuilder::new(pattern).size_limit(MAX_COMPILED).build();
                    selection.queues = Some(pcre::compile_filter(&value, build)?);
                }
                _ => {}
            }
        }
        Ok(selection)
    }

    /// Whether the page can name queues, exchanges or clients.
    pub fn has_names(&self) -> bool {
        match self.registry {
            Registry::Aggregated | Registry::Memory | Registry::Health => false,
            Registry::PerObject => true,
            Registry::Detailed => self.families.iter().any(|family| !NODE_FAMILIES.contains(&family.as_str())),
        }
    }

    pub fn is_aggregated(&self) -> bool {
        self.registry == Registry::Aggregated
    }

    pub fn has_family(&self, family: &str) -> bool {
        self.registry != Registry::Detailed || self.families.iter().any(|name| name == family)
    }

    pub fn has_vhost(&self, vhost: &str) -> bool {
        self.vhosts.is_empty() || self.vhosts.iter().any(|name| name == vhost)
    }

    pub fn has_queue(&self, vhost: &str, name: &str) -> bool {
        self.has_vhost(vhost) && self.queues.as_ref().is_none_or(|pattern| pattern.is_match(name))
    }

    /// An object's labels. Sums have none, which saves formatting them.
    pub fn labels(&self, pairs: &[(&str, &str)]) -> String {
        if self.is_aggregated() { String::new() } else { labels(pairs) }
    }

    /// Writes a family if it is selected: as sums, or by object.
    pub fn write<T>(&self, page: &mut Page, family: &str, columns: &[Column<T>], rows: &[Row<T>]) {
        if self.is_aggregated() {
            page.sums(columns, rows);
        } else if self.has_family(family) {
            page.table(columns, rows);
        }
    }
}
