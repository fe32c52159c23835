//! The node's TLS options for outgoing connections.

use std::collections::BTreeMap;
use std::fmt;

use warren_client::Uri;

/// Options that apply unless a URI has its own, by their query parameter.
#[derive(Clone, Default)]
pub struct TlsDefaults(pub BTreeMap<String, String>);

impl fmt::Debug for TlsDefaults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl TlsDefaults {
    pub(crate) fn apply(&self, uri: &Uri) -> Uri {
        let mut merged = uri.clone();
        for (key, value) in &self.0 {
            if !uri.tls_options.iter().any(|(own, _)| group(own) == group(key)) {
                merged.tls_options.push((key.clone(), value.clone()));
            }
        }
        merged
    }
}

/// A list, or a certificate with its key, is overridden as a whole.
fn group(key: &str) -> &str {
    match key {
        "keyfile" | "password" => "certfile",
        _ => key.split_once('.').map_or(key, |(list, _)| list),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_overrides_tls_defaults_by_group() {
        let uri = |query: &str| Uri::parse_lazy(&format!("amqps://h?{query}")).unwrap();
        let defaults = TlsDefaults(uri("cacertfile=ca&keyfile=k&versions.2=tlsv1.2").tls_options.into_iter().collect());
        let merged = defaults.apply(&uri("certfile=c&versions.1=tlsv1.3"));
        assert_eq!(merged.tls_options, uri("certfile=c&versions.1=tlsv1.3&cacertfile=ca").tls_options);
    }
}
