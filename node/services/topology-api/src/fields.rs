//! Typed access to a request's body.

use std::collections::HashSet;

use warren_proto::table::{FieldTable, FieldValue};

use crate::ApiError;

/// A body without unknown or repeated keys. A null value counts as absent.
pub struct Fields {
    object: &'static str,
    body: FieldTable,
}

impl Fields {
    pub fn new(object: &'static str, body: FieldTable, known: &[&str]) -> Result<Self, ApiError> {
        for (at, (key, _)) in body.iter().enumerate() {
            if !known.contains(&key) || body.iter().take(at).any(|(earlier, _)| earlier == key) {
                return Err(ApiError::BadRequest(format!("bad {object} property '{key}': unknown or repeated")));
            }
        }
        Ok(Fields { object, body })
    }

    pub fn flag(&self, key: &str, default: bool) -> Result<bool, ApiError> {
        Ok(self.get(key, "a boolean", FieldValue::as_bool)?.unwrap_or(default))
    }

    pub fn text(&self, key: &str) -> Result<Option<String>, ApiError> {
        self.get(key, "a string", |value| value.as_str().map(str::to_owned))
    }

    pub fn arguments(&self) -> Result<FieldTable, ApiError> {
        let arguments = self.get("arguments", "a map", |value| value.as_table().cloned())?.unwrap_or_default();
        let mut seen = HashSet::new();
        if let Some((key, _)) = arguments.iter().find(|(key, _)| !seen.insert(*key)) {
            return Err(ApiError::BadRequest(format!("argument '{key}' is repeated")));
        }
        Ok(arguments)
    }

    fn get<T>(&self, key: &str, expected: &str, read: fn(&FieldValue) -> Option<T>) -> Result<Option<T>, ApiError> {
        let wrong = || ApiError::BadRequest(format!("bad {} property '{key}': expected {expected}", self.object));
        self.body.get(key).filter(|value| **value != FieldValue::Void).map(|v| read(v).ok_or_else(wrong)).transpose()
    }
}

/// Checks that an argument is a string if it is given.
pub fn check_text_argument(arguments: &FieldTable, name: &str) -> Result<(), ApiError> {
    match arguments.get(name).map(FieldValue::as_str) {
        Some(None) => Err(ApiError::BadRequest(format!("argument '{name}' must be a string"))),
        _ => Ok(()),
    }
}
