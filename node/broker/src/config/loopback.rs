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
        (password == Some(DEFAULT_PASSWORD.as_bytes()) && !is_exempt)
            .then(|| LoopbackRule::DefaultPassword { user: name.to_owned() })
    }
}
