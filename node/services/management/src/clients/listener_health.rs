//! Health checks of listeners: certificate expiry, and whether new clients can connect.

use std::time::Duration;

use serde::Serialize;
use warren_net::{ConnectionLimit, TlsAcceptor};

use crate::{Code, Error, Process, Result};

/// Protocols of listeners that carry no messages.
pub const ADMINISTRATIVE: [&str; 5] = ["clustering", "http", "https", "http/prometheus", "https/prometheus"];

/// A certificate that a listener uses and that expires soon or has expired.
#[derive(Debug, Clone, Serialize)]
pub struct ExpiringCertificate {
    /// The listener's protocol.
    pub protocol: &'static str,
    /// Its address.
    pub interface: String,
    /// Its port.
    pub port: u16,
    /// The file that the certificate was loaded from.
    pub file: String,
    /// The certificate's subject.
    pub subject: String,
    /// The end of its validity, in RFC 3339 form.
    pub expires_on: String,
}

/// Parses a period such as `4` `weeks`. A month has 30 days and a year 365.
pub fn period(count: &str, unit: &str) -> Result<Duration> {
    let invalid = |text: String| Error::new(Code::Invalid, text);
    let count: u32 = count.parse().map_err(|_| invalid(format!("`{count}` is not a non-negative integer")))?;
    let days = match unit.to_lowercase().as_str() {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => return Err(invalid(format!("unit `{unit}` is not one of days, weeks, months, years"))),
    };
    Ok(Duration::from_secs(u64::from(count) * days * 86_400))
}

/// The certificates in use, authorities included, that expire within the period.
pub fn expiring_certificates(process: &dyn Process, within: Duration) -> Vec<ExpiringCertificate> {
    let now = warren_env::time::wall();
    let mut expiring = Vec::new();
    for listener in process.listeners() {
        for file in listener.tls.iter().flat_map(TlsAcceptor::certificates_in_use) {
            let soon =
                file.certificates.iter().filter(|c| c.not_after().duration_since(now).unwrap_or_default() <= within);
            expiring.extend(soon.map(|certificate| ExpiringCertificate {
                protocol: listener.protocol,
                interface: listener.interface.clone(),
                port: listener.port,
                file: file.path.display().to_string(),
                subject: certificate.subject(),
                expires_on: certificate.expires_on(),
            }));
        }
    }
    expiring
}

/// Why a new client would fail although the node's ports accept TCP connections; empty if it would not.
pub fn connection_obstacles(process: &dyn Process) -> Vec<String> {
    let listeners = process.listeners();
    let mut obstacles = Vec::new();
    if listeners.iter().all(|listener| ADMINISTRATIVE.contains(&listener.protocol)) {
        obstacles.push("no client listener is open".to_owned());
    }
    for listener in &listeners {
        if listener.tls.as_ref().is_some_and(|tls| !tls.is_valid_at(warren_env::time::wall())) {
            obstacles.push(format!("the certificate on port {} has expired or is not valid yet", listener.port));
        }
    }
    let sockets = ConnectionLimit::clients();
    if sockets.used() >= sockets.max() {
        obstacles.push(format!("all {} file descriptors for clients are in use", sockets.max()));
    }
    if let Ok(broker) = process.broker()
        && let Some(limit) = broker.config().max_connections
        && broker.connections().len() >= limit
    {
        obstacles.push(format!("max_connections ({limit}) is reached"));
    }
    if let Ok(broker) = process.broker()
        && let Err(isolated) = broker.metadata().check_not_isolated()
    {
        obstacles.push(isolated.to_string());
    }
    obstacles
}
