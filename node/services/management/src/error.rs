//! The error of all management operations, and how the broker's errors are classified.

use warren_broker::BrokerError;
use warren_broker::changes::Refusal;
use warren_broker::error::Unavailable;
use warren_broker::membership::ForgetError;
use warren_broker::membership::join::JoinError;
use warren_broker::metadata::WriteError;
use warren_broker::operations::admin::AdminError;
use warren_broker::operations::policy::SetError;
use warren_broker::operations::{Denied, rules};
use warren_broker::replicas::MemberError;
use warren_metastore::records;
use warren_metastore::tree::{AbortCode, MetaError};

/// The result of a management operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed operation. It is a code and a message because that is what travels between nodes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The class of the failure, for programs.
    pub code: Code,
    /// The explanation, for people.
    pub message: String,
    /// Set for the failures that a caller treats differently from the rest of their class.
    pub cause: Option<Cause>,
}

/// A particular failure within a [`Code`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A write was not tried, since the metadata has no majority. Other nodes see it as a timeout.
    NoQuorum,
    /// The node to remove is not in the cluster.
    NotMember,
    /// An import stopped at an object that the cluster does not take.
    ImportRejected,
    /// The changes of the metadata that a watch asks for are no longer kept.
    Compacted,
    /// A plan loses messages or skips objects, and was not forced.
    NeedsForce,
    /// A plan loses messages of a protected queue.
    Protected,
}

/// Stands between the reasons of a refused plan and the command that forces it.
const REMEDY: &str = "\nTo accept this, run: ";

/// The causes that are sent over the admin protocol, each with its error code on the wire.
const WIRE_CAUSES: [(Cause, &str); 4] = [
    (Cause::NotMember, "not_member"),
    (Cause::ImportRejected, "import_rejected"),
    (Cause::NeedsForce, "needs_force"),
    (Cause::Protected, "protected"),
];

impl Error {
    /// An error of the given class.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Error { code, message: message.into(), cause: None }
    }

    /// An error with a particular cause, which implies its class.
    pub fn because(cause: Cause, message: impl Into<String>) -> Self {
        let code = match cause {
            Cause::NoQuorum => Code::Timeout,
            Cause::NeedsForce | Cause::Protected => Code::Invalid,
            Cause::NotMember | Cause::ImportRejected | Cause::Compacted => Code::Unavailable,
        };
        Error { code, message: message.into(), cause: Some(cause) }
    }

    /// The error code that is sent on the wire: that of the cause if it has one, or else that of the class.
    pub fn word(&self) -> &'static str {
        WIRE_CAUSES.iter().find(|(cause, _)| self.cause == Some(*cause)).map_or(self.code.word(), |(_, word)| word)
    }

    /// The error that a node has sent.
    pub fn from_wire(word: &str, message: String) -> Self {
        let cause = WIRE_CAUSES.iter().find(|(_, own)| *own == word).map(|(cause, _)| *cause);
        match cause {
            Some(cause) => Error::because(cause, message),
            None => Error::new(Code::from_word(word), message),
        }
    }

    /// The refusal of a plan. `command` is the one that would make the change, without `--force`.
    pub fn refused(refusal: &Refusal, command: &str) -> Self {
        let error = Error::from(refusal);
        let Some(remedy) = refusal.remedy else { return error };
        Error { message: format!("{refusal}{REMEDY}{command} {}", remedy.option()), ..error }
    }

    /// Replaces the command in the refusal of a plan. Other errors stay as they are.
    pub fn naming_command(self, command: &str) -> Self {
        let Some((reasons, _, option)) = self.remedy() else { return self };
        let message = format!("{reasons}{REMEDY}{command} --{option}");
        Error { message, ..self }
    }

    /// Names the HTTP API's query parameter in the refusal of a plan. Other errors stay as they are.
    pub fn naming_query(self) -> Self {
        let Some((reasons, command, option)) = self.remedy() else { return self };
        let query = option.replace('-', "_");
        let message = format!("{reasons}\nTo accept this, add ?{query}=true, or run: {command} --{option}");
        Error { message, ..self }
    }

    /// The reasons of a refused plan, the command that accepts it, and the name of that command's last option.
    fn remedy(&self) -> Option<(&str, &str, &str)> {
        let (reasons, line) = self.message.rsplit_once(REMEDY).filter(|_| self.cause == Some(Cause::NeedsForce))?;
        let (command, option) = line.rsplit_once(" --")?;
        Some((reasons, command, option))
    }

    /// A fault inside the node.
    pub fn internal(cause: impl std::fmt::Display) -> Self {
        Error::new(Code::Internal, cause.to_string())
    }
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// The object does not exist.
    NotFound,
    /// The object exists already.
    Exists,
    /// The user does not exist.
    NoSuchUser,
    /// The virtual host does not exist.
    NoSuchVhost,
    /// The password is wrong, or the actor lacks a right.
    AccessRefused,
    /// Time ran out, or there is no majority.
    Timeout,
    /// The node is not ready, or the state forbids it.
    Unavailable,
    /// An argument is wrong.
    Invalid,
    /// The app of the node must be stopped for this, or must run.
    WrongState,
    /// A fault inside the node.
    Internal,
}

