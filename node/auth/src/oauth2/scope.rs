//! Scopes of the form `PERMISSION:VHOST/NAME[/ROUTING_KEY]`.

use percent_encoding::percent_decode_str;
use serde_json::Value;
use warren_metastore::projections::{Access, has_wildcard};

use super::expression::Expression;
use crate::{Question, permission_name};

/// How the parts of a scope are read: `scope_pattern_syntax`.
#[derive(Clone, Copy, Debug, Default)]
pub enum Syntax {
    #[default]
    Wildcard,
    Regex,
}

pub struct Scope {
    permission: Access,
    vhost: Pattern,
    name: Pattern,
    /// Without it, the scope grants no key on a topic exchange, so that it cannot undo another scope's limit on keys.
    key: Option<Pattern>,
    /// Whether `key` is for binding keys and uses `{vhost}`.
    binds_by_vhost: bool,
}

impl Scope {
    /// `None` if the text is no such scope, or uses a claim that the token lacks.
    pub fn parse(text: &str, claims: &Value, syntax: Syntax) -> Option<Scope> {
        let (word, path) = text.split_once(':')?;
        let permission =
            [Access::Configure, Access::Write, Access::Read].into_iter().find(|p| permission_name(*p) == word)?;
        let pattern = |text| match syntax {
            Syntax::Wildcard => Wildcard::parse(text, claims).map(Pattern::Wildcard),
            Syntax::Regex => Expression::parse(text, claims).map(|expression| Pattern::Regex(Box::new(expression))),
        };
        let (vhost, name, key) = match path.split('/').collect::<Vec<_>>()[..] {
            [vhost, name] => (vhost, name, None),
            [vhost, name, key] => (vhost, name, Some((key, pattern(key)?))),
            _ => return None,
        };

        // A value is literal in the pattern, but a `*` or `#` in it is a wildcard in the binding key that it permits.
        let is_for_bindings = permission == Access::Read;
        let key = key.filter(|(text, _)| !(is_for_bindings && uses_claim_with_wildcard(text, claims)));
        let binds_by_vhost = is_for_bindings && key.as_ref().is_some_and(|(text, _)| text.contains("{vhost}"));
        let key = key.map(|(_, pattern)| pattern);
        Some(Scope { permission, vhost: pattern(vhost)?, name: pattern(name)?, key, binds_by_vhost })
    }

    pub fn allows(&self, vhost: &str, question: Question<'_>) -> bool {
        let covers = |permission, name| self.permission == permission && self.name.matches(name, vhost);
        self.vhost.matches(vhost, vhost)
            && match question {
                Question::Vhost => true,
                Question::Resource(permission, resource) => covers(permission, resource.name()),
                Question::Topic { permission, exchange, key } => {
                    covers(permission, exchange)
                        && !(self.binds_by_vhost && has_wildcard(vhost))
                        && self.key.as_ref().is_some_and(|keys| keys.matches(key, vhost))
                }
            }
    }
}

fn uses_claim_with_wildcard(text: &str, claims: &Value) -> bool {
    let mut claims = claims.as_object().into_iter().flatten();
    claims.any(|(name, value)| value.as_str().is_some_and(has_wildcard) && text.contains(&format!("{{{name}}}")))
}

enum Pattern {
    Wildcard(Wildcard),
    Regex(Box<Expression>),
}

impl Pattern {
    fn matches(&self, text: &str, vhost: &str) -> bool {
        match self {
            Pattern::Wildcard(wildcard) => wildcard.matches(text, vhost),
            Pattern::Regex(expression) => expression.matches(text, vhost),
        }
    }
}

/// The literals between wildcards. Each is a list of pieces with `{vhost}` between them.
struct Wildcard(Vec<Vec<String>>);

impl Wildcard {
    fn parse(text: &str, claims: &Value) -> Option<Wildcard> {
        let literal = |literal: &str| literal.split("{vhost}").map(|piece| expand(piece, claims)).collect();
        text.split('*').map(literal).collect::<Option<Vec<Vec<String>>>>().map(Wildcard)
    }

