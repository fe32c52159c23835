//! Identifiers of connections, channels and queues, shown where RabbitMQ shows an Erlang process id.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Code, Error, Result};

/// A cluster-wide identifier, written `<node.incarnation.number>`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pid {
    pub(crate) node: String,
    pub(crate) incarnation: u64,
    pub(crate) number: u64,
}

impl Pid {
    /// The identifier of object `number` in one run of a node.
    pub fn new(node: impl Into<String>, incarnation: u64, number: u64) -> Self {
        Pid { node: node.into(), incarnation, number }
    }

    /// The name of the object's node.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// Tells the run of that node from its earlier and later ones.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }
}

impl fmt::Display for Pid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "<{}.{}.{}>", self.node, self.incarnation, self.number)
    }
}

impl FromStr for Pid {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let (rest, number) = text.strip_prefix('<')?.strip_suffix('>')?.rsplit_once('.')?;
            let (node, incarnation) = rest.rsplit_once('.')?;
            Some(Pid::new(node, incarnation.parse().ok()?, number.parse().ok()?))
        };
        parse().ok_or_else(|| Error::new(Code::Invalid, format!("`{text}` is not a connection id")))
    }
}

impl Serialize for Pid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Pid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_survive_names_with_dots() {
        let pid = Pid::new("w1@a.b.example", 77, 3);
        assert_eq!(pid.to_string().parse(), Ok(pid));
        assert!("w1.1.2".parse::<Pid>().is_err());
        assert!("<x>".parse::<Pid>().is_err());
    }
}
