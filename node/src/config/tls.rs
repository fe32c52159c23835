//! TLS settings: `ssl_options.*` for clients and `peer.tls.*` between nodes.
//!
//! Certificates are loaded with the configuration, so that one that cannot be used stops the boot.

use std::time::Duration;

use warren_net::{Applied, LoginFrom, PeerTls, SanType, TlsAcceptor, TlsError, TlsOptions};

use super::keys::Draft;
use super::settings::{Mechanism, NodeName, Settings};
use super::syntax::Assignment;
use super::value::ValueError;
use super::{Origin, Problem, value};

/// The loaded TLS settings.
#[derive(Clone, Debug)]
pub struct Tls {
    /// From `ssl_options`; set whenever a listener needs it.
    pub clients: Option<TlsAcceptor>,
    /// From `peer.tls`.
    pub peers: Option<PeerTls>,
    /// Where EXTERNAL finds the user name.
    pub login_from: LoginFrom,
    /// Time for a client's PROXY header and TLS handshake.
    pub handshake_timeout: Duration,
}

impl Default for Tls {
    fn default() -> Self {
        Tls { clients: None, peers: None, login_from: LoginFrom::default(), handshake_timeout: Duration::from_secs(5) }
    }
}

/// The TLS keys that have been read.
#[derive(Debug, Default)]
pub struct TlsDraft {
    /// `ssl_options.*`.
    pub clients: Option<TlsOptions>,
    /// `peer.tls.*`.
    pub peers: Option<TlsOptions>,
    /// `peer.tls.required`.
    pub peers_required: bool,
    /// `ssl_cert_login_san_type`.
    pub san_type: SanType,
    /// `ssl_cert_login_san_index`.
    pub san_index: usize,
}

/// Sets one option under any prefix; `key` is the parts after it. The result is for [`Draft::no_effect`].
pub fn set_option(options: &mut TlsOptions, key: &[&str], text: &str) -> Result<Option<&'static str>, ValueError> {
    let key = key.join(".");
    match options.set(&key, text) {
        Ok(Applied::Yes) => Ok(None),
        Ok(Applied::NoEffect(reason)) => Ok(Some(reason)),
        Err(TlsError::UnknownKey) => {
            let distances = TlsOptions::KEYS.iter().map(|known| (strsim::damerau_levenshtein(known, &key), known));
            Err(match distances.min() {
                Some((..=3, nearest)) => ValueError::MisspeltKey { nearest },
                _ => ValueError::UnknownKey,
            })
        }
        Err(error) => Err(ValueError::rejected(error)),
    }
}

pub(super) fn client_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = set_option(draft.tls.clients.get_or_insert_default(), key, text)?;
    Ok(())
}

pub(super) fn peer_option(draft: &mut Draft, key: &[&str], text: &str) -> Result<(), ValueError> {
    draft.no_effect = set_option(draft.tls.peers.get_or_insert_default(), key, text)?;
    Ok(())
}

pub fn login_from(text: &str) -> Result<LoginFrom, ValueError> {
    let san = LoginFrom::SubjectAltName(SanType::default(), 0);
    let choices = [
        ("distinguished_name", LoginFrom::DistinguishedName),
        ("common_name", LoginFrom::CommonName),
        ("subject_alternative_name", san),
        ("subject_alt_name", san),
    ];
    value::word(text, &choices)
}

pub fn san_type(text: &str) -> Result<SanType, ValueError> {
    use SanType::{Dns, Email, Ip, OtherName, Uri};
    value::word(text, &[("dns", Dns), ("ip", Ip), ("email", Email), ("uri", Uri), ("other_name", OtherName)])
}

impl TlsDraft {
    /// Loads the certificates into `settings`.
    pub(super) fn finish(
        self,
        settings: &mut Settings,
        node: &NodeName,
        assignments: &[Assignment],
        problems: &mut Vec<Problem>,
        warnings: &mut Vec<Problem>,
    ) {
        let first = |prefix: &str| assignments.iter().find(|assignment| assignment.name().starts_with(prefix));
        let about = |prefix: &str, text: &str| {
            let origin = first(prefix).map_or(Origin::File("configuration".into()), |first| first.origin.clone());
            Problem::new(origin, format!("{prefix}: {text}"))
        };
        if let LoginFrom::SubjectAltName(..) = settings.tls.login_from {
            settings.tls.login_from = LoginFrom::SubjectAltName(self.san_type, self.san_index);
        }
        let verifies = self.clients.as_ref().is_some_and(TlsOptions::verifies_clients);
        if settings.auth.mechanisms.contains(&Mechanism::External) && !verifies {
            let list = if settings.auth.mechanisms.len() == 1 { &mut *problems } else { &mut *warnings };
            list.push(about("auth_mechanisms", "EXTERNAL is not offered without ssl_options.verify = verify_peer"));
        }
        if settings.uses_ssl_options() {
            match TlsAcceptor::new(&self.clients.unwrap_or_default()) {
                Ok(acceptor) => {
                    if !acceptor.is_valid_at(warren_env::time::wall()) {
                        warnings.push(about("ssl_options.certfile", "the certificate has expired or is not valid yet"));
                    }
                    settings.tls.clients = Some(acceptor);
                }
                Err(error) => problems.push(about("ssl_options", &error.to_string())),
            }
            if first("trust_store").is_some() {
                problems
                    .push(about("trust_store", "not supported; use ssl_options.cacertfile and ssl_options.crlfile"));
            }
        } else if self.clients.is_some() {
            warnings.push(about("ssl_options", "no effect without a TLS listener; set listeners.ssl.default"));
        }
        if self.peers.is_some() || self.peers_required {
            if !settings.peer.encryption {
                warnings.push(about("peer.encryption", "no effect between nodes that have certificates in peer.tls.*"));
            }
            match PeerTls::new(&self.peers.unwrap_or_default(), node.host(), self.peers_required) {
                Ok(peers) => settings.tls.peers = Some(peers),
                Err(error) => problems.push(about("peer.tls", &error.to_string())),
            }
        }
    }
}

impl Settings {
    /// Whether any protocol has a listener that takes its certificates from `ssl_options`.
    fn uses_ssl_options(&self) -> bool {
        crate::frontends::listeners().any(|kind| kind.uses_ssl_options && !(kind.addresses)(self).is_empty())
    }
}
