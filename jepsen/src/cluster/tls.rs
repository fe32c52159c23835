//! Mutual TLS between the nodes of a run.

use std::io;
use std::path::Path;
use std::process::Command;

use crate::host::Network;

/// Makes one self-signed certificate for all nodes in `directory`, and returns the settings that require it.
pub fn require_peer_tls(directory: &Path, network: &dyn Network, nodes: usize) -> io::Result<Vec<String>> {
    let directory = directory.canonicalize()?;
    let names: Vec<String> = (0..nodes).map(|index| format!("IP:{}", network.address(index))).collect();
    let made = Command::new("openssl")
        .args("req -x509 -newkey ed25519 -nodes -keyout peer.key -out peer.pem -subj /CN=jepsen".split(' '))
        .args(["-addext", "basicConstraints=CA:FALSE", "-addext", &format!("subjectAltName={}", names.join(","))])
        .current_dir(&directory)
        .output()
        .map_err(|error| io::Error::other(format!("failed to run openssl: {error}")))?;
    if !made.status.success() {
        return Err(io::Error::other(format!("openssl failed: {}", String::from_utf8_lossy(&made.stderr))));
    }
    let files = [("cacertfile", "peer.pem"), ("certfile", "peer.pem"), ("keyfile", "peer.key")];
    let mut lines = files.map(|(key, file)| format!("peer.tls.{key} = {}", directory.join(file).display())).to_vec();
    lines.push("peer.tls.required = true".to_owned());
    Ok(lines)
}
