//! Rules for the passwords of internal users.

use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::HashingAlgorithm;

/// How new passwords are checked (`credential_validator`) and hashed (`password_hashing_module`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PasswordPolicy {
    /// For new passwords; stored hashes keep theirs.
    pub hashing: HashingAlgorithm,
    /// In bytes, as in RabbitMQ.
    pub min_length: usize,
    /// A pattern that passwords must match.
    pub pattern: Option<String>,
}

/// A password that the policy rejects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WeakPassword {
    /// It is shorter than this.
    #[error("minimum required password length is {0}")]
    TooShort(usize),
    /// It does not match the pattern.
    #[error("the password does not match credential_validator.regexp")]
    NoMatch,
}

impl PasswordPolicy {
    /// Validates a clear-text password.
    pub fn check(&self, password: &str) -> Result<(), WeakPassword> {
        match &self.pattern {
            _ if password.len() < self.min_length => Err(WeakPassword::TooShort(self.min_length)),
            Some(pattern) if !ResourcePattern::new(pattern).matches(password) => Err(WeakPassword::NoMatch),
            _ => Ok(()),
        }
    }
}