    fn matches(&self, text: &str, vhost: &str) -> bool {
        let mut literals = self.0.iter().map(|pieces| pieces.join(vhost));
        let Some(rest) = literals.next().and_then(|first| text.strip_prefix(&first)) else { return false };
        let Some(last) = literals.next_back() else { return rest.is_empty() };
        let rest = literals.try_fold(rest, |rest, literal| Some(rest.split_once(&literal)?.1));
        rest.is_some_and(|rest| rest.ends_with(&last))
    }
}

/// Decodes `%XX` and replaces `{CLAIM}`. A claim's value is taken literally.
fn expand(mut text: &str, claims: &Value) -> Option<String> {
    let mut expanded = String::new();
    while let Some((before, rest)) = text.split_once('{')
        && let Some((claim, after)) = rest.split_once('}')
    {
        expanded.push_str(&percent_decode_str(before).decode_utf8().ok()?);
        expanded.push_str(claims[claim].as_str()?);
        text = after;
    }
    expanded.push_str(&percent_decode_str(text).decode_utf8().ok()?);
    Some(expanded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Resource;

    #[test]
    fn only_a_scope_with_a_routing_key_grants_topics() {
        let topic = Question::Topic { permission: Access::Write, exchange: "events", key: "eu.1" };
        for (text, expected) in [("write:*/*", false), ("write:*/*/us.*", false), ("write:*/*/eu.*", true)] {
            let scope = Scope::parse(text, &Value::Null, Syntax::Wildcard).unwrap();
            assert!(scope.allows("/", Question::Resource(Access::Write, Resource::Exchange("events"))));
            assert_eq!(scope.allows("/", topic), expected, "{text}");
        }
    }

    #[test]
    fn a_claim_or_vhost_with_a_wildcard_grants_no_binding_key() {
        for (value, may_bind) in [("*", false), ("#", false), ("a.*", false), ("a*", true)] {
            let claims = serde_json::json!({"sub": value, "unused": "#"});
            let key = &format!("users.{value}");
            for (syntax, path, vhost) in [
                (Syntax::Wildcard, "*/*/users.{sub}", "/"),
                (Syntax::Wildcard, "*/*/users.{vhost}", value),
                (Syntax::Regex, r".*/.*/users\.{sub}", "/"),
                (Syntax::Regex, r".*/.*/users\.{vhost}", value),
            ] {
                for (permission, expected) in [(Access::Read, may_bind), (Access::Write, true)] {
                    let text = format!("{}:{path}", permission_name(permission));
                    let scope = Scope::parse(&text, &claims, syntax).unwrap();
                    let topic = Question::Topic { permission, exchange: "events", key };
                    assert_eq!(scope.allows(vhost, topic), expected, "{text} {value}");
                    assert!(scope.allows(vhost, Question::Resource(permission, Resource::Queue("q"))));
                }
            }
        }
    }

    #[test]
    fn patterns_are_anchored_and_only_a_bare_star_is_a_wildcard() {
        let claims = serde_json::json!({"sub": "a*"});
        for (scope, queue, expected) in [
            ("read:*/*", "q", true),
            ("write:*/*", "q", false),
            ("read:other/*", "q", false),
            ("read:*", "q", false),
            ("read:%2F/q", "q", true),
            ("read:%2F/q", "qq", false),
            ("read:*/a*b*c", "a-b-b-c", true),
            ("read:*/ab*ba", "aba", false),
            ("read:*/a%2A", "ab", false),
            ("read:*/{vhost}-{sub}", "/-a*", true),
            ("read:*/{sub}", "ab", false),
            ("read:*/{missing}*", "q", false),
        ] {
            let question = Question::Resource(Access::Read, Resource::Queue(queue));
            let allowed =
                Scope::parse(scope, &claims, Syntax::Wildcard).is_some_and(|scope| scope.allows("/", question));
            assert_eq!(allowed, expected, "{scope} {queue}");
        }
    }
}
