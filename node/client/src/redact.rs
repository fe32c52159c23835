//! Removing passwords from text.

/// The text without the credentials and queries of the AMQP URIs in it.
pub fn redact(text: &str) -> String {
    let mut parts = text.split("://");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_amqp = out.ends_with("amqp") || out.ends_with("amqps");
        let (uri, rest) = part.split_at(if is_amqp { part.find('"').unwrap_or(part.len()) } else { 0 });
        let address = uri.rsplit('@').next().unwrap_or_default();
        out.extend(["://", address.split('?').next().unwrap_or_default(), rest]);
    }
    out
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_address_is_left() {
        assert_eq!(
            super::redact(r#"["amqps://u:p@ss@h/v?password=x", "amqp://", "a@b"]"#),
            r#"["amqps://h/v", "amqp://", "a@b"]"#
        );
    }
}