const CODES: [(Code, &str); 10] = [
    (Code::NotFound, "not_found"),
    (Code::Exists, "exists"),
    (Code::NoSuchUser, "no_such_user"),
    (Code::NoSuchVhost, "no_such_vhost"),
    (Code::AccessRefused, "access_refused"),
    (Code::Timeout, "timeout"),
    (Code::Unavailable, "unavailable"),
    (Code::Invalid, "invalid"),
    (Code::WrongState, "wrong_state"),
    (Code::Internal, "internal"),
];

impl Code {
    /// The word on the wire.
    pub fn word(self) -> &'static str {
        CODES.iter().find(|(code, ..)| *code == self).map_or("internal", |(_, word)| word)
    }

    /// Parses an error code from the wire. Unknown codes, from newer nodes or the transport, become `Unavailable`.
    pub fn from_word(word: &str) -> Self {
        CODES.iter().find(|(_, known)| *known == word).map_or(Code::Unavailable, |(code, ..)| *code)
    }
}

impl From<AdminError> for Error {
    fn from(error: AdminError) -> Self {
        let code = match error {
            AdminError::NoSuchUser(_) => Code::NoSuchUser,
            AdminError::UserExists(_) => Code::Exists,
            AdminError::NoSuchVhost(_) => Code::NoSuchVhost,
            AdminError::NoSuchQueue { .. } => Code::NotFound,
            AdminError::VhostLimit { .. } | AdminError::Contended(_) => Code::Unavailable,
            AdminError::VhostProtected(_)
            | AdminError::VhostNotEmpty
            | AdminError::UserProtected
            | AdminError::NotPausable { .. }
            | AdminError::ArgumentsRefused { .. }
            | AdminError::NoScheduleIds(_)
            | AdminError::InvalidScheduleId
            | AdminError::QueueNotEmpty { .. }
            | AdminError::QueueInUse { .. }
            | AdminError::Invalid(_) => Code::Invalid,
            AdminError::Denied(_) => Code::AccessRefused,
            AdminError::PausePending(_) | AdminError::ArgumentsPending(_) | AdminError::DiscardUnconfirmed(_) => {
                Code::Timeout
            }
            AdminError::Record(_) => Code::Internal,
            AdminError::Broker(error) => return error.into(),
            AdminError::Write(error) => return error.into(),
        };
        Error::new(code, error.to_string())
    }
}

impl From<&Refusal> for Error {
    fn from(refusal: &Refusal) -> Self {
        Error::because(if refusal.remedy.is_some() { Cause::NeedsForce } else { Cause::Protected }, refusal.to_string())
    }
}

impl From<SetError> for Error {
    fn from(error: SetError) -> Self {
        let code = match error {
            SetError::Invalid(_) | SetError::OtherWay(_) => Code::Invalid,
            SetError::NoSuchVhost(_) => Code::NoSuchVhost,
            SetError::NoSuchUser(_) => Code::NoSuchUser,
            SetError::NotFound => Code::NotFound,
            SetError::Contended(_) => Code::Unavailable,
            SetError::Denied(_) => Code::AccessRefused,
            SetError::Refused(refusal) => return (&refusal).into(),
            SetError::Write(error) => return error.into(),
        };
        Error::new(code, error.to_string())
    }
}

impl From<Denied> for Error {
    fn from(error: Denied) -> Self {
        AdminError::from(error).into()
    }
}

