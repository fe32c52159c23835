//! What a job is to do.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_management::{Code, Error};

use crate::error::JobError;

/// A job keeps its filter in memory, and logs it.
const MAX_FILTER_BYTES: usize = 4096;
const FIELDS: [&str; 8] = ["action", "to", "count", "rate", "reason", "origin", "headers", "dry_run"];

/// What becomes of the selected messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// They return to the queue that they last died in, with the exchange and routing key that they had there.
    Redrive,
    /// They go to another queue as they are.
    Move,
    /// They are dropped, and not dead-lettered.
    Delete,
}

/// Why a message was dead-lettered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "they are the reasons of `x-death`")]
pub enum Reason {
    Rejected,
    Expired,
    Maxlen,
    DeliveryLimit,
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Reason::Rejected => "rejected",
            Reason::Expired => "expired",
            Reason::Maxlen => "maxlen",
            Reason::DeliveryLimit => "delivery_limit",
        }
    }
}

/// An action and its selection. A message is selected if it meets all conditions.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Spec {
    /// What to do.
    pub action: Action,
    /// The queue that gets all of them, in the same virtual host.
    pub to: Option<String>,
    /// Messages to take at most, the oldest first.
    pub count: Option<u64>,
    /// Messages per second at most.
    pub rate: Option<u32>,
    /// Why a message last died.
    pub reason: Option<Reason>,
    /// The queue that it last died in.
    pub origin: Option<String>,
    /// Headers that it has, with their values as text.
    pub headers: Option<BTreeMap<String, String>>,
    /// Only count.
    #[serde(default)]
    pub dry_run: bool,
}

impl Spec {
    /// Reads a request. An unknown field is an error, since a misspelt filter would select everything.
    pub fn parse(request: Value) -> Result<Spec, Error> {
        if let Some(unknown) =
            request.as_object().and_then(|fields| fields.keys().find(|name| !FIELDS.contains(&name.as_str())))
        {
            return Err(Error::new(
                Code::Invalid,
                format!("unknown field `{unknown}`, expected one of {}", FIELDS.join(", ")),
            ));
        }
        serde_json::from_value(request).map_err(|error| Error::new(Code::Invalid, error.to_string()))
    }

    pub(crate) fn check(&self) -> Result<(), JobError> {
        let headers = self.headers.iter().flatten().flat_map(|(name, value)| [name, value]);
        match self {
            Spec { action: Action::Move, to: None, .. } => Err(JobError::NoTarget),
            Spec { action: Action::Delete, to: Some(_), .. } => Err(JobError::TargetOfDeletion),
            Spec { count: Some(0), .. } => Err(JobError::Zero { field: "count" }),
            Spec { rate: Some(0), .. } => Err(JobError::Zero { field: "rate" }),
            _ if headers.chain(&self.origin).map(String::len).sum::<usize>() > MAX_FILTER_BYTES => {
                Err(JobError::LongFilter { limit: MAX_FILTER_BYTES })
            }
            _ => Ok(()),
        }
    }
}
