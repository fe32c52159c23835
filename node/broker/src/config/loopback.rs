//! Which logins work only from the node's own machine.

use warren_error::LoopbackRule;

use super::DEFAULT_PASSWORD;

/// The logins that are refused from other hosts. By default, those with the default password.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoopbackPolicy {
    /// Users who are restricted whatever their password is.
    pub users: Vec<String>,
    /// Other users who may use the default password from anywhere.
    pub exempt: Exempt,
}

/// The users that an operator has exempted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Exempt {
    /// `loopback_users = none`.
    All,
    /// Those with these names.
    Users(Vec<String>),
}

impl Default for Exempt {
    fn default() -> Self {
        Exempt::Users(Vec::new())
    }
}

impl LoopbackPolicy {
    /// The rule that bars these credentials from other hosts, if any.
    pub fn rule_for(&self, name: &str, password: Option<&[u8]>) -> Option<LoopbackRule> {
        if self.users.iter().any(|user| user == name) {
            return Some(LoopbackRule::User { user: name.to_owned() });
        }
        let is_exempt = match &self.exempt {
            Exempt::All => true,
            Exempt::Users(users) => users.iter().any(|user| user == name),
        };
        (password.is_some_and(is_default_password) && !is_exempt)
            .then(|| LoopbackRule::DefaultPassword { user: name.to_owned() })
    }
}

/// HMAC pads its key with zeros, so a PBKDF2 hash also accepts its password with zero bytes at the end.
fn is_default_password(password: &[u8]) -> bool {
    password.strip_prefix(DEFAULT_PASSWORD.as_bytes()).is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_bytes_do_not_disguise_the_default_password() {
        let policy = LoopbackPolicy { users: Vec::new(), exempt: Exempt::default() };
        assert!(policy.rule_for("admin", Some(b"guest")).is_some());
        assert!(policy.rule_for("admin", Some(b"guest\0\0")).is_some());
        assert!(policy.rule_for("admin", Some(b"guest\0!")).is_none());
    }
}
