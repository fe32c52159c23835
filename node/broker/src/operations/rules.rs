//! Validation shared by administrative operations and the import of definitions.

use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::QueueKind;

/// Longest name in bytes: an AMQP short string.
pub(crate) const MAX_NAME: usize = 255;
/// Most tags that a user can have.
const MAX_USER_TAGS: usize = 32;
/// How often a read-modify-write of a record is tried while others change it.
pub(crate) const ATTEMPTS: usize = 10;

/// A value that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    /// A name is empty or too long.
    #[error("a name must have 1 to {MAX_NAME} bytes")]
    Name,
    /// The credential validator rejects a password.
    #[error(transparent)]
    Password(#[from] crate::WeakPassword),
    /// A user has too many tags.
    #[error("a user has at most {MAX_USER_TAGS} tags")]
    TooManyTags,
    /// A permission is not a regular expression.
    #[error("Invalid regular expression `{pattern}`: {reason}")]
    Pattern {
        /// The text that was given.
        pattern: String,
        /// The parser's error.
        reason: String,
    },
    /// A password hash is not base64, or fits no algorithm.
    #[error("invalid password hash: expected the output of hash_password")]
    PasswordHash,
    /// No queue type has this name.
    #[error("unsupported default queue type: {0}")]
    QueueType(String),
}

pub(crate) fn name(name: &str) -> Result<(), Invalid> {
    if (1..=MAX_NAME).contains(&name.len()) { Ok(()) } else { Err(Invalid::Name) }
}

pub(crate) fn user_tags(tags: &[String]) -> Result<(), Invalid> {
    if tags.len() <= MAX_USER_TAGS { Ok(()) } else { Err(Invalid::TooManyTags) }
}

/// Checks the regular expressions of a permission.
pub fn patterns(patterns: &[&str]) -> Result<(), Invalid> {
    patterns.iter().try_for_each(|&pattern| match ResourcePattern::fault(pattern) {
        Some(reason) => Err(Invalid::Pattern { pattern: pattern.to_owned(), reason }),
        None => Ok(()),
    })
}

/// Parses the default queue type of a virtual host.
pub fn default_queue_type(name: &str) -> Result<QueueKind, Invalid> {
    [QueueKind::Classic, QueueKind::Quorum, QueueKind::Stream]
        .into_iter()
        .find(|kind| kind.name() == name)
        .ok_or_else(|| Invalid::QueueType(name.to_owned()))
}
