//! Mutual TLS between nodes: one certificate serves both ends.

use rustls::pki_types::UnixTime;

use super::acceptor::Loaded;
use super::certificate::server_name;
use super::files::Material;
use super::{HandshakeError, TlsAcceptor, TlsConnector, TlsError, TlsOptions, reload, verifier};
use crate::Socket;

/// A node's TLS settings for its peer port. Changed files apply to new connections within seconds.
#[derive(Debug, Clone)]
pub struct PeerTls {
    acceptor: TlsAcceptor,
    required: bool,
}

impl PeerTls {
    /// Loads the files, and checks that a peer with the same `cacertfile` would accept the certificate from `host`.
    pub fn new(options: &TlsOptions, host: &str, required: bool) -> Result<Self, TlsError> {
        if options.verify_peer == Some(false) || options.fail_if_no_peer_cert == Some(false) {
            return Err(TlsError::Conflict("verification of peers cannot be turned off"));
        }
        let mut options = options.clone();
        options.verify_peer = Some(true);
        options.clients_are_hosts = true;
        let host = host.to_owned();
        let loaded = reload::watch(options, move |options| {
            let mut loaded = Loaded::new(options)?;
            check_own_certificate(options, &loaded.material, &host)?;
            loaded.connector = Some(TlsConnector::from_material(options, &loaded.material)?);
            Ok(loaded)
        })?;
        Ok(PeerTls { acceptor: TlsAcceptor { loaded, alpn: &[] }, required })
    }

    /// Whether peers without a certificate must be refused.
    pub fn is_required(&self) -> bool {
        self.required
    }

    /// The server side.
    pub fn acceptor(&self) -> &TlsAcceptor {
        &self.acceptor
    }

    /// Runs the handshake with the node at `host`.
    #[warren_env::boxed]
    pub async fn connect(&self, socket: Socket, host: &str) -> Result<Socket, HandshakeError> {
        let connector = self.acceptor.loaded.load().connector.clone();
        connector.expect("every load of peer files builds a connector").connect(socket, host).await
    }
}

fn check_own_certificate(options: &TlsOptions, material: &Material, host: &str) -> Result<(), TlsError> {
    let chain = material.identity.as_ref().and_then(|identity| identity.cert.split_first());
    let ((leaf, intermediates), path) = chain.zip(options.certfile.as_ref()).ok_or(TlsError::Missing("certfile"))?;
    let as_server = verifier::of_servers(options, material)?;
    let as_client = verifier::of_clients(options, material)?;
    let now = UnixTime::now();
    server_name(host)
        .and_then(|name| as_server.verify_server_cert(leaf, intermediates, &name, &[], now))
        .and_then(|_| as_client.verify_client_cert(leaf, intermediates, now))
        .map(drop)
        .map_err(|error| {
            let reason = format!(
                "peers would reject it ({error}); it must be issued by a CA in cacertfile for both server and client \
                 use, with `{host}` as a subject alternative name"
            );
            TlsError::file(path, reason)
        })
}
