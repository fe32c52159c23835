//! From one Erlang setting to `key = value` lines.

use std::collections::BTreeMap;

use warren_net::TlsAcceptor;
use warren_terms::{Term, Value};

use super::key_mapping::{self, Shape};
use super::{Assignment, Problem, Setting, pattern, shovels, signing_keys};

/// A part of a setting that no key reads.
#[derive(Debug)]
pub struct Ignored {
    /// Its application and path.
    pub path: Vec<String>,
    /// The line that it would be. The elements of a list are joined by commas.
    pub twin: Assignment,
    /// The keys in it, if it is a property list.
    pub subkeys: Vec<String>,
}

/// What a setting says. Each part of it is in exactly one of the three lists.
#[derive(Debug)]
pub struct Translation<'s> {
    /// The twins.
    pub lines: Vec<Assignment>,
    /// What has none.
    pub ignored: Vec<Ignored>,
    /// What has a twin, but a value that the twin cannot express.
    pub problems: Vec<Problem>,
    setting: &'s Setting,
    /// The patterns of the keys that take effect.
    keys: &'s [&'s str],
    /// The twin of the whole setting, if there can be one.
    own: Option<Vec<String>>,
}

/// A position in a setting, under both of its names.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// Within the application.
    path: Vec<String>,
    key: Vec<String>,
}

impl Place {
    /// One level down in both names.
    pub fn join(&self, name: &str) -> Place {
        self.renamed(name, &[name])
    }

    /// One level down in the setting, where the twin goes on with `parts`.
    pub fn renamed(&self, name: &str, parts: &[&str]) -> Place {
        let key = self.key.iter().cloned().chain(parts.iter().map(|part| (*part).to_owned())).collect();
        Place { path: [&self.path[..], &[name.to_owned()]].concat(), key }
    }
}

/// Translates a setting, given the patterns of the keys that take effect.
pub fn translate<'s>(setting: &'s Setting, keys: &'s [&'s str]) -> Translation<'s> {
    let mut translation =
        Translation { lines: Vec::new(), ignored: Vec::new(), problems: Vec::new(), setting, keys, own: None };
    match key_mapping::prefix(&setting.app, &setting.key) {
        Some(key) => {
            let place = translation.descend(&Place { path: Vec::new(), key }, &setting.key);
            translation.walk(&place, &setting.term);
            translation.own = Some(place.key);
        }
        None => {
            let place = Place { path: Vec::new(), key: vec![setting.app.clone()] };
            translation.ignore(&place.join(&setting.key), &setting.term);
        }
    }
    translation
}

