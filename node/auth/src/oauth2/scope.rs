//! Scopes of the form `PERMISSION:VHOST/NAME[/ROUTING_KEY]`.

use percent_encoding::percent_decode_str;
use serde_json::Value;
use warren_metastore::projections::Access;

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
            [vhost, name, key] => (vhost, name, Some(pattern(key)?)),
            _ => return None,
        };
        Some(Scope { permission, vhost: pattern(vhost)?, name: pattern(name)?, key })
    }

    pub fn allows(&self, vhost: &str, question: Question<'_>) -> bool {
        let covers = |permission, name| self.permission == permission && self.name.matches(name, vhost);
        self.vhost.matches(vhost, vhost)
            && match question {
                Question::Vhost => true,
                Question::Resource(permission, resource) => covers(permission, resource.name()),
                Question::Topic { permission, exchange, key } => {
                    covers(permission, exchange) && self.key.as_ref().is_some_and(|keys| keys.matches(key, vhost))
                }
            }
    }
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
