//! Chooses between a queue's argument and its policies by each setting's rule of precedence.

use serde_json::Value;
use warren_metastore::records::{Definition, QueueKind};
use warren_proto::table::{FieldTable, FieldValue};

use super::settings::{Precedence, Setting};

/// A queue's arguments and its [effective definition](super::merged). Settings are looked up by their policy key.
pub(super) struct Sources<'a> {
    pub kind: QueueKind,
    pub arguments: &'a FieldTable,
    pub policies: &'a Definition,
}

impl<'a> Sources<'a> {
    /// The value of a numeric setting. A negative number counts as absent.
    pub fn number(&self, key: &str) -> Option<u64> {
        self.choose(key, |argument| u64::try_from(argument.as_int()?).ok(), Value::as_u64)
    }

    pub fn text(&self, key: &str) -> Option<&'a str> {
        self.choose(key, FieldValue::as_str, Value::as_str)
    }

    pub fn boolean(&self, key: &str) -> Option<bool> {
        self.choose(key, FieldValue::as_bool, Value::as_bool)
    }

    fn choose<T: Ord>(
        &self,
        key: &str,
        of_argument: impl FnOnce(&'a FieldValue) -> Option<T>,
        of_policy: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Option<T> {
        let setting = Setting::of_key(key);
        debug_assert!(setting.is_some(), "{key} has no row");
        let setting = setting?;

        let argument = setting.argument.and_then(|argument| self.arguments.get(argument.name)).and_then(of_argument);
        let policy = self.policies.get(key).and_then(of_policy);
        match setting.precedence_in(self.kind) {
            Some(Precedence::Lower) => argument.into_iter().chain(policy).min(),
            Some(Precedence::Higher) => argument.max(policy),
            Some(Precedence::ArgumentFirst) => argument.or(policy),
            other => {
                // The delivery limit and the delivery rate are not compared as plain values, and have their own readers.
                debug_assert!(matches!(other, Some(Precedence::PolicyFirst) | None), "{key} needs its own reader");
                policy.or(argument)
            }
        }
    }
}
