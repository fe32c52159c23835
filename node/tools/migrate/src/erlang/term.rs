//! Erlang terms, and their lossless JSON form.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// An Erlang term. The encodings that different OTP releases use for one value decode to equal terms.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Term {
    /// An integer of up to 127 bits.
    Int(i128),
    /// The bits of a finite `f64`.
    Float(u64),
    /// An atom.
    Atom(Box<str>),
    /// A process identifier: its node, then id, serial and creation.
    Pid(Box<str>, [u32; 3]),
    /// A tuple.
    Tuple(Vec<Term>),
    /// A map, sorted by key.
    Map(Vec<(Term, Term)>),
    /// A proper list. An Erlang string is a list of integers.
    List(Vec<Term>),
    /// An improper list and its tail.
    Improper(Box<[Term]>, Box<Term>),
    /// A binary.
    Binary(Vec<u8>),
    /// A reference, port, fun, bit string or larger integer, as it was encoded.
    Opaque(Vec<u8>),
}

impl Term {
    /// The atom with this name.
    pub fn atom(name: &str) -> Term {
        Term::Atom(name.into())
    }

    pub(crate) fn as_atom(&self) -> Option<&str> {
        if let Term::Atom(name) = self { Some(name) } else { None }
    }

    pub(crate) fn is(&self, atom: &str) -> bool {
        self.as_atom() == Some(atom)
    }

    pub(crate) fn as_tuple(&self) -> Option<&[Term]> {
        if let Term::Tuple(items) = self { Some(items) } else { None }
    }

    pub(crate) fn as_list(&self) -> Option<&[Term]> {
        if let Term::List(items) = self { Some(items) } else { None }
    }

    /// The fields of a record with this name.
    pub(crate) fn record(&self, name: &str) -> Option<&[Term]> {
        self.as_tuple()?.split_first().filter(|(tag, _)| tag.is(name)).map(|(_, fields)| fields)
    }

    /// The value of an atom key in a map or property list.
    pub(crate) fn get(&self, key: &str) -> Option<&Term> {
        match self {
            Term::Map(pairs) => pairs.iter().find(|(name, _)| name.is(key)).map(|(_, value)| value),
            _ => self.as_list()?.iter().find_map(|pair| pair.record(key)?.first()),
        }
    }

    /// The form that `--typed` writes, described in docs/internals/transfer-protocol.md.
    pub fn to_typed_json(&self) -> Value {
        let all = |items: &[Term]| items.iter().map(Term::to_typed_json).collect::<Value>();
        let external = || json!({"$ext": STANDARD.encode(super::encode(self))});
        match self {
            Term::Int(number) => serde_json::Number::from_i128(*number).map_or_else(external, Value::Number),
            Term::Float(bits) => {
                // Erlang's syntax needs a fraction before an exponent.
                let text = format!("{:?}", f64::from_bits(*bits));
                json!({"$f": if text.contains('.') { text } else { text.replace('e', ".0e") }})
            }
            Term::Atom(name) => json!({"$a": name}),
            Term::Pid(node, [id, serial, creation]) => json!({"$pid": [node, id, serial, creation]}),
            Term::Tuple(items) => Value::from_iter([("$t", all(items))]),
            Term::Map(pairs) => {
                let pairs = pairs.iter().map(|(key, value)| vec![key.to_typed_json(), value.to_typed_json()]);
                Value::from_iter([("$m", pairs.collect::<Value>())])
            }
            Term::List(items) => all(items),
            Term::Improper(items, tail) => Value::from_iter([("$il", all(items)), ("tail", tail.to_typed_json())]),
            Term::Binary(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) if bytes.iter().all(|byte| *byte >= b' ') => text.into(),
                _ => json!({"$b64": STANDARD.encode(bytes)}),
            },
            Term::Opaque(_) => external(),
        }
    }
}
