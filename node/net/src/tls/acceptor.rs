//! The server side of TLS.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection};

use super::files::Material;
use super::{CertificateFile, HandshakeError, TlsConnector, TlsError, TlsOptions, in_use, reload, verifier};
use crate::Socket;

/// One generation of a listener's files.
pub(super) struct Loaded {
    pub config: Arc<ServerConfig>,
    pub material: Material,
    /// Set where the same files also serve outgoing connections.
    pub connector: Option<TlsConnector>,
}

impl Loaded {
    pub fn new(options: &TlsOptions) -> Result<Self, TlsError> {
        let material = Material::load(options)?;
        let identity = material.identity.clone().ok_or(TlsError::Missing("certfile"))?;
        let mut config = ServerConfig::builder_with_provider(material.provider.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier::of_clients(options, &material)?)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
        config.ignore_client_order = options.honor_cipher_order;
        // Disable session resumption. A resumed session would skip the check that the client's certificate is still
        // valid.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Loaded { config: Arc::new(config), material, connector: None })
    }
}

/// Accepts TLS connections. Changed files apply to new connections within seconds. Clones share them.
#[derive(Clone)]
pub struct TlsAcceptor {
    pub(super) loaded: Arc<ArcSwap<Loaded>>,
    pub(super) alpn: &'static [&'static str],
}

impl fmt::Debug for TlsAcceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsAcceptor").finish_non_exhaustive()
    }
}

impl TlsAcceptor {
    /// Loads and checks the files, and starts watching them.
    pub fn new(options: &TlsOptions) -> Result<Self, TlsError> {
        reload::watch(options.clone(), Loaded::new).map(|loaded| TlsAcceptor { loaded, alpn: &[] })
    }

    /// Negotiates one of these application protocols (RFC 7301), preferring the first. A client that offers only others
    /// is refused; one that offers none is accepted.
    #[must_use]
    pub fn with_alpn(self, alpn: &'static [&'static str]) -> Self {
        TlsAcceptor { alpn, ..self }
    }

    /// Runs the handshake. The caller bounds its time.
    #[warren_env::boxed]
    pub async fn accept(&self, socket: Socket) -> Result<Socket, HandshakeError> {
        let mut config = self.loaded.load().config.clone();
        if !self.alpn.is_empty() {
            Arc::make_mut(&mut config).alpn_protocols = self.alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
        }
        let connection = ServerConnection::new(config)?;
        socket.start_tls(connection.into()).await
    }

    /// Whether `time` is within the validity period of the listener's own certificate.
    pub fn is_valid_at(&self, time: SystemTime) -> bool {
        let own = self.certfile().and_then(|file| file.certificates.into_iter().next());
        own.is_some_and(|own| own.is_valid_at(time))
    }

    /// The versions that any listener can offer, newest first, as the configuration names them.
    pub fn supported_versions() -> Vec<String> {
        let names = rustls::DEFAULT_VERSIONS.iter().filter_map(|supported| supported.version.as_str());
        names.map(|name| name.to_lowercase().replace('_', ".")).collect()
    }

    /// The cipher suites that any listener can offer, the preferred one first, by their OpenSSL names.
    pub fn supported_cipher_suites() -> Vec<&'static str> {
        super::suites::all().map(|suite| suite.openssl_name).collect()
    }

    /// The OpenSSL name of a supported suite, given Erlang's names for its key exchange and its cipher. Those decide the
    /// hash too.
    pub fn cipher_suite_name(key_exchange: &str, cipher: &str) -> Option<&'static str> {
        let mut suites = super::suites::all();
        suites
            .find(|suite| (suite.key_exchange, suite.cipher) == (key_exchange, cipher))
            .map(|suite| suite.openssl_name)
    }

    /// The certificates that are loaded from `certfile`, the listener's own first.
    pub fn certfile(&self) -> Option<CertificateFile> {
        self.loaded.load().material.certfile.clone()
    }

    /// The certificates whose expiry would keep a peer out: the listener's own chain, and the authorities that peers have
    /// needed since the process started.
    pub fn certificates_in_use(&self) -> Vec<CertificateFile> {
        in_use::select(&self.loaded.load().material)
    }

    /// The certificates that are loaded from `cacertfile`.
    pub fn cacertfile(&self) -> Option<CertificateFile> {
        self.loaded.load().material.cacertfile.clone()
    }
}
