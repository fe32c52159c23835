//! Exit statuses, the same numbers as rabbitmqctl's (sysexits.h), so that existing scripts keep working.

use std::process::ExitCode;

use warren_management::Code;

/// How a command ended, as the shell sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success; a check that passed.
    Ok = 0,
    /// `warren migrate` completed with warnings, or found differences.
    Warnings = 1,
    /// Wrong arguments, options, columns, command or formatter.
    Usage = 64,
    /// A bad argument value, an object that does not exist, an unreadable file, a failed authentication.
    Data = 65,
    /// No such user.
    NoUser = 67,
    /// The node cannot be reached, refused the request, or failed the check.
    Unavailable = 69,
    /// An internal error; also "already exists" for users.
    Software = 70,
    /// The server stopped itself after a failed write or sync of its log, or since its disk does not respond.
    Io = 74,
    /// Time ran out, including the wait for a majority.
    Timeout = 75,
    /// The server cannot start until somebody does something: a configuration error, or corrupt data.
    Config = 78,
}

impl From<Code> for Exit {
    fn from(code: Code) -> Exit {
        match code {
            Code::NotFound | Code::NoSuchVhost | Code::AccessRefused | Code::Invalid => Exit::Data,
            Code::Exists | Code::Internal => Exit::Software,
            Code::NoSuchUser => Exit::NoUser,
            Code::Timeout => Exit::Timeout,
            Code::Unavailable => Exit::Unavailable,
            Code::WrongState => Exit::Usage,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}
