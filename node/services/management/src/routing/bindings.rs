//! Finds the bindings that caused a routing hop, and the bindings that came closest to matching. The router's tables
//! keep neither.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_broker::field_json::encoded;
use warren_broker::symptoms::quoted;
use warren_metastore::projections::{ExchangeView, VhostView, topic_matches};
use warren_metastore::records::{Binding, DestinationKind, ExchangeKind};
use warren_metastore::tree::Tree;
use warren_proto::amqp091::{FieldTable, PropertiesRef};

/// The most bindings and queue names that one explanation reads. Past this limit the route is still exact, but its
/// bindings are no longer named.
const MAX_READ: usize = 20_000;
/// Bindings that are named for one hop or one miss.
const MAX_NAMED: usize = 3;
/// Bytes of a binding's arguments that are shown.
const MAX_ARGUMENT_BYTES: usize = 200;
/// Bytes of a key that are compared, since an edit distance takes quadratic time.
const COMPARED_BYTES: usize = 64;

/// A binding that does not match: its description, and the kind and name of its destination.
pub(super) type Miss = (String, DestinationKind, String);

pub(super) struct Bindings<'a> {
    tree: &'a Tree,
    vhost: &'a str,
    headers: PropertiesRef<'a>,
    by_exchange: BTreeMap<Arc<str>, Arc<[Binding]>>,
    /// How many more bindings or queue names may be read, out of [`MAX_READ`].
    budget: usize,
}

impl<'a> Bindings<'a> {
    pub fn new(tree: &'a Tree, vhost: &'a str, headers: PropertiesRef<'a>) -> Self {
        Bindings { tree, vhost, headers, by_exchange: BTreeMap::new(), budget: MAX_READ }
    }

    fn of(&mut self, exchange: &ExchangeView) -> Arc<[Binding]> {
        let name = &exchange.record().name;
        if let Some(known) = self.by_exchange.get(name) {
            return Arc::clone(known);
        }

        let nodes = Binding::first_from(self.tree, self.vhost, name, self.budget);
        let all = nodes.iter().flat_map(|node| node.list(self.tree).unwrap_or_default());
        let all: Arc<[Binding]> = all.take(self.budget).collect();
        self.budget -= all.len();
        self.by_exchange.insert(Arc::clone(name), Arc::clone(&all));
        all
    }

    /// The bindings by which the router reached a destination.
    pub fn matching(&mut self, exchange: &ExchangeView, kind: DestinationKind, to: &str, keys: &[&[u8]]) -> String {
        let all = self.of(exchange);
        let routing = exchange.record().routing_kind();
        let matches = |binding: &&Binding| match *routing {
            ExchangeKind::Direct => keys.contains(&&*binding.key),
            ExchangeKind::Topic => keys.iter().any(|key| topic_matches(&binding.key, key)),
            _ => true,
        };
        let between = all.iter().filter(|binding| binding.destination_kind == kind && *binding.destination == *to);
        let named: Vec<String> = between.filter(matches).take(MAX_NAMED).map(label).collect();

        match (&*routing, named.as_slice()) {
            (ExchangeKind::Fanout, _) | (_, []) => "binding".to_owned(),
            (_, [one]) => format!("binding {one}"),
            (ExchangeKind::Direct | ExchangeKind::Topic, _) => format!("bindings {}", named.join(", ")),
            _ => format!("one of its bindings, such as {}", named.join(", ")),
        }
    }

    /// The bindings that come closest to matching.
    pub fn nearest(&mut self, exchange: &ExchangeView, key: &[u8]) -> Vec<Miss> {
        let all = self.of(exchange);
        let by_headers = *exchange.record().routing_kind() == ExchangeKind::Headers;
        let mut ranked: Vec<&Binding> = all.iter().collect();
        ranked.sort_by_cached_key(|binding| {
            if by_headers { self.unmet_headers(binding).len() } else { distance(&binding.key, key) }
        });

        let miss = |binding: &Binding| {
            let mut unmet = if by_headers { self.unmet_headers(binding) } else { Vec::new() };
            unmet.truncate(MAX_NAMED);
            let why = if unmet.is_empty() { String::new() } else { format!(" (differs in {})", unmet.join(", ")) };
            (
                format!("no match: binding {}{why}", label(binding)),
                binding.destination_kind,
                binding.destination.to_string(),
            )
        };
        ranked.into_iter().take(MAX_NAMED).map(miss).collect()
    }

    /// The queue names that come closest to `key`, for the default exchange, which routes by queue name.
    pub fn nearest_queues(&mut self, vhost: &VhostView, key: &[u8]) -> Vec<Miss> {
        let names = vhost.queues().take(self.budget).map(|queue| &*queue.name);
        let mut ranked: Vec<(usize, &str)> = names.map(|name| (distance(name.as_bytes(), key), name)).collect();
        self.budget -= ranked.len();
        ranked.sort_unstable();

        let miss =
            |(_, name): (usize, &str)| ("no match: queue name".to_owned(), DestinationKind::Queue, name.to_owned());
        ranked.into_iter().take(MAX_NAMED).map(miss).collect()
    }

    /// The quoted names of the headers that a binding asks for and that the message lacks, or has another value of.
    fn unmet_headers(&self, binding: &Binding) -> Vec<String> {
        let arguments = FieldTable::decode_bare(&binding.arguments).unwrap_or_default();
        let with_x =
            arguments.get("x-match").and_then(|mode| mode.as_str()).is_some_and(|mode| mode.ends_with("-with-x"));

        let mut unmet = Vec::new();
        for (name, wanted) in arguments.iter() {
            let is_compared = name != "x-match" && (with_x || !name.starts_with("x-"));
            let header = self.headers.headers().and_then(|headers| headers.get(name));
            if is_compared && !header.is_some_and(|header| wanted.matches(header)) {
                unmet.push(quoted(name.as_bytes()));
            }
        }
        unmet
    }
}

/// A binding's key, its arguments, or both.
fn label(binding: &Binding) -> String {
    if binding.arguments.is_empty() {
        return quoted(&binding.key);
    }
    let arguments = encoded(&binding.arguments).to_string();
    let shown = &arguments[..arguments.floor_char_boundary(MAX_ARGUMENT_BYTES)];
    let more = if shown.len() < arguments.len() { "..." } else { "" };
    if binding.key.is_empty() { format!("{shown}{more}") } else { format!("{} {shown}{more}", quoted(&binding.key)) }
}

/// The edit distance between a routing key and a binding's pattern, after each wildcard is replaced by the key's words
/// at its position.
fn distance(pattern: &[u8], key: &[u8]) -> usize {
    let [pattern, key] = [pattern, key].map(|bytes| String::from_utf8_lossy(&bytes[..bytes.len().min(COMPARED_BYTES)]));
    let pattern: Vec<&str> = pattern.split('.').collect();
    let words: Vec<&str> = key.split('.').collect();

    let mut filled = Vec::new();
    for (at, word) in pattern.iter().enumerate() {
        match *word {
            "*" => filled.push(words.get(filled.len()).copied().unwrap_or("*")),
            "#" => {
                let end = words.len().saturating_sub(pattern.len() - at - 1);
                filled.extend_from_slice(words.get(filled.len()..end).unwrap_or_default());
            }
            literal => filled.push(literal),
        }
    }
    strsim::levenshtein(&filled.join("."), &key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_do_not_count_as_edits() {
        let edits = |pattern: &str| distance(pattern.as_bytes(), b"order.eu.created");
        assert_eq!(["orders.eu.created", "orders.*.created", "orders.#", "#.create"].map(edits), [1; 4]);
        assert!(edits("invoices.#") > 5);
    }
}