impl From<rules::Invalid> for Error {
    fn from(error: rules::Invalid) -> Self {
        AdminError::from(error).into()
    }
}

impl From<records::Invalid> for Error {
    fn from(error: records::Invalid) -> Self {
        AdminError::from(error).into()
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Self {
        let text = error.to_string();
        match error {
            WriteError::Timeout | WriteError::Slow => Error::new(Code::Timeout, text),
            WriteError::NoQuorum => Error::because(Cause::NoQuorum, text),
            WriteError::Refused(MetaError::Aborted { code: AbortCode::NoSuchUser }) => {
                Error::new(Code::NoSuchUser, "the user does not exist")
            }
            WriteError::Refused(MetaError::Aborted { code: AbortCode::NoSuchVhost }) => {
                Error::new(Code::NoSuchVhost, "the virtual host does not exist")
            }
            WriteError::Standby => Error::new(Code::Unavailable, text),
            WriteError::Refused(_) => Error::new(Code::Internal, text),
        }
    }
}

impl From<BrokerError> for Error {
    fn from(error: BrokerError) -> Self {
        let code = match &error {
            BrokerError::NotFound(_) => Code::NotFound,
            BrokerError::AccessRefused(_) => Code::AccessRefused,
            BrokerError::Timeout(cause) if matches!(**cause, Unavailable::WriteFailed { .. }) => {
                return Error::because(Cause::NoQuorum, error.to_string());
            }
            BrokerError::Timeout(_) => Code::Timeout,
            BrokerError::Internal(_) => Code::Internal,
            BrokerError::ResourceLocked(_)
            | BrokerError::PreconditionFailed(_)
            | BrokerError::NotImplemented(_)
            | BrokerError::Deprecated(_)
            | BrokerError::NotAllowed(_) => Code::Invalid,
        };
        Error::new(code, error.to_string())
    }
}

impl From<MemberError> for Error {
    fn from(error: MemberError) -> Self {
        let code = match error {
            MemberError::NotFound => Code::NotFound,
            MemberError::NotQuorum => Code::Invalid,
            MemberError::NoQuorum => return WriteError::NoQuorum.into(),
            MemberError::Timeout | MemberError::Metadata(_) => Code::Timeout,
            MemberError::NoSuchNode(_)
            | MemberError::NodeNotRunning(_)
            | MemberError::LastNode
            | MemberError::NoMajority(_)
            | MemberError::NonVoters
            | MemberError::HistoryIncomplete
            | MemberError::NoMemberHere
            | MemberError::TooOld(_)
            | MemberError::HasLeader
            | MemberError::Stopped
            | MemberError::Converted
            | MemberError::NotVoter => Code::Unavailable,
        };
        Error::new(code, error.to_string())
    }
}

impl From<ForgetError> for Error {
    fn from(error: ForgetError) -> Self {
        let code = match error {
            ForgetError::NotMember => return Error::because(Cause::NotMember, error.to_string()),
            ForgetError::StillRunning(_) | ForgetError::LastVoter | ForgetError::Protected { .. } => Code::Unavailable,
            ForgetError::NoMajority | ForgetError::Unfinished(_) => Code::Timeout,
        };
        Error::new(code, error.to_string())
    }
}

impl From<JoinError> for Error {
    fn from(error: JoinError) -> Self {
        let code = match error {
            JoinError::Itself(_) => Code::Internal,
            JoinError::Unreachable { .. }
            | JoinError::AuthenticationFailed(_)
            | JoinError::NoCluster(_)
            | JoinError::Clustered
            | JoinError::Incompatible(_) => Code::Unavailable,
            JoinError::NoMajority { .. } => Code::Timeout,
        };
        Error::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_survive_the_wire() {
        for (code, word) in CODES {
            assert_eq!(Code::from_word(code.word()), code);
            assert_eq!(code.word(), word);
        }
        assert_eq!(Code::from_word("from_the_future"), Code::Unavailable);
    }

    #[test]
    fn a_cause_survives_the_wire_whatever_its_message_says() {
        for (cause, ..) in WIRE_CAUSES {
            let error = Error::because(cause, "anything");
            assert_eq!(Error::from_wire(error.word(), error.message.clone()), error);
        }
    }
}
