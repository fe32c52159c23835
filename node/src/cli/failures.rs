//! Reports a node's refusal or a missing reply, and chooses the exit status.

use serde_json::{Value, json};
use warren_management::Error;

use super::Call;
use super::format::Formatter;
use super::target::Failure;
use crate::process::exit::Exit;

impl Call {
    pub(super) fn refused(&self, refusal: &Error) -> Exit {
        self.refused_with(refusal, &Value::Null)
    }

    /// `details`: what else programs are told.
    pub(super) fn refused_with(&self, refusal: &Error, details: &Value) -> Exit {
        if self.formatter() == Formatter::Json {
            let mut told = json!({"result": "error", "message": refusal.message});
            for (key, value) in details.as_object().into_iter().flatten() {
                told[key] = value.clone();
            }
            say!("{told}");
            if self.command.is_check {
                self.repeat_failure(&told);
                return self.exit_of(refusal);
            }
        }
        self.complain_of(refusal)
    }

    /// Repeats the JSON of a failed check on standard error, where scripts that were written for RabbitMQ parse it. A
    /// reader of both outputs together must get only one document.
    pub(super) fn repeat_failure(&self, document: &Value) {
        if self.command.is_check && self.formatter().is_json() && !crate::process::output::is_joined() {
            complain!("{document}");
        }
    }

    pub(super) fn complain_of(&self, refusal: &Error) -> Exit {
        complain!("Error:\n{}", refusal.message);
        self.exit_of(refusal)
    }

    fn exit_of(&self, refusal: &Error) -> Exit {
        let special = self.command.exits.iter().find(|(code, _)| *code == refusal.code);
        special.map_or_else(|| refusal.code.into(), |(_, exit)| *exit)
    }

    pub(super) fn failed(&self, failure: &Failure) -> Exit {
        let node = &self.target.node;
        let (text, exit) = match failure {
            Failure::Unreachable(why) => {
                (format!("unable to perform an operation on node '{node}': {why}"), Exit::Unavailable)
            }
            Failure::Authentication(why) => {
                (format!("authentication failed for node '{node}': {why}"), Exit::Unavailable)
            }
            Failure::Timeout => (
                format!(
                    "operation {} on node {node} timed out. Timeout value used: {}",
                    self.command.name,
                    self.timeout.as_millis()
                ),
                Exit::Timeout,
            ),
        };
        if self.formatter() == Formatter::Json {
            say!("{}", json!({"result": "error", "message": text}));
        }
        complain!("Error:\n{text}");
        exit
    }
}
