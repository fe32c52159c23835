//! The TLS keys of the configuration, without their prefix.

#![allow(clippy::disallowed_methods, reason = "the configuration names these files")]

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ProtocolVersion, SupportedCipherSuite};

use super::{TlsError, normalize, suites};

/// What setting a key achieved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// It takes effect.
    Yes,
    /// The key has no effect, which does not weaken TLS. Holds the reason, for a warning.
    NoEffect(&'static str),
}

/// Entries of a list, ordered by number and then by name.
type List<T> = BTreeMap<(u64, String), T>;

/// The keys under `ssl_options`, `management.ssl` or a prefix like them.
#[derive(Clone, Default)]
pub struct TlsOptions {
    pub(super) cacertfile: Option<PathBuf>,
    pub(super) certfile: Option<PathBuf>,
    pub(super) keyfile: Option<PathBuf>,
    pub(super) crlfile: Option<PathBuf>,
    pub(super) password: Option<String>,
    pub(super) verify_peer: Option<bool>,
    pub(super) fail_if_no_peer_cert: Option<bool>,
    pub(super) depth: Option<u8>,
    pub(super) honor_cipher_order: bool,
    pub(super) crl_check: bool,
    /// Clients' certificates are matched against host names, as on the peer port. No key sets it.
    pub(super) clients_are_hosts: bool,
    versions: List<ProtocolVersion>,
    ciphers: List<Option<SupportedCipherSuite>>,
    /// A key that is an error once the options are used.
    unsupported: Option<String>,
}

impl fmt::Debug for TlsOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsOptions").field("certfile", &self.certfile).finish_non_exhaustive()
    }
}

impl TlsOptions {
    /// The keys that take effect, for suggestions and documentation. `*` is a list index.
    pub const KEYS: &[&str] = &[
        "cacertfile",
        "certfile",
        "keyfile",
        "password",
        "verify",
        "fail_if_no_peer_cert",
        "depth",
        "crlfile",
        "crl_check",
        "versions.*",
        "ciphers.*",
        "honor_cipher_order",
    ];

    /// Sets a key such as `certfile` or `versions.1`. Files must be readable; their content is checked on use.
    pub fn set(&mut self, key: &str, value: &str) -> Result<Applied, TlsError> {
        let not = |expected| TlsError::Value { value: value.to_owned(), expected };
        let boolean = || match value {
            "true" | "on" => Ok(true),
            "false" | "off" => Ok(false),
            _ => Err(not("a boolean (true, false)")),
        };
        let file = || match std::fs::File::open(value) {
            Ok(_) => Ok(Some(PathBuf::from(value))),
            Err(error) => Err(TlsError::file(value.as_ref(), error)),
        };
        let position = |index: &str| (index.parse().unwrap_or(u64::MAX), index.to_owned());
        match key.split('.').collect::<Vec<_>>()[..] {
            ["cacertfile"] => self.cacertfile = file()?,
            ["certfile"] => self.certfile = file()?,
            ["keyfile"] => self.keyfile = file()?,
            ["crlfile"] => self.crlfile = file()?,
            ["password"] => self.password = Some(value.to_owned()),
            ["verify"] => match value {
                "verify_peer" | "verify_none" => self.verify_peer = Some(value == "verify_peer"),
                _ => return Err(not("one of verify_peer, verify_none")),
            },
            ["fail_if_no_peer_cert"] => self.fail_if_no_peer_cert = Some(boolean()?),
            ["depth"] => self.depth = Some(value.parse().map_err(|_| not("an integer in 0..255"))?),
            ["honor_cipher_order"] => self.honor_cipher_order = boolean()?,
            ["crl_check"] => self.crl_check = matches!(value, "peer" | "best_effort") || boolean()?,
            ["versions", index] => {
                let version = match value {
                    "tlsv1.3" => ProtocolVersion::TLSv1_3,
                    "tlsv1.2" => ProtocolVersion::TLSv1_2,
                    "tlsv1.1" => ProtocolVersion::TLSv1_1,
                    "tlsv1" => ProtocolVersion::TLSv1_0,
                    "sslv3" => ProtocolVersion::SSLv3,
                    _ => return Err(not("one of tlsv1.3, tlsv1.2")),
                };
                self.versions.insert(position(index), version);
                if !matches!(version, ProtocolVersion::TLSv1_3 | ProtocolVersion::TLSv1_2) {
                    return Ok(Applied::NoEffect("versions before TLS 1.2 are never offered"));
                }
            }
            ["ciphers", index] => {
                let suite = suites::named(value.trim_matches('"'));
                self.ciphers.insert(position(index), suite);
                if suite.is_none() {
                    return Ok(Applied::NoEffect("only ECDHE suites with AES-GCM or ChaCha20 are offered"));
                }
            }
            ["secure_renegotiate" | "client_renegotiation"] => {
                return boolean().map(|_| Applied::NoEffect("renegotiation is always refused"));
            }
            ["reuse_sessions" | "session_tickets"] => return Ok(Applied::NoEffect("sessions are never resumed")),
            ["dh" | "dhfile"] => return Ok(Applied::NoEffect("only elliptic-curve key exchange is offered")),
            ["honor_ecc_order" | "bypass_pem_cache" | "hibernate_after" | "log_alert" | "log_level"] => {
                return Ok(Applied::NoEffect("it tunes Erlang's TLS library"));
            }
            ["cert" | "cacerts" | "key" | "psk_identity" | "crl_sources" | "eccs" | "signature_algs", ..] => {
                self.unsupported = Some(key.to_owned());
            }
            _ => return Err(TlsError::UnknownKey),
        }
        Ok(Applied::Yes)
    }

    /// The options of a client that trusts the authorities in this file, or else the system's.
    pub fn trusting(cacertfile: Option<PathBuf>) -> Self {
        TlsOptions { cacertfile, ..TlsOptions::default() }
    }

    /// Whether a listener with these options asks clients for certificates.
    pub fn verifies_clients(&self) -> bool {
        self.verify_peer == Some(true)
    }

    /// Whether `fail_if_no_peer_cert = true` was written. `verify_peer` alone implies it, but does not count here.
    pub fn fails_without_certificate(&self) -> bool {
        self.fail_if_no_peer_cert == Some(true)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.cacertfile, &self.certfile, &self.keyfile, &self.crlfile].into_iter().flatten()
    }

    /// The provider with the permitted suites. A version without a suite is not offered.
    pub(super) fn provider(&self) -> Result<Arc<CryptoProvider>, TlsError> {
        if let Some(key) = &self.unsupported {
            return Err(TlsError::Unsupported(key.clone()));
        }
        let mut cipher_suites: Vec<_> = if self.ciphers.is_empty() {
            suites::all().map(|known| known.suite).collect()
        } else {
            self.ciphers.values().flatten().copied().collect()
        };
        if !self.versions.is_empty() {
            cipher_suites.retain(|suite| self.versions.values().any(|version| *version == suite.version().version));
        }
        if cipher_suites.is_empty() {
            return Err(TlsError::Conflict("versions and ciphers leave no supported cipher suite"));
        }
        let signature_verification_algorithms = normalize::algorithms();
        Ok(Arc::new(CryptoProvider {
            cipher_suites,
            signature_verification_algorithms,
            ..aws_lc_rs::default_provider()
        }))
    }
}
