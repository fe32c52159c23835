//! Permissions, and the expressions that they match names with.

use std::sync::Arc;

use super::pattern_cache::compiled;
use crate::records::{Permission, Stored};

/// Bytes of an expression, at most; a longer one matches nothing.
const MAX_PATTERN: usize = 1024;
/// Bytes that one compiled expression may take.
const MAX_COMPILED: usize = 1 << 20;
/// Steps that a backtracking match may take; beyond them it denies.
const MAX_STEPS: usize = 50_000;
/// What the default exchange is called in a permission check.
const DEFAULT_EXCHANGE: &str = "amq.default";

/// One of the three expressions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// To declare and delete.
    Configure,
    /// To publish, and to bind to.
    Write,
    /// To consume, and to bind from.
    Read,
}

/// An expression on resource names, unanchored. One that is empty, invalid or exceeds its budget matches nothing.
#[derive(Clone, Debug)]
pub enum ResourcePattern {
    /// Matches nothing.
    Nothing,
    /// Matches everything: `.*`, by far the commonest.
    Everything,
    /// Matches in linear time.
    Linear(Box<regex::Regex>),
    /// Needs backtracking (look-around, back references).
    Backtracking(Box<fancy_regex::Regex>),
}

impl ResourcePattern {
    /// Compiles an expression in PCRE syntax.
    pub fn new(expression: &str) -> Self {
        if expression.is_empty() || expression.len() > MAX_PATTERN {
            return ResourcePattern::Nothing;
        }
        if matches_everything(expression) {
            return ResourcePattern::Everything;
        }
        ResourcePattern::compile(expression)
    }

    /// Compiles an expression that must match a name from its start to its end. The caller bounds its length.
    pub fn whole(expression: &str) -> Self {
        // An expression such as `a)|(b` is valid only inside the group, where it would escape the anchors.
        match ResourcePattern::compile(expression) {
            ResourcePattern::Nothing => ResourcePattern::Nothing,
            _ => ResourcePattern::compile(&format!(r"\A(?:{expression})\z")),
        }
    }

    fn compile(expression: &str) -> Self {
        let expression = &crate::pcre::translate(expression);
        if let Ok(linear) = regex::RegexBuilder::new(expression).size_limit(MAX_COMPILED).build() {
            return ResourcePattern::Linear(Box::new(linear));
        }
        let backtracking = fancy_regex::RegexBuilder::new(expression)
            .backtrack_limit(MAX_STEPS)
            .delegate_size_limit(MAX_COMPILED)
            .build();
        match backtracking {
            Ok(backtracking) => ResourcePattern::Backtracking(Box::new(backtracking)),
            Err(_) => ResourcePattern::Nothing,
        }
    }

    /// Why an expression cannot be used; `None` for one that can.
    pub fn fault(expression: &str) -> Option<String> {
        if expression.len() > MAX_PATTERN {
            return Some(format!("longer than {MAX_PATTERN} bytes"));
        }
        if expression.is_empty() || !matches!(ResourcePattern::new(expression), ResourcePattern::Nothing) {
            return None;
        }
        match crate::pcre::compile(expression) {
            Err(error) => Some(error.to_string()),
            Ok(_) => Some("too large".to_owned()),
        }
    }

    /// Whether it matches somewhere in the name.
    pub fn matches(&self, name: &str) -> bool {
        match self {
            ResourcePattern::Nothing => false,
            ResourcePattern::Everything => true,
            ResourcePattern::Linear(pattern) => pattern.is_match(name),
            ResourcePattern::Backtracking(pattern) => pattern.is_match(name).unwrap_or(false),
        }
    }
}

fn matches_everything(expression: &str) -> bool {
    matches!(expression, ".*" | "^.*" | "^.*$" | ".*$")
}

