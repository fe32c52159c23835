//! A target in memory that keeps the contract of [`Target`].

use serde_json::Value;

use crate::definitions::{Definitions, Key, document};
use crate::{Kind, Target, TargetError};

#[derive(Default)]
pub struct FakeTarget {
    pub objects: Definitions,
    /// The names of queues with messages.
    pub in_use: Vec<&'static str>,
    /// Every object written, and the node that it went through.
    pub writes: Vec<(Key, Option<String>)>,
    pub deletions: usize,
}

impl FakeTarget {
    pub fn with(sections: Value) -> Self {
        FakeTarget { objects: super::definitions(sections), ..FakeTarget::default() }
    }
}

impl Target for FakeTarget {
    fn export(&mut self) -> Result<String, TargetError> {
        let mut text = Vec::new();
        document::write(&self.objects, &mut text).unwrap();
        Ok(String::from_utf8(text).unwrap())
    }

    fn import(&mut self, document: &str, via: Option<&str>) -> Result<Vec<String>, TargetError> {
        if via == Some("down") {
            return Err(TargetError::Unavailable("node down is unreachable".to_owned()));
        }
        for (key, body) in document::parse(document.as_bytes(), "the tool").unwrap() {
            if body["type"] == "invalid" {
                return Err(TargetError::Rejected(format!("{key}: unknown type")));
            }
            self.writes.push((key.clone(), via.map(str::to_owned)));
            if !(matches!(key.kind, Kind::Queue | Kind::Exchange) && self.objects.contains_key(&key)) {
                self.objects.insert(key, body);
            }
        }
        Ok(Vec::new())
    }

    fn delete(&mut self, kind: Kind, identity: &Value) -> Result<(), TargetError> {
        if kind == Kind::Queue && self.in_use.iter().any(|name| identity["name"] == *name) {
            return Err(TargetError::Rejected("not empty".to_owned()));
        }
        let deleted = Key::of(kind, identity);
        self.objects.retain(|key, _| *key != deleted && !key.parents().contains(&deleted));
        self.deletions += 1;
        Ok(())
    }
}