impl Translation<'_> {
    /// Whether the setting replaces an earlier line. As in RabbitMQ it replaces its whole earlier value, so
    /// `ssl_options` drops every `ssl_options.*`. Static shovels are replaced one by one.
    pub fn replaces(&self, line: &Assignment) -> bool {
        match &self.own {
            Some(own) if key_mapping::shape(own) == Some(Shape::Shovels) => {
                self.lines.iter().any(|new| new.key.get(..=own.len()) == line.key.get(..=own.len()))
            }
            Some(own) => key_mapping::owns(&self.setting.app, &self.setting.key, own, &line.key),
            None => false,
        }
    }

    pub(super) fn set(&mut self, place: &Place, term: &Term, value: impl Into<String>) {
        let origin = self.setting.origin_of(term);
        self.lines.push(Assignment { key: place.key.clone(), value: value.into(), origin });
    }

    pub(super) fn ignore(&mut self, place: &Place, term: &Term) {
        let value = term.scalar().or_else(|| joined(term, ",")).unwrap_or_default();
        let twin = Assignment { key: place.key.clone(), value, origin: self.setting.origin_of(term) };
        let path = [std::slice::from_ref(&self.setting.app), &place.path[..]].concat();
        let subkeys = term.list().into_iter().flatten().filter_map(Term::pair).map(|(key, _)| key.to_owned()).collect();
        self.ignored.push(Ignored { path, twin, subkeys });
    }

    pub(super) fn refuse(&mut self, place: &Place, term: &Term, why: &str) {
        let text = format!("{}.{}: {why}", self.setting.app, place.path.join("."));
        self.problems.push(Problem::new(self.setting.origin_of(term), text));
    }

    /// Sets the value, or else reports what was expected.
    pub(super) fn expect(&mut self, place: &Place, term: &Term, value: Option<String>, expected: &str) {
        match value {
            Some(value) => self.set(place, term, value),
            None => self.refuse(place, term, &format!("expected {expected}")),
        }
    }

    pub(super) fn scalar(&mut self, place: &Place, term: &Term) {
        self.expect(place, term, term.scalar(), "a single atom, number or string");
    }

    /// The entries of a property list or map, in which a bare atom is `{atom, true}`.
    pub(super) fn properties(&mut self, place: &Place, term: &Term) -> Vec<(String, Term)> {
        let Some(items) = term.list() else {
            self.refuse(place, term, "expected a list of `{key, value}`");
            return Vec::new();
        };
        let mut entries = Vec::new();
        let mut seen = BTreeMap::new();
        for item in items {
            let flag = Term { line: item.line, value: Value::Atom("true".to_owned()) };
            let Some((name, value)) = item.pair().or(item.atom().map(|name| (name, &flag))) else {
                self.refuse(place, item, "expected `{key, value}`");
                continue;
            };
            // A repeated key must have the same value, since Erlang's libraries differ in which occurrence wins.
            match seen.insert(name.to_owned(), value.scalar()) {
                None => entries.push((name.to_owned(), value.clone())),
                Some(earlier) if earlier.is_some() && earlier == value.scalar() => {}
                Some(_) => self.refuse(&place.join(name), item, "is given twice"),
            }
        }
        entries
    }

    fn descend(&self, place: &Place, name: &str) -> Place {
        let Place { path, key } = place.join(name);
        Place { key: key_mapping::renamed(&self.setting.app, &path).unwrap_or(key), path }
    }

    fn is_read(&self, place: &Place) -> bool {
        self.keys.iter().any(|known| pattern::matches(known, &place.key).is_some())
    }

    fn has_subkeys(&self, place: &Place) -> bool {
        self.keys.iter().any(|known| pattern::continues(known, &place.key))
    }

    /// Whether an entry has a twin with a name of its own, which need not lie below the twin of the list.
    fn has_renamed_entry(&self, place: &Place, items: &[Term]) -> bool {
        let mut entries = items.iter().filter_map(Term::pair);
        entries.any(|(name, _)| key_mapping::renamed(&self.setting.app, &place.join(name).path).is_some())
    }

    fn walk(&mut self, place: &Place, term: &Term) {
        match key_mapping::shape(&place.key) {
            _ if !self.is_read(place) && !self.has_subkeys(place) => self.ignore(place, term),
            Some(shape) => self.shaped(place, term, shape),
            None if place.key.last().is_some_and(|last| last == "ciphers") => self.ciphers(place, term),
            None => self.plain(place, term),
        }
    }

    /// A list of cipher suites, or one string of OpenSSL's names with colons between them.
    fn ciphers(&mut self, place: &Place, term: &Term) {
        let suites: Vec<(&Term, Option<String>)> = match (&term.value, term.list()) {
            (Value::Text(names), _) => names.split(':').map(|name| (term, Some(name.to_owned()))).collect(),
            (_, Some(items @ [_, ..])) => items.iter().map(|item| (item, cipher_suite(item))).collect(),
            _ => return self.plain(place, term),
        };
        for ((item, name), number) in suites.into_iter().zip(1_usize..) {
            self.expect(&place.join(&number.to_string()), item, name, "a cipher suite as a name, a tuple or a map");
        }
    }

    fn plain(&mut self, place: &Place, term: &Term) {
        let is_allow_list = place.key.last().is_some_and(|last| key_mapping::ALLOW_LISTS.contains(&last.as_str()));
        match term.list().filter(|items| self.has_subkeys(place) || self.has_renamed_entry(place, items)) {
            Some([]) if is_allow_list => self.refuse(place, term, "an empty list would permit nothing"),
            Some(items)
                if is_allow_list
                    || self.is_read(&place.join("1")) && items.iter().all(|item| item.scalar().is_some()) =>
            {
                for (item, number) in items.iter().zip(1_usize..) {
                    self.walk(&place.join(&number.to_string()), item);
                }
            }
            Some(_) => {
                for (name, value) in self.properties(place, term) {
                    self.walk(&self.descend(place, &name), &value);
                }
            }
            None if self.is_read(place) => match term.scalar() {
                Some(value) => self.set(place, term, value),
                None => self.refuse(place, term, "Warren cannot apply a value of this form"),
            },
            None => self.refuse(place, term, "expected a list"),
        }
    }

    fn shaped(&mut self, place: &Place, term: &Term, shape: Shape) {
        match (shape, term.list(), term.tuple(), term.atom()) {
            (Shape::Listeners, Some([]), ..) => self.set(place, term, "none"),
            (Shape::Listeners, Some(items), ..) => {
                for (item, number) in items.iter().zip(1_usize..) {
                    self.expect(
                        &place.join(&number.to_string()),
                        item,
                        listener(item),
                        "a port or `{\"address\", port}`",
                    );
                }
            }
            (Shape::Listeners, ..) => self.refuse(place, term, "expected a list of listeners"),
            (Shape::Endpoint, Some([]), ..) => self.set(&place.join("listener"), term, "none"),
            (Shape::Set(subkey, value), Some([]), ..) => self.set(&place.renamed("", subkey), term, value),
            (Shape::Set(..), Some(items), ..) => {
                for item in items {
                    match item.name() {
                        Some(name) => self.set(&place.join(name), item, "true"),
                        None => self.refuse(place, item, "expected a name"),
                    }
                }
            }
            (Shape::Fields(names), list, tuple, _) => match list.or(tuple).filter(|items| items.len() == names.len()) {
                Some(items) => names.iter().zip(items).for_each(|(name, item)| self.scalar(&place.join(name), item)),
                None => self.refuse(place, term, &format!("expected values for {}", names.join(", "))),
            },
            (Shape::Joined(separator), Some(_), ..) => {
                self.expect(place, term, joined(term, separator), "a list of names")
            }
            (Shape::Backend, _, Some([authn, authz]), _) => {
                self.scalar(&place.join("authn"), authn);
                let only = if let Some([only]) = authz.list() { only } else { authz };
                self.expect(&place.join("authz"), only, only.scalar(), "one backend");
            }
            (Shape::Backend, ..) => self.scalar(place, term),
            (Shape::Threshold(bare), ..) => match term.pair() {
                Some(("absolute", value)) => self.scalar(&place.join("absolute"), value),
                Some(("relative" | "mem_relative", value)) => self.scalar(&place.join("relative"), value),
                _ => self.scalar(&place.join(bare), term),
            },
            (Shape::Optional, _, _, Some("undefined" | "none")) | (Shape::Passphrase, _, _, Some("undefined")) => {}
            (Shape::Off(atoms, value), _, _, Some(atom)) if atoms.contains(&atom) => self.set(place, term, value),
            (Shape::FeatureFlags, _, _, Some("undefined")) => {}
            (Shape::FeatureFlags, _, Some([tag, enabled, disabled]), _) if tag.atom() == Some("rel") => {
                let changes = signed(enabled, '+').zip(signed(disabled, '-')).map(|(on, off)| [on, off].concat());
                // Write no line if both lists are empty. An empty value would select no flags, instead of the default
                // ones.
                if changes.as_ref().is_none_or(|changes| !changes.is_empty()) {
                    self.expect(place, term, changes.map(|changes| changes.join(",")), "two lists of names");
                }
            }
            (Shape::FeatureFlags, ..) => self.expect(place, term, joined(term, ","), "a list of names"),
            (Shape::First, _, Some([first, ..]), _) => self.plain(place, first),
            (Shape::Formatter, ..) => match term.pair() {
                Some(("rabbit_logger_json_fmt", _)) => self.set(place, term, "json"),
                Some(("rabbit_logger_text_fmt", _)) => self.set(place, term, "plaintext"),
                _ => self.ignore(place, term),
            },
            (Shape::SyslogProtocol, _, Some([protocol, transport, options @ ..]), _) if options.len() <= 1 => {
                self.scalar(place, protocol);
                self.scalar(&self.descend(place, "transport"), transport);
                match options.first().filter(|options| options.list().is_none_or(|items| !items.is_empty())) {
                    Some(options) if transport.atom() == Some("tls") => {
                        self.walk(&self.descend(place, "ssl_options"), options);
                    }
                    Some(options) => self.ignore(&place.join("socket_options"), options),
                    None => {}
                }
            }
            (Shape::Passphrase, ..) => match term.pair() {
                Some(("file", path)) => {
                    self.expect(place, term, path.name().map(|path| format!("file:{path}")), "a path")
                }
                _ => self.scalar(place, term),
            },
            (Shape::Table, Some(items), ..) => {
                for item in items {
                    match item.tuple().and_then(|parts| Some((parts.first()?.name()?, parts.get(1..)?.last()?))) {
                        Some((name, value)) => self.scalar(&place.join(name), value),
                        None => self.refuse(place, item, "expected `{name, value}`"),
                    }
                }
            }
            (Shape::SigningKey, ..) => {
                self.expect(
                    place,
                    term,
                    signing_keys::value(term),
                    "`{pem_file, Path}`, `{pem, Text}` or `{map, Key}`",
                );
            }
            (Shape::Bind, _, Some([dn, _]), _) if dn.atom().is_none() => {
                self.shaped(place, term, Shape::Fields(&["user_dn", "password"]))
            }
            (Shape::Verbatim, ..) => self.set(place, term, term.to_string()),
            (Shape::Shovels, ..) => {
                for (name, shovel) in self.properties(place, term) {
                    shovels::translate(self, &place.join(&name), &shovel);
                }
            }
            _ => self.plain(place, term),
        }
    }
}

