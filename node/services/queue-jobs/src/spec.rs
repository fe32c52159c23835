//! What a job is to do.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use warren_management::messages::Conditions;
use warren_management::{Code, Error};

use crate::error::JobError;

const FIELDS: [&str; 10] =
    ["action", "to", "count", "rate", "reason", "origin", "headers", "message_id", "correlation_id", "dry_run"];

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

/// An action and its selection.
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
    /// Which messages to take.
    #[serde(flatten)]
    pub conditions: Conditions,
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
        match self {
            Spec { action: Action::Move, to: None, .. } => Err(JobError::NoTarget),
            Spec { action: Action::Delete, to: Some(_), .. } => Err(JobError::TargetOfDeletion),
            Spec { count: Some(0), .. } => Err(JobError::Zero { field: "count" }),
            Spec { rate: Some(0), .. } => Err(JobError::Zero { field: "rate" }),
            _ => Ok(self.conditions.check()?),
        }
    }
}