/// Whether `pattern`, which was compiled from `expression`, matches every name that begins with `prefix`.
///
/// An expression that lists what it allows can match an unforeseen character after the prefix only by leaving the rest
/// of the name open. An expression that lists what it forbids may match that character and still exclude some names,
/// so the answer for such an expression is always no.
pub(super) fn matches_all_from(prefix: &str, expression: &str, pattern: &ResourcePattern) -> bool {
    const EXCLUSIONS: [&str; 12] = ["(?!", "(?<!", "[^", "[:^", r"\B", r"\b", r"\D", r"\H", r"\P", r"\S", r"\V", r"\W"];
    !EXCLUSIONS.iter().any(|exclusion| expression.contains(exclusion))
        && pattern.matches(&format!("{prefix}{}", char::MAX))
}

/// What a user may do in a vhost.
#[derive(Clone, Debug)]
pub struct PermissionView {
    record: Arc<Stored<Permission>>,
}

impl PermissionView {
    pub(super) fn new(record: Stored<Permission>) -> Self {
        PermissionView { record: Arc::new(record) }
    }

    /// The expressions as they were set.
    pub fn record(&self) -> &Arc<Stored<Permission>> {
        &self.record
    }

    /// Whether the user may do this to the queue or exchange of this name.
    pub fn allows(&self, access: Access, resource: &str) -> bool {
        self.allows_with(access, resource, |name| self.pattern(access).matches(name))
    }

    /// [`allows`](Self::allows) for a caller that remembers verdicts. Unless everything is allowed, `matches` is asked
    /// whether the [pattern](Self::pattern) matches a name.
    pub fn allows_with(&self, access: Access, resource: &str, matches: impl FnOnce(&str) -> bool) -> bool {
        let name = if resource.is_empty() { DEFAULT_EXCHANGE } else { resource };
        matches_everything(self.expression(access)) || matches(name)
    }

    /// Whether the user may do this to every queue or exchange whose name begins with `prefix`. In doubt, it may not.
    pub fn allows_all_from(&self, access: Access, prefix: &str) -> bool {
        matches_all_from(prefix, self.expression(access), &self.pattern(access))
    }

    /// One of the expressions. It is compiled now unless it is cached.
    pub fn pattern(&self, access: Access) -> Arc<ResourcePattern> {
        compiled(self.expression(access))
    }

    fn expression(&self, access: Access) -> &str {
        match access {
            Access::Configure => &self.record.configure,
            Access::Write => &self.record.write,
            Access::Read => &self.record.read,
        }
    }

    /// Whether the user may do anything at all to it: what a passive declare asks.
    pub fn allows_any(&self, resource: &str) -> bool {
        [Access::Configure, Access::Write, Access::Read].iter().any(|access| self.allows(*access, resource))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_matches_anywhere_and_the_empty_one_nowhere() {
        for (expression, name, expected) in [
            ("", "q", false),
            ("", "", false),
            (".*", "", true),
            ("b", "abc", true),
            ("^b", "abc", false),
            ("^(?!amq\\.).*", "amq.direct", false),
            ("^(?!amq\\.).*", "orders", true),
            ("(", "(", false),
            ("^amq\\.default$", "amq.default", true),
        ] {
            assert_eq!(ResourcePattern::new(expression).matches(name), expected, "{expression} {name}");
        }
    }

    #[test]
    fn only_an_expression_that_leaves_the_rest_open_covers_a_prefix() {
        for (expression, prefix, expected) in [
            (".*", "", true),
            ("^team", "team.", true),
            (r"^(team\..*|amq\.default)$", "team.", true),
            ("", "", false),
            ("^team", "", false),
            (r"^team\.", "team", false),
            ("^team$", "team", false),
            ("^team[a-z]*$", "team", false),
            (r"^team\b", "team", false),
            ("^(?!payroll)", "", false),
            ("^[^p]", "", false),
        ] {
            let covers = matches_all_from(prefix, expression, &ResourcePattern::new(expression));
            assert_eq!(covers, expected, "{expression} {prefix}");
        }
    }

    #[test]
    fn an_expression_over_its_budget_denies() {
        let pattern = ResourcePattern::new("^(a|a|aa)+(?=b)$");
        assert!(matches!(pattern, ResourcePattern::Backtracking(_)));
        assert!(!pattern.matches(&"a".repeat(200)));
        assert!(matches!(ResourcePattern::new(&"a".repeat(2000)), ResourcePattern::Nothing));
    }
}
