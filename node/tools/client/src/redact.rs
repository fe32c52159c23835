//! Removing passwords from text.

/// The text without the credentials and queries of the URIs in it. A URI ends with the JSON string that holds it.
pub fn redact(mut text: &str) -> String {
    let mut out = String::new();
    while let Some(at) = text.find(':') {
        let (before, after) = text.split_at(at + 1);
        out.push_str(before);
        text = after;
        if let Some(after) = after.strip_prefix("//").or(after.strip_prefix(r"\/\/")) {
            let end = after.match_indices('"').map(|(at, _)| at).find(|at| !after[..*at].ends_with('\\'));
            let (uri, rest) = after.split_at(end.unwrap_or(after.len()));
            if may_hold_secret(&before[..at], uri) {
                out.extend(["//", address(uri)]);
                text = rest;
            }
        }
    }
    out + text
}

/// The same for a text that is one URI. Other text is returned as it is.
pub fn redact_uri(text: &str) -> String {
    match text.split_once("://") {
        Some((scheme, rest)) if may_hold_secret(scheme, rest) => format!("{scheme}://{}", address(rest)),
        _ => text.to_owned(),
    }
}

/// Credentials are secret under any scheme, a misspelt one too. AMQP's query may hold the password of a key.
fn may_hold_secret(scheme: &str, rest: &str) -> bool {
    scheme.ends_with("amqp") || scheme.ends_with("amqps") || rest.contains('@') || rest.contains("password=")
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
        assert_eq!(redact_uri("AMQP://u:p@h"), "AMQP://h");
        assert_eq!(redact("https://h/?page=1"), "https://h/?page=1");
    }

    #[test]
    fn delimiters_in_a_password_reveal_none_of_it() {
        for uri in
            [r#"amqp://u:x\"x@h"#, "amqp://u:x://x@h", "amqps://h?password=x@x", r"amqp:\/\/u:x@h", "ampq://u:x@h"]
        {
            assert!(!redact(uri).contains('x'), "{uri}");
        }
    }
}
