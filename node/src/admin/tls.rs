//! Commands that show the node's TLS setup.

use serde_json::json;
use warren_management::Process;
use warren_management::wire::{DOCUMENT, Request};
use warren_net::TlsAcceptor;

use super::invalid;
use super::response::{CommandResult, rows, value};
use super::state::NodeState;

/// `certificates`: those that are loaded, which may differ from the files.
pub fn certificates(state: &NodeState) -> CommandResult {
    let mut found = Vec::new();
    for listener in state.listeners() {
        for file in listener.tls.iter().flat_map(|tls| [tls.certfile(), tls.cacertfile()]).flatten() {
            found.extend(file.certificates.iter().map(|certificate| {
                json!({
                    "protocol": listener.protocol,
                    "interface": listener.interface,
                    "port": listener.port,
                    "file": file.path.display().to_string(),
                    "subject": certificate.subject(),
                    "issuer": certificate.issuer(),
                    "serial_number": certificate.serial_number(),
                    "expires_on": certificate.expires_on(),
                })
            }));
        }
    }
    rows(found)
}

/// `tls_versions`.
pub fn versions() -> CommandResult {
    let versions = TlsAcceptor::supported_versions();
    value(json!({"text": versions.join("\n"), DOCUMENT: {"versions": versions}}))
}

/// `cipher_suites`: all that a listener can offer, by the names that the configuration takes.
pub fn cipher_suites(request: &Request) -> CommandResult {
    if let Some(format) = request.non_empty("format").filter(|format| !format.eq_ignore_ascii_case("openssl")) {
        return Err(invalid(format!("the format `{format}` is not supported: cipher suites have OpenSSL's names")));
    }
    let suites = TlsAcceptor::supported_cipher_suites();
    value(json!({"text": suites.join("\n"), DOCUMENT: suites}))
}
