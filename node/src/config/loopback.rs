//! `loopback_users` and `restrict_guest_user`: who may log in only from the node's own machine.

use std::collections::BTreeMap;

use warren_broker::{DEFAULT_PASSWORD, Defaults, Exempt, LoopbackPolicy};

const GUEST: &str = "guest";

/// The lines that have been read.
#[derive(Debug, Default)]
pub struct LoopbackDraft {
    /// Whether each user with a line of its own is restricted.
    users: BTreeMap<String, bool>,
    exempts_all: bool,
    /// `restrict_guest_user = false`. Unlike a line for `guest`, the container image can set it without overriding the
    /// operator's files, which are read earlier.
    pub frees_guest: bool,
}

impl LoopbackDraft {
    /// Applies `loopback_users.NAME`, which affects no other user.
    pub fn set_user(&mut self, name: &str, is_restricted: bool) {
        self.users.insert(name.to_owned(), is_restricted);
    }

    /// Applies `loopback_users = none`, which also cancels the lines before it.
    pub fn exempt_all(&mut self) {
        self.users.clear();
        self.exempts_all = true;
    }

    /// `has_default_pass` says whether the operator wrote the default user's password.
    pub fn finish(mut self, defaults: &Defaults, has_default_pass: bool) -> LoopbackPolicy {
        if !self.exempts_all && !self.frees_guest {
            self.users.entry(GUEST.to_owned()).or_insert(true);
        }
        // Exempt the default user only if the chosen password is the well-known one. With another `default_pass`, the
        // user of an existing cluster may still have the password that nobody chose.
        if has_default_pass && defaults.pass == DEFAULT_PASSWORD {
            self.users.entry(defaults.user.clone()).or_insert(false);
        }

        let names = |wanted: bool| -> Vec<String> {
            self.users
                .iter()
                .filter(|(_, is_restricted)| **is_restricted == wanted)
                .map(|(name, _)| name.clone())
                .collect()
        };
        let exempt = if self.exempts_all { Exempt::All } else { Exempt::Users(names(false)) };
        LoopbackPolicy { users: names(true), exempt }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tests::load_text;

    const IMAGE: &str = include_str!("../../packaging/image/10-defaults.conf");

    /// The refusal of a remote login, if there is one.
    fn refusal(lines: &str, variables: &[(&str, &str)], user: &str, password: &str) -> Option<String> {
        let policy = load_text(lines, variables).unwrap().settings.auth.loopback;
        policy.rule_for(user, Some(password.as_bytes())).map(|rule| rule.to_string())
    }

    #[test]
    fn a_line_affects_only_its_own_user() {
        for (lines, guest_is_barred, monitor_is_barred) in [
            ("", true, false),
            ("loopback_users.monitor = true", true, true),
            ("loopback_users.monitor = false", true, false),
            ("loopback_users.guest = false", false, false),
            ("loopback_users = none\nloopback_users.monitor = true", false, true),
        ] {
            assert_eq!(refusal(lines, &[], "guest", "guest").is_some(), guest_is_barred, "{lines}");
            assert_eq!(refusal(lines, &[], "monitor", "secret").is_some(), monitor_is_barred, "{lines}");
        }
    }

    #[test]
    fn the_default_password_works_remotely_only_if_somebody_chose_it() {
        let admin = |lines: &str| refusal(&format!("default_user = admin\n{lines}"), &[], "admin", "guest");
        assert!(admin("").unwrap().contains("loopback_users.admin = false"));
        assert!(admin("default_pass = other").is_some());
        assert_eq!(admin("default_pass = guest"), None);
        assert_eq!(admin("loopback_users.admin = false"), None);
        assert!(refusal("default_pass = secret", &[], "guest", "secret").is_some());
    }

    #[test]
    fn the_image_admits_guest_once_its_password_is_given() {
        let guest = |given, password| refusal(IMAGE, &[("RABBITMQ_DEFAULT_PASS", given)], "guest", password);
        assert!(guest("", "guest").unwrap().contains("RABBITMQ_DEFAULT_PASS"));
        assert!(guest("secret", "guest").is_some());
        assert_eq!(guest("secret", "secret"), None);
        assert_eq!(guest("guest", "guest"), None);

        // The image's file is read after the operator's.
        assert_eq!(refusal(&format!("loopback_users.guest = false\n{IMAGE}"), &[], "guest", "guest"), None);
        assert!(refusal(&format!("loopback_users.guest = true\n{IMAGE}"), &[], "guest", "secret").is_some());
    }
}
