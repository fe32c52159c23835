//! Removing passwords from text.

/// The text without the credentials and queries of the AMQP URIs in it. A URI ends with the JSON string that holds it.
pub fn redact(mut text: &str) -> String {
    let mut out = String::new();
    while let Some(at) = text.find(':') {
        let (before, after) = text.split_at(at + 1);
        out.push_str(before);
        text = after;
        if (before.ends_with("amqp:") || before.ends_with("amqps:"))
            && let Some(after) = after.strip_prefix("//").or(after.strip_prefix(r"\/\/"))
        {
            let end = after.match_indices('"').map(|(at, _)| at).find(|at| !after[..*at].ends_with('\\'));
            let (uri, rest) = after.split_at(end.unwrap_or(after.len()));
            out.extend(["//", address(uri)]);
            text = rest;
        }
    }
    out + text
}

/// The same for a text that is one URI. Other text is returned as it is.
pub fn redact_uri(text: &str) -> String {
    match text.split_once("://") {
        Some((scheme @ ("amqp" | "amqps"), rest)) => format!("{scheme}://{}", address(rest)),
        _ => text.to_owned(),
    }
}

/// What is between credentials and query. Nothing if a `?` precedes an `@`: either may be part of a password.
fn address(uri: &str) -> &str {
    uri.get(uri.rfind('@').map_or(0, |at| at + 1)..uri.find('?').unwrap_or(uri.len())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_is_left() {
        assert_eq!(
            redact(r#"["amqps://u:p@ss@h/v?password=x", "amqp://", "a@b"]"#),
            r#"["amqps://h/v", "amqp://", "a@b"]"#
        );
        assert_eq!(redact_uri(r#"amqp://u:a"b@h/v"#), "amqp://h/v");
    }

    #[test]
    fn delimiters_in_a_password_reveal_none_of_it() {
        for uri in [r#"amqp://u:x\"x@h"#, "amqp://u:x://x@h", "amqps://h?password=x@x", r"amqp:\/\/u:x@h"] {
            assert!(!redact(uri).contains('x'), "{uri}");
        }
    }
}
