//! Reports a node's refusal or a missing reply, and chooses the exit status.

use serde_json::{Value, json};
use warren_management::{Code, Error};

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
            if self.is_check() {
                self.repeat_failure(&told);
                return self.exit_of(refusal);
            }
        }
        self.complain_of(refusal)
    }

    /// Repeats the JSON of a failed check on standard error, where scripts that were written for RabbitMQ parse it. A
    /// reader of both outputs together must get only one document.
    pub(super) fn repeat_failure(&self, document: &Value) {
        if self.is_check() && self.formatter().is_json() && !crate::process::output::is_joined() {
            complain!("{document}");
        }
    }

    fn is_check(&self) -> bool {
        self.command.name.starts_with("check_")
    }

    pub(super) fn complain_of(&self, refusal: &Error) -> Exit {
        complain!("Error:\n{}", refusal.message);
        self.exit_of(refusal)
    }

    /// The same refusal means different things to different commands.
    fn exit_of(&self, refusal: &Error) -> Exit {
        match (refusal.code, self.command.name) {
            (
                Code::NoSuchVhost,
                "set_permissions"
                | "clear_permissions"
                | "list_permissions"
                | "set_topic_permissions"
                | "clear_topic_permissions"
                | "list_topic_permissions",
            ) => Exit::Unavailable,
            (
                Code::Invalid,
                "set_permissions"
                | "set_permissions_globally"
                | "set_topic_permissions"
                | "set_vhost_limits"
                | "set_user_limits"
                | "quorum_status"
                | "delete_queue"
                | "set_policy"
                | "set_operator_policy"
                | "set_parameter"
                | "clear_parameter"
                | "set_global_parameter",
            ) => Exit::Unavailable,
            (
                Code::Invalid,
                "add_vhost" | "update_vhost_metadata" | "set_log_level" | "enable_feature_flag" | "peek",
            ) => Exit::Usage,
            (Code::NotFound, "enable_feature_flag") => Exit::Usage,
            (Code::NotFound, "peek" | "list_stream_group_consumers" | "activate_stream_consumer" | "reset_offset") => {
                Exit::Unavailable
            }
            (Code::NoSuchVhost, "restart_vhost") => Exit::Software,
            (code, _) => code.into(),
        }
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