fn joined(term: &Term, separator: &str) -> Option<String> {
    Some(term.list()?.iter().map(Term::name).collect::<Option<Vec<_>>>()?.join(separator))
}

/// The name of a suite that is given by name, as `{KeyExchange, Cipher, Mac}`, the same with a `Prf`, or as a map of those.
/// An unsupported suite keeps its text, and so has no effect, like an unsupported name.
fn cipher_suite(term: &Term) -> Option<String> {
    let field =
        |wanted| term.list()?.iter().filter_map(Term::pair).find(|(name, _)| *name == wanted).map(|(_, value)| value);
    let (key_exchange, cipher) = match (term.tuple(), term.list()) {
        (Some([key_exchange, cipher, _] | [key_exchange, cipher, _, _]), _) => (key_exchange, cipher),
        (_, Some(_)) => (field("key_exchange")?, field("cipher")?),
        _ => return term.scalar(),
    };
    let name = TlsAcceptor::cipher_suite_name(key_exchange.atom()?, cipher.atom()?);
    Some(name.map_or_else(|| term.to_string(), str::to_owned))
}

fn signed(names: &Term, sign: char) -> Option<Vec<String>> {
    names.list()?.iter().map(|name| Some(format!("{sign}{}", name.name()?))).collect()
}

/// `Port`, `{Address, Port}` or `{Address, Port, Family}`.
fn listener(term: &Term) -> Option<String> {
    let Some([address, port] | [address, port, _]) = term.tuple() else { return term.scalar() };
    let address = address.scalar()?;
    let port = port.scalar()?;
    Some(match address.as_str() {
        "auto" => port,
        "localhost" => format!("127.0.0.1:{port}"),
        _ if address.starts_with("unix:") || address.starts_with("local:") => format!("{address}:{port}"),
        _ if address.contains(':') => format!("[{address}]:{port}"),
        _ => format!("{address}:{port}"),
    })
}
