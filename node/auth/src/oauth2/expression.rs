//! The parts of a scope as regular expressions, for `scope_pattern_syntax = regex`.

use std::sync::LazyLock;

use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use regex::{Captures, Regex};
use serde_json::Value;
use warren_metastore::projections::ResourcePattern;

/// RabbitMQ's limit on the bytes of one part.
const MAX_BYTES: usize = 2048;

/// Inline flags, comments, callouts and verbs, with which RabbitMQ lets a scope grant nothing.
static MODIFIER: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\(\?[-a-zA-OQ-Z#^]|\(\*").expect("it is valid"));
/// An escape such as `\.` or `\p{L}`, a variable such as `{sub}`, or a run of percent escapes.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\\[pPx]\{[^}]*\}|\\.|\{([^{}0-9,][^{}]*)\}|((?:%[0-9a-fA-F]{2})+)").expect("it is valid")
});

/// One part of a scope. It must match a name entirely.
pub struct Expression {
    /// The text between the occurrences of `{vhost}`.
    pieces: Vec<String>,
    /// The virtual host for which it was last compiled, and the result. A connection has only one.
    compiled: Mutex<Option<(String, ResourcePattern)>>,
}

impl Expression {
    /// `None` if it is too long, has a modifier, or uses a claim that the token lacks.
    pub fn parse(text: &str, claims: &Value) -> Option<Self> {
        if text.len() > MAX_BYTES || MODIFIER.is_match(text) {
            return None;
        }
        let pieces = text.split("{vhost}").map(|piece| expand(piece, claims)).collect::<Option<_>>()?;
        Some(Expression { pieces, compiled: Mutex::new(None) })
    }

    pub fn matches(&self, text: &str, vhost: &str) -> bool {
        let mut compiled = self.compiled.lock();
        compiled.take_if(|(known, _)| known != vhost);
        let compile = || (vhost.to_owned(), ResourcePattern::whole(&self.pieces.join(&regex::escape(vhost))));
        compiled.get_or_insert_with(compile).1.matches(text)
    }
}

/// Replaces `{CLAIM}` and `%XX` by expressions that match their values literally.
fn expand(text: &str, claims: &Value) -> Option<String> {
    let mut is_complete = true;
    let expanded = TOKEN.replace_all(text, |token: &Captures<'_>| {
        let value = match (token.get(1), token.get(2)) {
            (Some(claim), _) => claims[claim.as_str()].as_str().map(str::to_owned),
            (_, Some(escapes)) => percent_decode_str(escapes.as_str()).decode_utf8().ok().map(String::from),
            (None, None) => return token[0].to_owned(),
        };
        is_complete &= value.is_some();
        regex::escape(&value.unwrap_or_default())
    });
    is_complete.then(|| expanded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_matches_whole_names_and_takes_variables_literally() {
        let claims = serde_json::json!({"sub": "a.*"});
        let long = format!("{}|q", "x".repeat(MAX_BYTES - 2));
        let too_long = format!("x{long}");
        for (text, name, expected) in [
            ("orders-[0-9]{2,3}", "orders-123", true),
            ("orders-[0-9]{2,3}", "orders-1234", false),
            ("a|b", "ab", false),
            ("a)|(b", "ab", false),
            ("q", "q\n", false),
            ("(?!admin).*", "user", true),
            ("(?!admin).*", "admin", false),
            ("(?i)q", "q", false),
            (r"\p{L}+", "q", true),
            ("%2F", "/", true),
            ("{sub}", "a.*", true),
            ("{sub}", "ab", false),
            ("{missing}.*", "q", false),
            ("{vhost}-.+", "e.u-q", true),
            ("{vhost}-.+", "exu-q", false),
            (long.as_str(), "q", true),
            (too_long.as_str(), "q", false),
        ] {
            let matches = Expression::parse(text, &claims).is_some_and(|expression| expression.matches(name, "e.u"));
            assert_eq!(matches, expected, "{text} {name}");
        }
    }
}
